//! The `watchdog` and `guard` sections.

use tamada_model::{Document, GuardMode, WatchdogConfig, WatchdogDriver, WatchdogMode};

use crate::path::text;
use crate::rows::local::{GUARD_MODE, SAFETY_MARGIN, WATCHDOG_DEVICE, WATCHDOG_MODE};

pub fn watchdog(effective: &Document) -> WatchdogConfig {
    WatchdogConfig {
        mode: mode(&WATCHDOG_MODE.text(effective)),
        device: WATCHDOG_DEVICE.text(effective).into(),
        safety_margin_seconds: SAFETY_MARGIN.integer::<i64>(effective).try_into().ok(),
        driver: match text(effective, "watchdog.driver").as_deref() {
            Some("testing") => WatchdogDriver::Testing,
            Some(_) | None => WatchdogDriver::Default,
        },
    }
}

/// `guard.mode` takes the same values as `watchdog.mode`.
pub fn guard_mode(effective: &Document) -> GuardMode {
    match mode(&GUARD_MODE.text(effective)) {
        WatchdogMode::Off => GuardMode::Off,
        WatchdogMode::Automatic => GuardMode::Automatic,
        WatchdogMode::Required => GuardMode::Required,
    }
}

fn mode(name: &str) -> WatchdogMode {
    match name.to_lowercase().as_str() {
        "require" | "required" => WatchdogMode::Required,
        "auto" | "automatic" => WatchdogMode::Automatic,
        _ => WatchdogMode::Off,
    }
}
