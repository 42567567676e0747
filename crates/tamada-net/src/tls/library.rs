//! Loads the system's OpenSSL when TLS is first used.
//!
//! Linked as usual, libssl and libcrypto cost every process about 0.5 MiB of relocated pages before any call, and a
//! member is two processes of 4 MiB in all. So OpenSSL is called through a jump table (see `build.rs`), which [`load`]
//! fills. No OpenSSL function may run before that: every use starts in `context::builder` or `expiry_times`, and no
//! other crate depends on `openssl`.

use std::ffi::{CStr, c_void};
use std::sync::{Mutex, PoisonError};

use super::error::LoadError;

const SONAME: &str = concat!(env!("LIBSSL_SONAME"), "\0");

/// The name of each slot's function, with a NUL after each.
const FUNCTIONS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/functions"));

unsafe extern "C" {
    /// One slot for each name in [`FUNCTIONS`].
    static mut tamada_openssl_table: [*mut c_void; 0];
}

/// Does nothing once it has succeeded.
pub(super) fn load() -> Result<(), LoadError> {
    static IS_LOADED: Mutex<bool> = Mutex::new(false);
    let mut is_loaded = IS_LOADED.lock().unwrap_or_else(PoisonError::into_inner);
    if *is_loaded {
        return Ok(());
    }
    // SAFETY: the name ends with NUL. The library is never closed.
    let library = unsafe { libc::dlopen(SONAME.as_ptr().cast(), libc::RTLD_NOW) };
    if library.is_null() {
        // SAFETY: after a failed `dlopen`, `dlerror` returns this thread's message.
        let reason = unsafe { CStr::from_ptr(libc::dlerror()) }.to_string_lossy();
        return Err(LoadError::Library(format!("{reason} (install the system's OpenSSL package)")));
    }
    let table = (&raw mut tamada_openssl_table).cast::<*mut c_void>();
    for (slot, name) in FUNCTIONS.split_inclusive(|byte| *byte == 0).enumerate() {
        // SAFETY: the name ends with NUL. `dlsym` also searches libcrypto, which libssl depends on.
        let function = unsafe { libc::dlsym(library, name.as_ptr().cast()) };
        // SAFETY: the table has a slot for each name, and nothing reads it until this function has returned.
        unsafe { table.add(slot).write(if function.is_null() { missing as *mut c_void } else { function }) };
    }
    *is_loaded = true;
    Ok(())
}

/// Stands in for a function that the installed OpenSSL lacks. Most of the table is never called.
extern "C" fn missing() -> ! {
    eprintln!("the installed OpenSSL is older than the one that this program was built with; upgrade it or rebuild");
    std::process::abort()
}
