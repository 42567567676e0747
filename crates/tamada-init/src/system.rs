//! Users and random numbers from the operating system. `tamada demo` uses them too.

use std::ffi::CString;
use std::mem::MaybeUninit;

/// Room for the strings of a user's entry.
const ENTRY_MAX: usize = 64 * 1024;

/// A user, and its primary group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Account {
    pub uid: u32,
    pub gid: u32,
}

impl Account {
    pub fn find(name: &str) -> Option<Self> {
        let name = CString::new(name).ok()?;
        let (mut entry, mut strings, mut found) = (MaybeUninit::uninit(), vec![0; ENTRY_MAX], std::ptr::null_mut());
        // SAFETY: the name ends with NUL, and the buffers are writable for their sizes. Afterwards `found` is null or
        // points to `entry`, which is then initialized.
        let entry = unsafe {
            libc::getpwnam_r(name.as_ptr(), entry.as_mut_ptr(), strings.as_mut_ptr(), strings.len(), &raw mut found);
            found.as_ref()
        }?;
        Some(Self { uid: entry.pw_uid, gid: entry.pw_gid })
    }
}

/// 160 random bits in hexadecimal, which needs no escaping in a URL, a connection string or a shell.
pub fn random_text() -> Option<String> {
    tamada_config::secrets::random_password().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_existing_user_is_found() {
        assert_eq!(Account::find("root"), Some(Account { uid: 0, gid: 0 }));
        assert_eq!([Account::find("no such user"), Account::find("root\0")], [None, None]);
    }
}
