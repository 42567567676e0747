//! Replaces what differs between runs with placeholders: times, ports, directories, the version.

use tamada_model::Wall;
use tamada_wire::time;

pub struct Masks {
    pub port: u16,
    pub directory: String,
}

/// A template, its placeholder, and a check of the text after it. In a template `d` matches any digit.
type Template = (&'static str, &'static str, fn(&str) -> bool);

const TEMPLATES: [Template; 4] = [
    ("dddd-dd-dd dd:dd:dd,ddd - ", "{log} - ", |_| true),
    ("dddd-dd-dd dd:dd:dd.ddddd", "{time}", |rest| !rest.starts_with(|c: char| c.is_ascii_digit())),
    ("e.g. dddd-dd-ddTdd:dd", "e.g. {soon}", |_| true),
    ("202d-dd-dd dd:dd:dd", "{clock}", |rest| !rest.starts_with(['.', '+'])),
];

/// Only a whole number is the port: its digits can also occur within a system identifier.
fn mask_port(text: &str, port: &str) -> String {
    let runs = text.as_bytes().chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit());
    runs.map(|run| if run == port.as_bytes() { "{port}" } else { std::str::from_utf8(run).unwrap() }).collect()
}

impl Masks {
    pub fn apply(&self, text: &str) -> String {
        let text = mask_port(&text.replace(&self.directory, "{dir}"), &self.port.to_string());
        let text =
            text.replace(concat!("tamadactl version ", env!("CARGO_PKG_VERSION")), "tamadactl version {version}");
        let compatible = format!("patronictl version {}", tamada_model::AgentVersion::COMPATIBLE);
        let text = text.replace(&compatible, "patronictl version {version}");
        let zone = local_zone();
        let text = text.replace(&format!("10:10:00{zone}"), "10:10:00{zone}");
        templates(&text.replace(&format!("10:10:00.500000{zone}"), "10:10:00.500000{zone}"))
    }
}

/// Times without a zone are local. The cases use 10:10 on a day in January 2030.
fn local_zone() -> String {
    let january = Wall::from_micros(1_893_492_600_000_000);
    time::local(january).iso().split_off("2030-01-01T10:10:00".len())
}

fn templates(text: &str) -> String {
    let mut masked = String::new();
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        let fitting = TEMPLATES.iter().find(|(template, _, then)| {
            rest.get(..template.len()).is_some_and(|head| fits(template, head) && then(&rest[template.len()..]))
        });
        match fitting {
            Some((template, word, _)) => {
                masked.push_str(word);
                rest = &rest[template.len()..];
            }
            None => {
                masked.push(first);
                rest = &rest[first.len_utf8()..];
            }
        }
    }
    masked
}

fn fits(template: &str, text: &str) -> bool {
    template.bytes().zip(text.bytes()).all(|(t, c)| if t == b'd' { c.is_ascii_digit() } else { t == c })
}
