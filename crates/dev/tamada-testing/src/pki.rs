//! Certificates for tests, made with the `openssl` command as operators make them.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

const NEW_KEY: &str = "-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes";

/// A temporary directory with a certificate authority, `ca.crt`. Removed when dropped.
pub struct Pki {
    dir: PathBuf,
}

impl Default for Pki {
    fn default() -> Self {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let name = format!("tamada-pki-{}-{}", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed));
        let pki = Self { dir: std::env::temp_dir().join(&name) };
        fs::create_dir_all(&pki.dir).unwrap();
        pki.openssl(&format!("req -x509 {NEW_KEY} -subj /CN={name} -keyout ca.key -out ca.crt"));
        pki
    }
}

impl Pki {
    pub fn path(&self, file: &str) -> PathBuf {
        self.dir.join(file)
    }

    /// Writes `NAME.crt` and `NAME.key`. `alt_names` is like `IP:127.0.0.1,DNS:localhost`. Without any, the certificate
    /// has no extensions, which is X.509 version 1 before OpenSSL 3.2: the recipe in PostgreSQL's manual.
    pub fn issue(&self, name: &str, common_name: &str, alt_names: &str) {
        self.openssl(&format!("req -new {NEW_KEY} -subj /CN={common_name} -keyout {name}.key -out {name}.csr"));
        let mut sign = format!("x509 -req -in {name}.csr -CA ca.crt -CAkey ca.key -CAcreateserial -out {name}.crt");
        if !alt_names.is_empty() {
            fs::write(self.path("extensions"), format!("subjectAltName={alt_names}\n")).unwrap();
            sign.push_str(" -extfile extensions");
        }
        self.openssl(&sign);
    }

    /// Encrypts `NAME.key` in place.
    pub fn encrypt_key(&self, name: &str, password: &str) {
        self.openssl(&format!("pkey -in {name}.key -aes256 -passout pass:{password} -out encrypted"));
        fs::rename(self.path("encrypted"), self.path(&format!("{name}.key"))).unwrap();
    }

    /// Writes `ca.crl`, which revokes exactly these certificates.
    pub fn write_crl(&self, revoked: &[&str]) {
        fs::write(self.path("index"), "").unwrap();
        let config = "[ca]\ndefault_ca=own\n[own]\ndatabase=index\ndefault_md=sha256\ndefault_crl_days=30\n";
        fs::write(self.path("ca.cnf"), config).unwrap();
        let ca = "ca -config ca.cnf -cert ca.crt -keyfile ca.key";
        for name in revoked {
            self.openssl(&format!("{ca} -revoke {name}.crt"));
        }
        self.openssl(&format!("{ca} -gencrl -out ca.crl"));
    }

    /// Runs `openssl` in the directory, with arguments that are separated by spaces.
    pub fn openssl(&self, arguments: &str) -> Vec<u8> {
        let output = Command::new("openssl").args(arguments.split(' ')).current_dir(&self.dir).output().unwrap();
        assert!(output.status.success(), "openssl {arguments}: {}", String::from_utf8_lossy(&output.stderr));
        output.stdout
    }
}

impl Drop for Pki {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.dir);
    }
}
