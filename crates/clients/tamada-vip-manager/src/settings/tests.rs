//! Tables of command lines, variables and files, with the settings or the messages that they lead to.

use std::ffi::OsString;
use std::sync::atomic::{AtomicU32, Ordering};

use super::*;

const MINIMAL: &str = "ip: 10.0.0.10\nnetmask: 24\ninterface: eth0\ntrigger-key: /service/main/leader\n";

fn flags(line: &str) -> Result<Flags, flags::UsageError> {
    Flags::parse(&line.split_whitespace().map(OsString::from).collect::<Vec<_>>())
}

/// Words such as `VIP_IP=…` in `line` are variables. The file's path appears as `F` in messages.
fn loaded(line: &str, file: Option<(&str, &str)>) -> (Option<Settings>, String) {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    let (variables, mut words): (Vec<&str>, Vec<&str>) = line.split(' ').partition(|word| word.starts_with("VIP_"));
    let variables = variables.iter().filter_map(|word| word.split_once('=')).map(|(a, b)| (a.into(), b.into()));
    let name = format!("tamada-vip-{}-{}", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed));
    let path = format!("{}{}", std::env::temp_dir().join(name).display(), file.unwrap_or_default().0);
    if let Some((_, text)) = file {
        std::fs::write(&path, text).unwrap();
        words.extend(["--config", &path]);
    }
    let host = Host { variables: variables.collect(), name: "db1.example.org".to_owned() };
    let (settings, report) = load(&flags(&words.join(" ")).unwrap(), &host);
    let _ = std::fs::remove_file(&path);
    (settings, [report.warnings, report.missing, report.errors].concat().join("\n").replace(&path, "F"))
}

fn with_minimal(line: &str, more: &str) -> (Option<Settings>, String) {
    loaded(line, Some((".yml", &format!("{MINIMAL}{more}"))))
}

fn vip(line: &str, more: &str) -> Vip {
    let (settings, messages) = with_minimal(line, more);
    settings.expect(&messages).vips.remove(0)
}

#[test]
fn every_dialect_gives_the_same_settings() {
    let expected = vip("", "trigger-value: db1\ndcs-endpoints: [http://a:1, 'b']");
    let old_variables = "VIP_IP=10.0.0.10 VIP_MASK=24 VIP_NETMASK=24 VIP_IFACE=eth0 VIP_KEY=/service/main/leader \
                         VIP_HOST=db1 VIP_TYPE=etcd3 VIP_ENDPOINT=http://a:1,b VIP_HOSTINGTYPE=basic VIP_ETCD_USER=";
    for line in [
        "--ip=10.0.0.10 --netmask 24 --interface=eth0 --trigger-key /service/main/leader --trigger-value=db1 \
         --dcs-endpoints=http://a:1,http://b:2379/ --dcs-type=",
        "-ip=10.0.0.10 -mask 24 -iface=eth0 -key=/service/main/leader -host=db1 -type=etcd -endpoint=a:1,b",
        old_variables,
    ] {
        let (settings, messages) = loaded(line, None);
        assert_eq!(settings.expect(&messages).vips, std::slice::from_ref(&expected), "{line}");
    }
    let shell = "# comment\nexport VIP_IP=\"10.0.0.10\" # here\nVIP_MASK='24'\n\nVIP_IFACE=eth0 # there\n\
                 VIP_KEY=/service/main/leader\nVIP_HOST=db1\r\nVIP_ENDPOINT=a:1,b\n";
    let yaml = "IP: 10.0.0.10\nmask: '24'\niface: eth0\nkey: /service/main/leader\nnodename: db1\n\
                hosting_type: basic\nendpoint_type: etcd\nendpoints:\n  - http://a:1\n  - b\nretry_num: 0\netcd_user:";
    let json = "{\n\t\"ip\": \"10.0.0.10\", \"netmask\": 24, \"interface\": \"eth0\", \"trigger-value\": \"db1\",\n\
                \t\"trigger-key\": \"/service/main/leader\", \"dcs-endpoints\": \"a:1, b\"\n}";
    let toml = "trigger-value = 'db1'\ndcs-endpoints = ['a:1', 'b']\nverbose = false\n[[vips]]\nip = '10.0.0.10'\n\
                netmask = 24\ninterface = 'eth0'\ntrigger-key = '/service/main/leader'";
    for file in [
        (".env", shell),
        (".conf", shell),
        ("", shell),
        (".yml", shell),
        (".yaml", yaml),
        (".conf", yaml),
        (".json", json),
        (".toml", toml),
    ] {
        let (settings, messages) = loaded("", Some(file));
        assert_eq!(settings.expect(&messages).vips, std::slice::from_ref(&expected), "{file:?}");
    }
}

#[test]
fn a_flag_overrides_a_variable_which_overrides_the_file() {
    for (line, expected) in [
        ("", "10.0.0.10/24"),
        ("VIP_NETMASK=", "10.0.0.10/24"),
        ("VIP_MASK=25", "10.0.0.10/25"),
        ("VIP_NETMASK=25 --netmask=", "10.0.0.10/25"),
        ("VIP_NETMASK=25 --netmask=27 --netmask=26", "10.0.0.10/26"),
        ("--netmask -1", "10.0.0.10/8"),
        ("--netmask 0 --ip 172.16.0.1", "172.16.0.1/16"),
        ("--netmask 33 --ip 192.168.0.1", "192.168.0.1/24"),
        ("--netmask 64 --ip FD00:0::10", "fd00::10/64"),
    ] {
        assert_eq!(vip(line, "").cidr(), expected, "{line}");
    }
    let without_mask = loaded("-ip=10.0.0.10 -iface=eth0 -key=k", None).0.unwrap();
    assert_eq!(without_mask.vips[0].prefix_length, 8);
}

#[test]
fn defaults_depend_on_the_dcs_type() {
    let etcd = vip("--interval=700", "");
    assert_eq!((etcd.trigger.value.as_str(), etcd.grace.as_millis()), ("db1.example.org", 700));
    assert_eq!((etcd.on_unreachable, etcd.retries, etcd.retry_after.as_millis()), (OnUnreachable::Release, 3, 250));
    let endpoints = |vip: Vip| match vip.trigger.source {
        Source::Etcd { endpoints, .. } | Source::Consul { endpoints, .. } => {
            endpoints.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
        }
        Source::Rest { endpoints, .. } => endpoints[0].join(&vip.trigger.key).to_string(),
        Source::Embedded { voters, .. } => voters.join(" "),
    };
    assert_eq!(endpoints(vip("", "")), "http://127.0.0.1:2379");
    assert_eq!(
        endpoints(vip("--dcs-endpoints=a,http://[::1] --etcd-ca-file=f", "")),
        "https://a:2379 http://[::1]:2379"
    );
    assert_eq!(endpoints(vip("--dcs-type=consul", "")), "http://127.0.0.1:8500");
    assert_eq!(endpoints(vip("--dcs-type=consul --dcs-endpoints=a,https://b:1", "")), "http://a:8500 https://b:1");
    assert_eq!(endpoints(vip("--dcs-type=raft --dcs-endpoints=a:1,[::1]:2", "")), "a:1 [::1]:2");
    let rest =
        loaded("--ip=10.0.0.10 --netmask=24 --interface=eth0 --dcs-type=patroni", None).0.unwrap().vips.remove(0);
    assert_eq!((rest.trigger.value.as_str(), rest.grace), ("200", Duration::ZERO));
    assert_eq!(endpoints(rest), "http://127.0.0.1:8008/leader");
}

#[test]
fn yaml_values_are_taken_as_written() {
    for written in ["0123", "no", "1.10", "1_000", "200", "1:2:3"] {
        assert_eq!(vip("", &format!("trigger-value: {written} # comment")).trigger.value, written);
    }
}

#[test]
fn the_samples_hosting_type_yields_to_manager_type() {
    for (more, is_hetzner) in [
        ("hosting-type: basic", false),
        ("hosting-type: hetzner", true),
        ("hosting-type: basic\nmanager-type: hetzner", true),
        ("manager-type: hetzner\nhosting-type: basic", true),
    ] {
        assert_eq!(matches!(vip("", more).manager, ManagerSettings::Hetzner(_)), is_hetzner, "{more}");
    }
}

#[test]
fn doubtful_settings_are_accepted_with_a_warning() {
    for (line, more, expected) in [
        ("", "triger-value: a", "unknown setting triger-value (F, line 5) is ignored; did you mean trigger-value?"),
        ("", "zzz: {a: b}", "unknown setting zzz (F, line 5) is ignored"),
        ("VIP_INTERVALL=1", "", "unknown setting VIP_INTERVALL is ignored; did you mean VIP_INTERVAL?"),
        ("", "mask: 24", "Parameter \"mask\" has been deprecated, please use \"netmask\" instead (F, line 5)"),
        ("VIP_HOST=a", "", "Parameter \"VIP_HOST\" has been deprecated, please use \"VIP_TRIGGER_VALUE\" instead"),
        ("", "ip: 10.0.0.11", "ip (F, line 1) is ignored, because it is set again below"),
        ("", "etcd-user: a\netcd-password: ''", "etcd-user (F, line 5) is ignored, because etcd-password is not set"),
        ("", "config: other.yml", "config (F, line 5) is ignored; set it as a flag"),
        ("--netmask=40", "", "--netmask is not between 1 and 32; using 8, the default for 10.0.0.10"),
        (
            "--dcs-type=patroni --on-dcs-unreachable=hold",
            "",
            "--on-dcs-unreachable is ignored with dcs-type patroni; the address is released",
        ),
        (
            "--dcs-endpoints=a,http://u:secret@b",
            "",
            "--dcs-endpoints has credentials in a URL, which are ignored; set etcd-user and etcd-password",
        ),
        (
            "--dcs-type=raft --dcs-endpoints=u:secret@b:1",
            "",
            "--dcs-endpoints has credentials in a URL, which are ignored; set raft-password",
        ),
        ("--dcs-type=patroni --dcs-endpoints=http://u:secret@b", "", ""),
        ("--address-lifetime=7000 --dcs-grace=5000", "", ""),
        ("VIP_TRIGGER_VALUE=a VIP_RETRY_NUM=1", "Retry-After: 5", ""),
    ] {
        let (settings, messages) = with_minimal(line, more);
        assert_eq!((settings.is_some(), messages.as_str()), (true, expected));
    }
}

#[test]
fn bad_settings_are_refused_with_their_place() {
    for (line, more, expected) in [
        ("--ip=10.0.0.10/24", "", "--ip must be an IP address without a prefix length"),
        ("--ip=10.0.0.255", "", "--ip: 10.0.0.255 is the broadcast address"),
        ("VIP_NETMASK=255.255.255.0", "", "VIP_NETMASK must be a prefix length"),
        ("--ip=fd00::10 --netmask=-1", "", "--netmask must be between 1 and 128"),
        ("--ip=fd00::10 --manager-type=hetzner", "", "--ip must be an IPv4 address"),
        ("--interface=a/b", "", "--interface: \"a/b\" is not the name of a network interface"),
        ("", "mask: 25", "Conflicting settings: netmask (F, line 2) and mask (F, line 5) differ"),
        ("", "manager-type: hetzer", "manager-type (F, line 5) must be basic or hetzner"),
        ("", "dcs-type: zookeeper", "given endpoint type not supported: dcs-type (F, line 5) must be etcd, etcd3,"),
        ("--dcs-type=raft", "", "Setting dcs-endpoints is mandatory"),
        ("--dcs-type=raft --dcs-endpoints=a", "", "--dcs-endpoints must be a list of the voters' self_addr"),
        ("--dcs-type=patroni", "trigger-value: db1", "trigger-value (F, line 5) must be an HTTP status"),
        ("--dcs-endpoints=unix://a", "", "--dcs-endpoints must be a list of URLs"),
        ("--dcs-endpoints=,", "", "--dcs-endpoints must be a list of URLs"),
        ("--dcs-endpoints=http://u:secret@:1", "", "--dcs-endpoints must be a list of URLs"),
        ("", "interval: 1s", "interval (F, line 5) must be a number of milliseconds"),
        ("", "on-dcs-unreachable: keep", "must be release, follow-local or hold"),
        ("", "address-lifetime: 5", "must be at least 3000"),
        ("--address-lifetime=6999", "dcs-grace: 5000", "7000: interval 1000 + read timeout 1000 + dcs-grace 5000"),
        ("--address-lifetime=1", "interval: 100", "1200: interval 100 + read timeout 1000 + dcs-grace 100"),
        ("--address-lifetime=1", "interval: 60000", "interval 60000 + read timeout 10000 +"),
        ("--address-lifetime=5000", "on-dcs-unreachable: hold", "must be release if address-lifetime is set"),
        ("", "verbose: very", "verbose (F, line 5) must be true or false"),
        ("", "etcd-password: secret", "etcd-password is specified. Set it, or remove etcd-password (F, line 5)"),
        ("--etcd-cert-file=c --etcd-key-file=k", "", "Setting etcd-ca-file is mandatory when setting etcd-cert-file"),
        ("", "etcd-password: [secret]", "F is not valid at line 5: etcd-password must be a single value"),
        ("", "etcd-password: \"secret", "configuration file F is not valid YAML or JSON: line"),
        ("", "vips: [{ip: 10.0.0.11}]", "ip (F, line 1) and the list vips are both set"),
        ("", "vips: [10.0.0.11]", "line 5: an entry of vips must have keys"),
    ] {
        let (settings, messages) = with_minimal(line, more);
        assert!(settings.is_none() && messages.contains(expected), "{line} {more}: {messages}");
        assert!(!messages.contains("secret"), "{messages}");
    }
    for (file, expected) in [
        ((".toml", "ip = '10.0.0.10'\netcd-password = secret"), "F is not valid at line 2"),
        ((".env", "VIP_IP=1\nsecret"), "line 2: expected NAME=value"),
        ((".env", "VIP_ETCD_PASSWORD='secret"), "line 1: the value must end with its closing quote"),
        ((".yml", "secret"), "line 1: expected settings"),
        ((".yml", "netmask: 24\ninterface: a\nkey: k\nvips: [{ip: 10.0.0.1}, {ip: 10.0.0.1}]"), "10.0.0.1 twice"),
        ((".yml", "vips:\n- {ip: 10.0.0.1}"), "Setting netmask is mandatory for the entry of vips at line 2"),
    ] {
        let (settings, messages) = loaded("", Some(file));
        assert!(settings.is_none() && messages.contains(expected) && !messages.contains("secret"), "{messages}");
    }
    let mandatory = ["ip", "netmask", "interface", "trigger-key"].map(|key| format!("Setting {key} is mandatory"));
    assert_eq!(loaded("", None).1, mandatory.join("\n"));
    assert!(loaded("VIP_CONFIG=/nonexistent/f.yml", None).1.contains("/nonexistent/f.yml cannot be read"));
}

#[test]
fn the_echo_is_sorted_and_masks_secrets() {
    let file = "interface: eth0\ntrigger-key: k\ntrigger-value: db1\netcd-user: u\netcd-password: secret\n\
                consul-token: secret\nraft-password: secret\ndcs-endpoints: [http://u:secret@a:1, b]\n\
                vips:\n- {ip: 10.0.0.10, netmask: 24}\n- {ip: 'fd00::10', netmask: 64}";
    let expected = "This is the config that will be used:
\tconsul-token : *****
\tdcs-endpoints : [http://*****@a:1 b]
\tdcs-type : etcd
\tetcd-password : *****
\tetcd-user : u
\tinterface : eth0
\tinterval : 1000
\tmanager-type : basic
\traft-password : *****
\tretry-after : 250
\tretry-num : 3
\ttrigger-key : k
\ttrigger-value : db1
\tverbose : true
\tvips.0.ip : 10.0.0.10
\tvips.0.netmask : 24
\tvips.1.ip : fd00::10
\tvips.1.netmask : 64
";
    let echo = loaded("--verbose --check", Some((".yml", file))).0.unwrap().echo;
    let without_path: String = echo.split_inclusive('\n').filter(|line| !line.starts_with("\tconfig : /")).collect();
    assert_eq!(without_path, expected);
}

#[test]
fn a_bad_command_line_is_refused() {
    for (line, expected) in [
        ("--intreface=eth0", "unknown flag --intreface; did you mean --interface?"),
        ("--verbose --ip", "flag --ip needs a value"),
        ("--config a --etcd-password two words", "argument 5 is neither a flag nor the only configuration file"),
    ] {
        assert_eq!(flags(line).err().unwrap().to_string(), expected);
    }
    assert!(flags("f.yml --ip=a -version").unwrap().is_on(keys::VERSION));
    assert!(!flags("--verbose false").unwrap().is_on(keys::VERBOSE));
}

#[test]
fn the_manuals_files_load_without_a_warning() {
    let manual = include_str!("../../../../../docs/setups/vip-manager.md");
    let files = manual.split("```yaml\n").skip(1).filter_map(|rest| rest.split("```").next());
    let counts = files.map(|file| {
        let (settings, messages) = loaded("", Some((".yml", file)));
        assert_eq!(messages, "");
        settings.unwrap().vips.len()
    });
    assert_eq!(counts.collect::<Vec<_>>(), [1, 2]);
}

#[test]
fn the_manual_has_every_key() {
    let manual = include_str!("../../../../../docs/setups/vip-manager.md");
    for key in keys::ALL {
        assert!([format!("`{}`", key.name), format!("`--{}`", key.name)].iter().any(|name| manual.contains(name)));
    }
}

#[test]
fn a_long_list_is_not_multiplied_by_the_rest_of_the_file() {
    let (_, messages) = with_minimal("", &format!("vips: [{}]", "{},".repeat(257)));
    assert_eq!(messages, "configuration file F is not valid at line 5: vips has 257 entries; the limit is 256");
    let toml = format!("{} = [{}]\n[[vips]]\nip = []\n", "k".repeat(200_000), "1,".repeat(20_000));
    assert_eq!(
        loaded("", Some((".toml", &toml))).1,
        "configuration file F is not valid at line 3: ip must be a single value"
    );
}

#[test]
fn a_secret_can_come_from_a_file() {
    let path = std::env::temp_dir().join(format!("tamada-vip-secret-{}", std::process::id()));
    std::fs::write(&path, "007\r\n").unwrap();
    let from_file = format!("etcd-user: u\netcd-password-file: {}\n", path.display());
    let expected = vip("", "etcd-user: u\netcd-password: '007'");
    assert_eq!(vip("", &from_file), expected);
    assert_eq!(vip(&format!("--etcd-password-file={}", path.display()), "etcd-user: u\netcd-password: x"), expected);
    assert!(with_minimal("", &format!("{from_file}etcd-password: x")).1.contains("Conflicting settings"));
    std::fs::remove_file(&path).unwrap();
    assert!(with_minimal("", &from_file).1.contains("etcd-password-file (F, line 6): cannot use /"));
    assert_eq!(vip("VIP_ETCD_PASSWORD=007", &from_file), expected);
}
