//! The `watchdog` and `guard` sections.

use tamada_model::{Document, GuardMode, WatchdogConfig, WatchdogDriver, WatchdogMode};

use crate::rows::row;

pub fn watchdog(effective: &Document) -> WatchdogConfig {
    WatchdogConfig {
        mode: mode(&row!("watchdog.mode").text(effective)),
        device: row!("watchdog.device").text(effective).into(),
        safety_margin_seconds: row!("watchdog.safety_margin").integer::<i64>(effective).try_into().ok(),
        driver: match row!("watchdog.driver").text(effective).as_str() {
            "testing" => WatchdogDriver::Testing,
            _ => WatchdogDriver::Default,
        },
    }
}

/// `guard.mode` takes the same values as `watchdog.mode`.
pub fn guard_mode(effective: &Document) -> GuardMode {
    match mode(&row!("guard.mode").text(effective)) {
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
