//! The sections for etcd v2, Consul, ZooKeeper, Exhibitor and Kubernetes, and the choice among them.

use std::path::PathBuf;
use std::time::Duration;

use tamada_config::{CheckedConfig, Layers, check, check_for_ctl, check_for_router, check_running, load};
use tamada_model::{ConsulConfig, ConsulConsistency, DcsConfig, Document, KubernetesConfig, ZooKeeperConfig};

use crate::fixture::{TempDir, checked, errors_of, variables, with};

fn file(dcs: &str) -> String {
    with("").replace("etcd3: {hosts: 'e1:2379,e2:2379'}", dcs)
}

fn with_variables(dcs: &str, pairs: &[(&str, &str)]) -> CheckedConfig {
    let directory = TempDir::new();
    check(&load(Some(&directory.file("a.yml", &file(dcs))), variables(pairs)).unwrap(), None).unwrap()
}

/// The warnings without their locations.
fn warnings(checked: &CheckedConfig) -> Vec<&str> {
    checked
        .warnings
        .iter()
        .map(|line| line.split_once(".yml:").map_or(&**line, |(_, rest)| &rest[3..]).trim())
        .collect()
}

fn consul(checked: CheckedConfig) -> ConsulConfig {
    let DcsConfig::Consul(consul) = checked.dcs else { panic!("{:?}", checked.dcs) };
    consul
}

fn zookeeper(section: &str) -> ZooKeeperConfig {
    let DcsConfig::ZooKeeper(zookeeper) = checked(&file(&format!("zookeeper: {section}"))).dcs else { panic!() };
    zookeeper
}

fn kubernetes(dcs: &DcsConfig) -> &KubernetesConfig {
    let DcsConfig::Kubernetes(kubernetes) = dcs else { panic!("{dcs:?}") };
    kubernetes
}

#[test]
fn the_first_section_in_alphabetical_order_is_used_and_the_others_are_named() {
    let sections = [
        ("consul", "{host: h}"),
        ("etcd", "{host: h}"),
        ("etcd3", "{host: h}"),
        ("exhibitor", "{hosts: [h], port: 1}"),
        ("kubernetes", "{labels: {}}"),
        ("raft", "{partner_addrs: ['h:1']}"),
        ("zookeeper", "{hosts: h}"),
    ];
    for (first, (winner, _)) in sections.iter().enumerate() {
        let lines: Vec<_> = sections[first..].iter().rev().map(|(name, keys)| format!("{name}: {keys}")).collect();
        let checked = checked(&file(&lines.join("\n")));
        assert_eq!(checked.dcs.section(), *winner);
        for (loser, _) in &sections[first + 1..] {
            let warning = format!("{loser}: is ignored because {winner} is set");
            assert!(warnings(&checked).contains(&warning.as_str()), "{:?}", checked.warnings);
        }
    }
}

#[test]
fn an_unused_section_may_hold_anything() {
    let text = with("zookeeper: {hosts: 5, use_ssl: maybe, colour: red}\n");
    assert_eq!(warnings(&checked(&text)), ["zookeeper: is ignored because etcd3 is set"]);
    assert_eq!(check_for_ctl(&TempDir::new().load(&text), None).unwrap().dcs.section(), "etcd3");
}

#[test]
fn etcd_v2_has_the_keys_and_variables_of_etcd3() {
    let pairs = [("PATRONI_ETCD_HOSTS", "'a:1','b:2'"), ("PATRONI_ETCD_USERNAME", "u"), ("PATRONI_ETCD_PASSWORD", "p")];
    let DcsConfig::Etcd2(etcd) = with_variables("", &pairs).dcs else { panic!() };
    let DcsConfig::Etcd3(same) = checked(&file("etcd3: {hosts: 'a:1,b:2', username: u, password: p}")).dcs else {
        panic!()
    };
    assert_eq!(etcd, same);
}

#[test]
fn consuls_address_comes_from_the_url_or_from_host_and_port() {
    for (section, expected) in [
        ("{token: t}", (false, "127.0.0.1", 8500)),
        ("{host: 'h:1', scheme: https}", (true, "h", 1)),
        ("{host: 'h:1', port: 2}", (false, "h", 2)),
        ("{url: 'https://[::1]', host: 'h:1', port: 2}", (true, "::1", 8500)),
    ] {
        let consul = consul(checked(&file(&format!("consul: {section}"))));
        assert_eq!((consul.https, consul.host.as_str(), consul.port), expected, "{section}");
    }
    let verifies = |keys: &str| consul(checked(&file(&format!("consul: {{{keys}}}")))).verify;
    assert_eq!(["host: h", "verify: 'no'", "verify: false, cacert: /ca"].map(verifies), [true, false, true]);
}

#[test]
fn a_reload_applies_consuls_token_and_service_but_not_its_address() {
    let started = checked(&file("consul: {host: a, token: old, dc: one}"));
    let reload =
        |dcs: &str| check_running(&TempDir::new().load(&file(dcs)), &Document::new(), &started.start_values).unwrap();
    let reloaded =
        reload("consul: {host: b, token: new, consistency: stale, register_service: true, service_tags: [z, 1]}");
    assert_eq!(reloaded.warnings, ["consul.host has changed; the change takes effect when the agent is restarted"]);
    let now = consul(reloaded);
    assert_eq!((now.host.as_str(), now.token.unwrap().expose(), now.datacenter), ("a", "new", None));
    assert_eq!((now.consistency, now.service.unwrap().tags), (ConsulConsistency::Stale, vec!["1".into(), "z".into()]));
    assert_eq!(reload("zookeeper: {hosts: z}").dcs, started.dcs, "another DCS needs a restart");
}

#[test]
fn a_router_needs_a_restart_for_a_new_address_but_not_for_a_new_token() {
    let router = |keys: &str| {
        check_for_router(&TempDir::new().load(&format!("{{scope: s, router: {{read_write: 'h:1'}}, {keys}}}"))).unwrap()
    };
    let started = router("consul: {host: a, token: old}");
    assert!(!router("consul: {host: a, token: new}").needs_restart_after(&started));
    assert!(router("consul: {host: b, token: old}").needs_restart_after(&started));
}

#[test]
fn tamadactl_registers_no_service_and_does_not_bypass_the_api_service() {
    let for_ctl = |text: &str| check_for_ctl(&TempDir::new().load(text), None).unwrap();
    assert!(matches!(
        for_ctl("consul: {register_service: true}").dcs,
        DcsConfig::Consul(ConsulConfig { service: None, .. })
    ));
    let settings = for_ctl("kubernetes: {labels: {}, bypass_api_service: true}\nnamespace: db");
    assert!(!kubernetes(&settings.dcs).bypass_api_service);
    assert_eq!(
        (kubernetes(&settings.dcs).namespace.as_str(), settings.dcs_scope("x", None).base.as_str()),
        ("db", "/x")
    );
}

#[test]
fn zookeepers_hosts_may_end_in_a_chroot_path() {
    for section in ["{hosts: 'a, [::1]:2/pg/main/'}", "{hosts: [a, '[::1]:2/pg/main']}"] {
        let zookeeper = zookeeper(section);
        assert_eq!(zookeeper.hosts, [("a".to_owned(), 2181), ("::1".to_owned(), 2)], "{section}");
        assert_eq!(zookeeper.chroot.as_deref(), Some("/pg/main"), "{section}");
    }
    assert_eq!(zookeeper("{hosts: a/}").chroot, None);
}

#[test]
fn a_principal_without_a_scheme_is_a_certificate() {
    let id = "u:9NsR5p2A6E1r59pOAsABJGDxP5o=";
    let session =
        zookeeper(&format!("{{hosts: a, set_acls: {{CN=db: [ALL], 'digest:{id}': [read, Create]}}}}")).session;
    let acls: Vec<_> = session.acls.iter().map(|acl| (acl.scheme.as_str(), acl.id.expose(), acl.permissions)).collect();
    assert_eq!(acls, [("x509", "CN=db", 31), ("digest", id, 5)]);
}

#[test]
fn a_digest_that_is_not_a_hash_is_refused_and_not_shown() {
    for section in ["zookeeper: {hosts: a", "exhibitor: {hosts: [a], port: 1"] {
        for id in ["u:hush", "hush", "u:hush-hush-hush-hush-hush-hu=", "u:hushhushhushhushhushhushhush"] {
            let errors = errors_of(&file(&format!("{section}, set_acls: {{'digest:{id}': [ALL]}}}}")), None);
            assert!(matches!(&errors[..], [only] if only.contains(".set_acls: has a digest entry")), "{errors:?}");
            assert!(!errors[0].contains("hush"), "{errors:?}");
        }
    }
}

#[test]
fn exhibitor_may_be_inside_the_zookeeper_section() {
    let checked = checked(&file("zookeeper: {exhibitor: {hosts: [a, b], port: 8181}}"));
    assert_eq!(checked.warnings, [""; 0]);
    let DcsConfig::Exhibitor(exhibitor) = checked.dcs else { panic!() };
    assert_eq!((exhibitor.hosts.len(), exhibitor.port, exhibitor.poll_interval), (2, 8181, Duration::from_secs(300)));
}

#[test]
fn the_pod_variables_that_spilo_copies_into_the_section_are_skipped() {
    let checked = checked(&file(
        "kubernetes: {labels: {application: spilo, version: 17}, port: 'tcp://10.96.0.1:443', service_host: 10.96.0.1, \
         service_port_https: '443', port_443_tcp_addr: 10.96.0.1, bypass_api_service: 'true', use_endpoints: true, \
         pod_ip: 10.0.0.1, ports: [{port: '5433', name: postgresql}], retriable_http_codes: '401, 403', rol_label: x}",
    ));
    assert_eq!(warnings(&checked), ["kubernetes.rol_label: unknown key; did you mean kubernetes.role_label?"]);
    let kubernetes = kubernetes(&checked.dcs);
    assert_eq!((kubernetes.labels["version"].as_str(), kubernetes.ports[0].port), ("17", 5433));
    assert_eq!((kubernetes.bypass_api_service, &kubernetes.retriable_http_codes[..]), (true, &[401, 403][..]));
    assert_eq!(checked.dcs_scope.base, "/batman");
}

#[test]
fn the_api_server_is_found_through_variables() {
    let access =
        |pairs: &[(&str, &str)]| kubernetes(&with_variables("kubernetes: {labels: {}}", pairs).dcs).access.clone();
    let in_pod = access(&[("KUBERNETES_SERVICE_HOST", "fd00::1"), ("KUBERNETES_SERVICE_PORT", "443"), ("HOME", "/h")]);
    assert_eq!(in_pod.service, Some(("fd00::1".to_owned(), 443)));
    assert_eq!(in_pod.kubeconfig, [PathBuf::from("/h/.kube/config")]);
    let outside = access(&[("KUBECONFIG", "/a::~/b"), ("HOME", "/h")]);
    assert_eq!((outside.service, outside.kubeconfig), (None, vec!["/a".into(), "/h/b".into()]));
}

#[test]
fn an_invalid_section_is_refused_with_the_key_at_fault() {
    for (dcs, expected) in [
        ("etcd: {port: 1}", "etcd: has no address"),
        ("consul: {url: 'h:8500'}", "consul.url: is not a URL"),
        ("consul: {host: 'a,b'}", "consul.host: has several addresses"),
        ("consul: {port: 70000}", "consul.port: is not a port"),
        ("consul: {consistency: strong}", "consul.consistency: is not one of default, consistent, stale"),
        ("zookeeper: {use_ssl: true}", "zookeeper: has no address"),
        ("zookeeper: {hosts: 'zk://a'}", "zookeeper.hosts: `zk://a` is not host:port"),
        ("zookeeper: {hosts: a, auth_data: {digest: {u: p}}}", "zookeeper.auth_data: must map each scheme"),
        ("exhibitor: {hosts: [a]}", "exhibitor: has no address"),
        ("exhibitor: {hosts: ['a:1'], port: 1}", "exhibitor.hosts: `a:1` is not a host"),
        ("kubernetes: {namespace: db}", "kubernetes.labels: is missing"),
        ("kubernetes: {labels: {a: [b]}}", "kubernetes.labels: has a label whose value is not a string"),
        ("kubernetes: {labels: {}, ports: [5432]}", "kubernetes.ports: is not a list such as"),
        ("kubernetes: {labels: {}, use_endpoints: true, pod_ip: db1}", "kubernetes.pod_ip: is not an IP address"),
        ("namespace: /service/\nkubernetes: {labels: {}}", "namespace: is not a Kubernetes namespace"),
    ] {
        let errors = errors_of(&file(dcs), None);
        assert!(errors.len() == 1 && errors[0].starts_with(&format!("patroni.yml:3: {expected}")), "{dcs}: {errors:?}");
    }
}

#[test]
fn a_doubtful_setting_is_named() {
    for (dcs, expected) in [
        ("consul: {checks: [serfHealth]}", "consul.checks: when one of these checks fails"),
        ("consul: {cacert: /ca}", "consul.cacert: is ignored, and the connection is not encrypted"),
        ("zookeeper: {hosts: a, cert: /c}", "zookeeper.cert: is ignored, and the connection is not encrypted"),
        ("zookeeper: {hosts: a, set_acls: {CN=a: [REED]}}", "zookeeper.set_acls: REED is not one of"),
        ("kubernetes: {labels: {}, retriable_http_codes: x}", "kubernetes.retriable_http_codes: is not a list"),
        ("kubernetes: {labels: {}, namespace: a}\nnamespace: b", "kubernetes.namespace: is ignored because namespace"),
    ] {
        let checked = checked(&file(dcs));
        assert!(matches!(warnings(&checked)[..], [only] if only.starts_with(expected)), "{:?}", checked.warnings);
    }
}

#[test]
fn no_secret_is_shown() {
    for dcs in [
        "etcd: {url: 'http://u:hush@h', key_password: hush}",
        "consul: {token: hush}",
        "zookeeper: {hosts: a, key_password: hush, auth_data: {digest: 'u:hush'}}",
        "zookeeper: {hosts: a, key_password: hush, set_acls: {'digest:u:hushhushhushhushhushhushhus=': [ALL]}}",
        "exhibitor: {hosts: [a], port: 1, auth_data: {sasl: hush}}",
    ] {
        let local = TempDir::new().load(&file(dcs));
        let layers = Layers { checked: check(&local, None).unwrap(), local, dynamic: Document::new() };
        let shown = format!("{:?} {:?}", layers.settings(), layers.checked);
        assert!(shown.contains("********") && !shown.contains("hush"), "{shown}");
    }
}
