//! TLS files that do not stop a start, but will fail later, are reported by `--validate-config`.

use std::fs;
use std::process::Command;

use tamada_testing::{Pki, free_port};

/// The warnings for a member with these `restapi` keys and this `ctl` section. `PKI/` stands for the directory.
fn warnings(pki: &Pki, restapi: &str, ctl: &str) -> String {
    let (rest, etcd, postgres) = (free_port(), free_port(), free_port());
    let text = format!(
        "scope: test\nname: n1\nctl: {{{ctl}}}\netcd3: {{hosts: '127.0.0.1:{etcd}'}}\n\
         restapi: {{listen: '127.0.0.1:{rest}', connect_address: '127.0.0.1:{rest}', {restapi}}}\n\
         postgresql: {{listen: '127.0.0.1:{postgres}', connect_address: '127.0.0.1:{postgres}', data_dir: PKI/data, \
         authentication: {{superuser: {{username: a, password: b}}, replication: {{username: c, password: d}}}}}}\n"
    );
    let directory = pki.path("").display().to_string();
    fs::write(pki.path("n1.yml"), text.replace("PKI/", &directory)).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_tamada"));
    let output = command.arg("--validate-config").arg(pki.path("n1.yml")).output().unwrap();
    let messages = String::from_utf8_lossy(&output.stderr).replace(&directory, "PKI/");
    messages.lines().filter(|line| line.starts_with("WARNING: ")).collect::<Vec<_>>().join("\n")
}

/// Signs `n1.csr` again, for the time between the beginnings of two years.
fn set_validity(pki: &Pki, from: u32, until: u32) {
    fs::write(pki.path("index"), "").unwrap();
    let config = "[ca]\ndefault_ca=own\n[own]\ndatabase=index\nserial=ca.srl\nnew_certs_dir=.\ndefault_md=sha256\n\
                  policy=any\n[any]\ncommonName=supplied\n";
    fs::write(pki.path("ca.cnf"), config).unwrap();
    let dates = format!("-startdate {from}0101000000Z -enddate {until}0101000000Z");
    pki.openssl(&format!(
        "ca -batch -notext -config ca.cnf -cert ca.crt -keyfile ca.key {dates} -in n1.csr -out n1.crt"
    ));
}

const IDENTITY: &str = "certfile: PKI/n1.crt, keyfile: PKI/n1.key";

#[test]
fn unusable_client_files_are_reported_without_a_server_certificate() {
    let pki = Pki::default();
    pki.issue("n1", "n1", "");
    let found = warnings(&pki, "cafile: PKI/ca.crt", IDENTITY);
    assert!(!found.contains("PKI/"), "{found}");

    let found = warnings(&pki, "cafile: PKI/a", "certfile: PKI/n1.crt, keyfile: PKI/b, cacert: PKI/c");
    for expected in [
        "restapi.cafile: could not load CA file \"PKI/a\"",
        "ctl: could not load private key file \"PKI/b\"",
        "ctl.cacert: could not load CA file \"PKI/c\"",
    ] {
        assert!(found.contains(expected), "{expected}: {found}");
    }
}

#[test]
fn a_certificate_for_another_host_or_time_is_reported() {
    let pki = Pki::default();
    pki.issue("n1", "n1", "IP:127.0.0.1");
    let found = warnings(&pki, IDENTITY, IDENTITY);
    assert!(!found.contains("PKI/"), "{found}");

    set_validity(&pki, 2001, 2002);
    let found = warnings(&pki, IDENTITY, IDENTITY);
    for expected in [
        "restapi: certificate file \"PKI/n1.crt\" expired on Jan  1 00:00:00 2002 GMT",
        "ctl: certificate file \"PKI/n1.crt\" expired on",
        "\"PKI/n1.crt\": server certificate for \"n1\" does not match host name \"127.0.0.1\"",
    ] {
        assert!(found.contains(expected), "{expected}: {found}");
    }

    set_validity(&pki, 2201, 2202);
    let found = warnings(&pki, IDENTITY, IDENTITY);
    assert!(found.contains("is not valid before Jan  1 00:00:00 2201 GMT"), "{found}");
}
