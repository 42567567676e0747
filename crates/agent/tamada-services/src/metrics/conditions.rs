//! The open events, which every member knows.

use std::collections::BTreeMap;

use tamada_api::metrics::{Kind, Page};
use tamada_model::{EventKind, Wall};
use tamada_wire::events::EventList;

pub fn write(page: &mut Page, list: &EventList, now: Wall) {
    let mut counts = BTreeMap::<_, u64>::new();
    for event in list.open().filter(|event| event.kind != EventKind::Silenced) {
        *counts.entry((event.kind, event.subject.as_deref().unwrap_or_default(), event.severity())).or_default() += 1;
    }
    let mut family = page.family("tamada_condition", Kind::Gauge, "Open events, such as the findings of doctor.");
    for ((kind, subject, severity), count) in counts {
        let (code, silenced) = (kind.to_string(), list.is_silenced(kind, now).to_string());
        family.sample(
            &[("code", &code), ("subject", subject), ("severity", severity.text()), ("silenced", &silenced)],
            count,
        );
    }
}
