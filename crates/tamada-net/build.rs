//! Generates the jump table through which OpenSSL is called; `src/tls/library.rs` says why.
//!
//! Each function that the system's libssl and libcrypto export gets a stub of the same name, which jumps through its
//! slot of the table. The linker then finds nothing to take from the two libraries and leaves them out. Where this is
//! not possible, nothing is generated and OpenSSL is linked as usual.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

/// With any of these, `openssl-sys` may build against another OpenSSL than the one that the C compiler finds.
const OVERRIDES: [&str; 4] = ["OPENSSL_DIR", "OPENSSL_LIB_DIR", "OPENSSL_INCLUDE_DIR", "OPENSSL_STATIC"];

fn main() {
    println!("cargo::rustc-check-cfg=cfg(lazy_openssl)");
    println!("cargo::rerun-if-changed=build.rs");
    for name in OVERRIDES {
        println!("cargo::rerun-if-env-changed={name}");
    }
    if generate().is_some() {
        println!("cargo::rustc-cfg=lazy_openssl");
    }
}

fn generate() -> Option<()> {
    let target = env::var("TARGET").ok()?;
    let is_overridden =
        env::vars_os().any(|(key, _)| OVERRIDES.iter().any(|name| key.to_string_lossy().ends_with(name)));
    if target != "x86_64-unknown-linux-gnu" || target != env::var("HOST").ok()? || is_overridden {
        return None;
    }
    let (ssl, crypto) = (find("libssl.so")?, find("libcrypto.so")?);
    // The headers that `openssl-sys` found must belong to these libraries.
    let headers = env::var("DEP_OPENSSL_INCLUDE").unwrap_or_default();
    if !["", "/usr/include"].contains(&headers.as_str()) {
        return None;
    }
    let soname = soname(&ssl)?;
    let functions = [functions(&ssl)?, functions(&crypto)?].concat();

    let out = PathBuf::from(env::var_os("OUT_DIR")?);
    fs::write(out.join("functions"), functions.join("\0") + "\0").ok()?;
    fs::write(out.join("stubs.s"), stubs(&functions)).ok()?;
    cc::Build::new().file(out.join("stubs.s")).compile("openssl_stubs");
    println!("cargo::rustc-env=LIBSSL_SONAME={soname}");
    Some(())
}

/// The stubs are hidden, so that calls inside OpenSSL do not go through them.
fn stubs(functions: &[String]) -> String {
    let stub = |(slot, name): (usize, &String)| {
        let offset = slot * 8;
        format!(
            ".globl {name}\n.hidden {name}\n.type {name},@function\n{name}: jmp *tamada_openssl_table+{offset}(%rip)\n"
        )
    };
    let code: String = functions.iter().enumerate().map(stub).collect();
    let size = functions.len() * 8;
    format!(
        ".text\n{code}\
         .bss\n.balign 8\n.globl tamada_openssl_table\n.hidden tamada_openssl_table\ntamada_openssl_table: .zero {size}\n\
         .section .note.GNU-stack,\"\",@progbits\n"
    )
}

fn find(library: &str) -> Option<PathBuf> {
    let mut compiler = cc::Build::new().get_compiler().to_command();
    let path = fs::canonicalize(output(compiler.arg(format!("-print-file-name={library}")))?.trim()).ok()?;
    println!("cargo::rerun-if-changed={}", path.display());
    Some(path)
}

fn soname(library: &Path) -> Option<String> {
    let headers = output(Command::new("objdump").arg("-p").arg(library))?;
    headers.lines().find_map(|line| Some(line.trim().strip_prefix("SONAME")?.trim().to_owned()))
}

/// From lines like `000000000003c5a0 T SSL_new@@OPENSSL_3.0.0`. Names with a leading underscore are the linker's own.
fn functions(library: &Path) -> Option<Vec<String>> {
    let symbols = output(Command::new("nm").args(["--dynamic", "--defined-only"]).arg(library))?;
    let names = symbols.lines().filter_map(|line| line.split_once(" T ")?.1.split('@').next());
    let mut names: Vec<_> = names.filter(|name| !name.starts_with('_')).map(str::to_owned).collect();
    names.sort();
    names.dedup();
    Some(names)
}

fn output(command: &mut Command) -> Option<String> {
    let output = command.output().ok().filter(|output| output.status.success())?;
    String::from_utf8(output.stdout).ok()
}
