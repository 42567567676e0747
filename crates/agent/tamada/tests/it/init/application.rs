//! `tamada init client`, and `install` and `uninstall` on an application host.

use std::net::TcpListener;

use super::{mode, on_hosts, refused};

const UNINSTALL: &str = "tamada init uninstall --config-dir $PWD/etc";

#[test]
fn application_hosts_are_recorded_beside_the_members() {
    on_hosts(1, |hosts| {
        hosts.succeeds(0, "tamada init --name main db1=10.0.0.1 db2=10.0.0.2 --witness 10.0.0.3 --vip 10.0.0.10");
        let client = "tamada init client main app1=10.0.0.5 10.0.0.6";
        assert!(hosts.succeeds(0, client).contains("scp -r main/app2 10.0.0.6:"));
        assert_eq!(hosts.succeeds(0, "ls main/app1"), "application.json\nca.crt\nrouter.yml\n");
        hosts.succeeds(0, "! grep -rE 'PRIVATE KEY|[0-9a-f]{40}' main/app1 && cp -r main main0");

        hosts.succeeds(0, &format!("{client} && tamada init client main app1 app2"));
        for (arguments, expected) in [
            ("client main app3=10.0.0.3", "with `--forget witness`"),
            ("client main app3=10.0.0.5", "with `--forget app1`"),
            ("client main DB1=10.0.0.7", "the names db1 and DB1 are the same"),
            ("client main ca=10.0.0.7", "the name ca is used"),
            ("client main app3=10.0.0.10", "10.0.0.10 is the address of app3"),
            ("client main app3=10.0.0.7 app3=10.0.0.8", "app3 is given twice"),
            ("client main app3 10.0.0.7", "write app3=10.0.0.7"),
            ("client main --forget app3", "has no host app3 to forget; its hosts are db1, db2, witness, app1"),
            ("client main --forget db2", "tamadactl member remove db2"),
            ("client main a=10.0.0.1 b=10.0.0.2 --forget db1 --forget db2", "needs a database host"),
            ("client main witness=10.0.0.3 --forget witness", "main/witness/witness.yml already exists"),
            ("add main db3=10.0.0.5", "with `--forget app1`"),
            ("add main app1=10.0.0.4 --forget app1", "main/app1/application.json already exists"),
            ("replace main app1=10.0.0.7", "run `tamada init client`"),
        ] {
            refused(&hosts, &format!("tamada init {arguments}"), expected);
        }
        hosts.succeeds(0, "diff -r main main0");

        hosts.succeeds(0, "tamada init add main db3=10.0.0.6 --forget app2 && tamada init renew main");
        assert_eq!(hosts.succeeds(0, "ls main-renewed"), "db1\ndb2\ndb3\nwitness\n");
        let moved = hosts.succeeds(0, "tamada init replace main db1=10.9.0.1 db2=10.9.0.2 db3=10.9.0.3");
        hosts.succeeds(0, moved.lines().last().filter(|line| line.ends_with("client main app1")).expect(&moved));
        hosts.succeeds(0, "grep '10.9.0.1:8008.*10.9.0.2:8008.*10.9.0.3:8008' main/app1/router.yml");
        hosts.succeeds(0, "tamada init client main --forget app1 && ! grep app1 main/ca/cluster.json");
    });
}

#[test]
fn an_application_host_is_installed_updated_and_taken_out() {
    on_hosts(1, |hosts| {
        for name in ["main", "other"] {
            hosts.succeeds(0, &format!("tamada init --name {name} db1=10.0.0.7"));
            hosts.succeeds(0, &format!("tamada init client {name} app1=10.0.0.1 app2=10.0.0.2"));
        }
        let (install, etc) = (|directory: &str| hosts.install_command(0, directory), hosts.home(0).join("etc"));
        refused(&hosts, &install("main/app2"), "is for the host 10.0.0.2");
        for (port, key) in [(5432, "read_write"), (5433, "read_only")] {
            let _taken = hosts.cluster.testbed.machine(0).run(move || TcpListener::bind(("127.0.0.1", port)).unwrap());
            refused(&hosts, &install("main/app1"), &format!("port {port} (router.{key}) is in use"));
        }
        hosts.succeeds(0, "cp -r main/app1 edited && sed -i s/5433/5432/ edited/router.yml");
        refused(&hosts, &install("edited"), "uses port 5432, as router.read_write does");
        assert!(!etc.exists());
        for (file, of_install, of_uninstall) in [
            ("tamada.yml", "is a database host or a witness", "is a database host or a witness"),
            ("witness.yml", "is a database host or a witness", "is a database host or a witness"),
            ("router.yml", "etc/router.yml already exists", "is not from `tamada init client`"),
        ] {
            hosts.succeeds(0, &format!("mkdir etc && echo mine > etc/{file}"));
            refused(&hosts, &install("main/app1"), of_install);
            refused(&hosts, UNINSTALL, of_uninstall);
            assert_eq!(hosts.succeeds(0, "cat etc/* && rm -r etc"), "mine\n");
        }

        let report = hosts.succeeds(0, &format!("umask 77 && {}", install("main/app1")));
        assert!(report.contains("host=localhost port=5432 sslmode=verify-full") && !report.contains("Warning"));
        assert_eq!([mode(&etc), mode(&etc.join("ca.crt")), mode(&etc.join("router.yml"))], [0o755, 0o644, 0o644]);
        hosts.succeeds(0, "echo 'site: dc1  # edited' >> etc/router.yml && chmod 700 etc && cp -r etc etc0");
        let report = hosts.succeeds(0, &install("main/app1"));
        for expected in ["already installed", "sudo chmod o+x", "localhost:5432 does not lead to a primary"] {
            assert!(report.contains(expected), "{report}");
        }
        refused(&hosts, &install("other/app1"), "an application host of another cluster");
        refused(&hosts, &install("main/db1"), "first run `sudo tamada init uninstall`");
        hosts.succeeds(0, "diff -r etc etc0");

        hosts.succeeds(0, "tamada init add main db2=10.0.0.8 && tamada init client main app1");
        let report = hosts.succeeds(0, &install("main/app1"));
        assert!(report.contains("Updated") && report.contains("router.yml keeps lines that differ"), "{report}");
        hosts.succeeds(0, "grep 10.0.0.8:8008 etc/router.yml && grep '# edited' etc/router.yml");

        assert!(hosts.succeeds(0, UNINSTALL).contains("Removed the application host app1") && !etc.exists());
        assert!(hosts.succeeds(0, UNINSTALL).contains("No application host is installed"));
        hosts.succeeds(0, &format!("{} && touch etc/vip.yml && {UNINSTALL}", install("other/app1")));
        assert_eq!(hosts.succeeds(0, "ls etc"), "ca.crt\nvip.yml\n");
    });
}
