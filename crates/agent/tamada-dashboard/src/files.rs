//! The files of the page, embedded from `ui/` as they are written. There is no build step.

use bytes::Bytes;
use tamada_api::server::DashboardReply;

const SCRIPT: &str = "text/javascript; charset=utf-8";

/// The path below `/ui/`, the content type, and the content.
const FILES: &[(&str, &str, &str)] = &[
    ("", "text/html; charset=utf-8", include_str!("../ui/index.html")),
    ("style.css", "text/css; charset=utf-8", include_str!("../ui/style.css")),
    ("icon.svg", "image/svg+xml", include_str!("../ui/icon.svg")),
    ("main.js", SCRIPT, include_str!("../ui/main.js")),
    ("dom.js", SCRIPT, include_str!("../ui/dom.js")),
    ("format.js", SCRIPT, include_str!("../ui/format.js")),
    ("lag.js", SCRIPT, include_str!("../ui/lag.js")),
    ("panels.js", SCRIPT, include_str!("../ui/panels.js")),
    ("topology.js", SCRIPT, include_str!("../ui/topology.js")),
];

pub fn get(path: &str) -> DashboardReply {
    match FILES.iter().find(|(name, ..)| *name == path) {
        Some(&(_, content_type, text)) => {
            DashboardReply::File { content_type, body: Bytes::from_static(text.as_bytes()) }
        }
        None => DashboardReply::NotFound,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_file_that_the_page_names_is_served() {
        let references: Vec<&str> = FILES
            .iter()
            .flat_map(|(_, _, text)| text.split("\"./").skip(1))
            .filter_map(|rest| Some(rest.split_once('"')?.0))
            // Only comments refer to the types.
            .filter(|name| *name != "types.js")
            .collect();
        for name in &references {
            assert!(matches!(get(name), DashboardReply::File { .. }), "{name} is not served");
        }
        for (name, ..) in &FILES[1..] {
            assert!(references.contains(name), "{name} is not used");
        }
    }
}
