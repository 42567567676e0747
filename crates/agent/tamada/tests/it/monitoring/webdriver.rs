//! Drives Chromium through chromedriver, on loopback.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::{Value, json};
use tamada_testing::free_port;

use super::http::request;
use crate::cluster::wait;

pub struct Browser {
    driver: Child,
    port: u16,
    /// The path of the WebDriver session.
    session: String,
}

impl Browser {
    /// Chromium keeps its files in `directory`.
    pub fn start(directory: &Path) -> Self {
        let port = free_port();
        let mut command = Command::new("chromedriver");
        command.arg(format!("--port={port}")).env("HOME", directory).env("TMPDIR", directory);
        command.stdout(Stdio::null()).stderr(Stdio::null()).process_group(0);
        let driver = command.spawn().expect("chromedriver is installed; see make test-all");
        let mut browser = Self { driver, port, session: "/session".to_owned() };
        wait("chromedriver listens", || request(port, "GET", "/status", false, ""));
        let args = [
            "--headless",
            // The sandbox refuses root.
            "--no-sandbox",
            "--no-proxy-server",
            "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
            "--window-size=1280,900",
        ];
        let options = json!({"goog:chromeOptions": {"args": args}, "goog:loggingPrefs": {"browser": "ALL"}});
        let session = browser.post("", json!({"capabilities": {"alwaysMatch": options}}));
        browser.session += &format!("/{}", session["sessionId"].as_str().expect("a session has an ID"));
        browser
    }

    fn post(&self, command: &str, body: Value) -> Value {
        let response = request(self.port, "POST", &format!("{}{command}", self.session), false, &body.to_string());
        let response = response.expect("chromedriver responds");
        assert_eq!(response.status, 200, "{command} {body}: {}", response.body);
        response.json()["value"].take()
    }

    pub fn open(&self, url: &str) {
        self.post("/url", json!({"url": url}));
    }

    pub fn evaluate(&self, expression: &str) -> Value {
        self.post("/execute/sync", json!({"script": format!("return {expression}"), "args": []}))
    }

    /// The text of each element that matches the CSS selector.
    pub fn texts(&self, selector: &str) -> Vec<String> {
        let texts =
            self.evaluate(&format!("[...document.querySelectorAll({})].map(e => e.textContent)", json!(selector)));
        serde_json::from_value(texts).expect("a list of strings")
    }

    pub fn wait_for(&self, selector: &str, text: &str) {
        let is_shown = || self.texts(selector).iter().any(|found| found.contains(text)).then_some(());
        wait(&format!("{selector} shows {text:?}"), is_shown);
    }

    pub fn click(&self, selector: &str) {
        let element = self.post("/element", json!({"using": "css selector", "value": selector}));
        let id = element.as_object().and_then(|element| element.values().next()?.as_str()).expect("an element");
        self.post(&format!("/element/{id}/click"), json!({}));
    }

    /// A command of the DevTools protocol.
    pub fn devtools(&self, command: &str, parameters: Value) {
        self.post("/goog/cdp/execute", json!({"cmd": command, "params": parameters}));
    }

    /// Uncaught exceptions and violations of the content security policy since the last call.
    pub fn errors(&self) -> Vec<Value> {
        let entries: Vec<Value> =
            serde_json::from_value(self.post("/se/log", json!({"type": "browser"}))).expect("a list");
        entries.into_iter().filter(|entry| entry["level"] == "SEVERE" && entry["source"] != "network").collect()
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let script = json!({"script": "return document.body.innerText", "args": []}).to_string();
            let page = request(self.port, "POST", &format!("{}/execute/sync", self.session), false, &script);
            eprintln!("the page shows: {}", page.map(|page| page.body).unwrap_or_default());
        }
        request(self.port, "DELETE", &self.session, false, "");
        let _ = kill_process_group(Pid::from_child(&self.driver), Signal::KILL);
        let _ = self.driver.wait();
    }
}
