//! The `watchdog` and `guard` sections.

use tamada_model::document::scalar_text;
use tamada_model::{Document, GuardMode, WatchdogConfig, WatchdogDriver, WatchdogMode};

use crate::path::{at, file, integer, text};

pub fn watchdog(effective: &Document) -> WatchdogConfig {
    let default = WatchdogConfig::default();
    WatchdogConfig {
        mode: mode(effective, "watchdog.mode").unwrap_or(default.mode),
        device: file(effective, "watchdog.device").unwrap_or(default.device),
        safety_margin_seconds: match integer(effective, "watchdog.safety_margin", None) {
            Some(margin) => u32::try_from(margin).ok(),
            None => default.safety_margin_seconds,
        },
        driver: match text(effective, "watchdog.driver").as_deref() {
            Some("testing") => WatchdogDriver::Testing,
            Some(_) | None => WatchdogDriver::Default,
        },
    }
}

/// `guard.mode` takes the same values as `watchdog.mode`.
pub fn guard_mode(effective: &Document) -> GuardMode {
    match mode(effective, "guard.mode") {
        Some(WatchdogMode::Off) => GuardMode::Off,
        Some(WatchdogMode::Automatic) => GuardMode::Automatic,
        Some(WatchdogMode::Required) => GuardMode::Required,
        None => GuardMode::default(),
    }
}

fn mode(effective: &Document, path: &str) -> Option<WatchdogMode> {
    let value = at(effective, path)?;
    Some(match scalar_text(value).to_lowercase().as_str() {
        "require" | "required" => WatchdogMode::Required,
        "auto" | "automatic" => WatchdogMode::Automatic,
        _ => WatchdogMode::Off,
    })
}
