//! Drives Chromium through WebDriver, as a person would: by clicks, keys and visible text.

use std::{path::Path, process::Command, time::Duration};

use base64::{Engine, prelude::BASE64_STANDARD};
use holdfast_testing::{
    ports::free_port,
    wait::{holds, holds_in},
};
use serde_json::{Value, json};

use super::dev::{Running, local};
use crate::{
    harness::{PATIENCE, until},
    http::client::Http,
};

/// The environment variable that names a directory for screenshots of all pages.
const SCREENSHOTS: &str = "HOLDFAST_TEST_SCREENSHOTS";
pub const TAB: &str = "\u{e004}";
pub const ENTER: &str = "\u{e007}";

pub struct Browser {
    driver: Running,
    port: u16,
    session: String,
}

impl Browser {
    pub async fn start(dir: &Path) -> Self {
        let port = free_port();
        let mut driver = Command::new("chromedriver");
        driver
            .arg(format!("--port={port}"))
            .env("HOME", dir)
            .env("TMPDIR", dir);
        let mut browser = Self {
            driver: Running::start(&mut driver, &dir.join("chromedriver.log")),
            port,
            session: "/session".to_owned(),
        };
        let listens = async || Http::to(local(port)).await.map_err(|it| it.to_string());
        until("chromedriver listens", PATIENCE, listens).await;
        let mut flags = vec![
            "--headless",
            "--disable-gpu",
            "--disable-dev-shm-usage",
            "--disable-component-update",
            "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost",
        ];
        // SAFETY: the call has no arguments and cannot fail.
        flags.extend((unsafe { libc::geteuid() } == 0).then_some("--no-sandbox"));
        let options = json!({"goog:chromeOptions": {"args": flags}, "goog:loggingPrefs": {"browser": "SEVERE"}});
        let session = browser
            .send("", json!({"capabilities": {"alwaysMatch": options}}))
            .await;
        browser.session += &format!("/{}", session.unwrap()["sessionId"].as_str().unwrap());
        browser.resize(1280, 720).await;
        browser
    }

    /// Returns the id of the process group of Chromium and its driver.
    pub fn process_group(&self) -> u32 {
        self.driver.0.id()
    }

    async fn send(&self, path: &str, body: Value) -> Result<Value, String> {
        let mut http = Http::to(local(self.port)).await.unwrap();
        http.extra = "Host: localhost\r\n";
        let (status, mut answer) = http
            .post(&format!("{}{path}", self.session), &body.to_string())
            .await;
        let value = answer["value"].take();
        if status == 200 {
            Ok(value)
        } else {
            Err(value["message"].to_string())
        }
    }

    async fn devtools(&self, command: &str, parameters: Value) -> Value {
        let body = json!({"cmd": command, "params": parameters});
        self.send("/goog/cdp/execute", body).await.unwrap()
    }

    pub async fn resize(&self, width: u32, height: u32) {
        let size =
            json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": false});
        self.devtools("Emulation.setDeviceMetricsOverride", size)
            .await;
    }

    /// Makes each request take at least this long.
    pub async fn delay_requests(&self, latency_ms: u32) {
        let link = json!({"offline": false, "latency": latency_ms, "downloadThroughput": -1, "uploadThroughput": -1});
        self.devtools("Network.enable", json!({})).await;
        self.devtools("Network.emulateNetworkConditions", link)
            .await;
    }

    pub async fn open(&self, url: &str) {
        self.send("/url", json!({"url": url})).await.unwrap();
    }

    /// Evaluates a JavaScript expression in the page.
    pub async fn evaluate(&self, expression: &str) -> Value {
        let body = json!({"script": format!("return {expression}"), "args": []});
        self.send("/execute/sync", body).await.unwrap()
    }

    async fn act(&self, xpath: &str, action: &str, body: Value) {
        // Retry, because a page that refreshes itself may replace the element between the lookup and the action.
        until(xpath, PATIENCE, async || {
            let found = self
                .send("/element", json!({"using": "xpath", "value": xpath}))
                .await?;
            let id = found.as_object().unwrap().values().next().unwrap();
            let id = id.as_str().unwrap();
            self.send(&format!("/element/{id}/{action}"), body.clone())
                .await
        })
        .await;
    }

    /// Clicks the first link or button with this text or label, once it is visible and not covered.
    ///
    /// One script finds it and clicks it. WebDriver's click takes several steps, and misses if the page changes between
    /// those steps.
    pub async fn click(&self, text: &str) {
        const CLICK: &str = "text => { \
            const all = [...document.querySelectorAll('a, button')]; \
            const it = all.find(it => it.textContent.trim() == text || it.ariaLabel == text); \
            it?.scrollIntoView({block: 'center'}); \
            const box = it?.getClientRects()[0]; \
            const top = box && document.elementFromPoint(box.x + box.width / 2, box.y + box.height / 2); \
            if (!top || !it.contains(top)) return false; \
            it.focus(); it.click(); return true; \
        }";
        self.wait_for(&format!("({CLICK})({})", json!(text))).await;
    }

    /// Clicks twice with the mouse, in the middle of the element that `xpath` finds.
    pub async fn double_click(&self, xpath: &str, gap_ms: u32) {
        let query = json!({"using": "xpath", "value": xpath});
        let find = async || self.send("/element", query.clone()).await;
        let element = until(xpath, PATIENCE, find).await;
        let [down, up] = ["pointerDown", "pointerUp"].map(|it| json!({"type": it, "button": 0}));
        let to = json!({"type": "pointerMove", "origin": element, "x": 0, "y": 0});
        let steps = json!([to, down, up, {"type": "pause", "duration": gap_ms}, down, up]);
        let actions = json!({"actions": [{"type": "pointer", "id": "mouse", "actions": steps}]});
        self.send("/actions", actions).await.unwrap();
    }

    /// Replaces the text of the field with this label.
    pub async fn fill(&self, label: &str, text: &str) {
        let xpath = format!("//label[text()='{label}']/*");
        self.act(&xpath, "clear", json!({})).await;
        self.act(&xpath, "value", json!({"text": text})).await;
    }

    pub async fn press(&self, key: &str) {
        let strokes = [
            json!({"type": "keyDown", "value": key}),
            json!({"type": "keyUp", "value": key}),
        ];
        let actions = json!({"actions": [{"type": "key", "id": "keyboard", "actions": strokes}]});
        self.send("/actions", actions).await.unwrap();
    }

    /// Waits until an element shows a text.
    pub async fn sees(&self, selector: &str, text: &str) {
        let expression = format!(
            "document.querySelector({})?.innerText ?? ''",
            json!(selector)
        );
        until(text, PATIENCE, async || {
            let shown = self.evaluate(&expression).await;
            let shown = shown.as_str().unwrap();
            holds_in(shown.contains(text), shown)
        })
        .await;
    }

    /// Waits until a JavaScript expression is true.
    pub async fn wait_for(&self, condition: &str) {
        until(condition, PATIENCE, async || {
            let expression = format!("({condition}) || document.body.innerText");
            let outcome = self.evaluate(&expression).await;
            holds_in(outcome == true, outcome)
        })
        .await;
    }

    /// Returns the errors of scripts and of the content security policy since the last call.
    pub async fn errors(&self) -> Vec<Value> {
        let log = self
            .send("/se/log", json!({"type": "browser"}))
            .await
            .unwrap();
        let entries = log.as_array().unwrap().iter();
        entries
            .filter(|it| it["source"] != "network")
            .cloned()
            .collect()
    }

    pub async fn screenshot(&self, name: &str) {
        let Some(dir) = std::env::var_os(SCREENSHOTS) else {
            return;
        };
        let is_still = async || holds(self.evaluate("document.getAnimations().length").await == 0);
        until("the end of animations", Duration::from_secs(10), is_still).await;
        let page = json!({"captureBeyondViewport": true});
        let image = self.devtools("Page.captureScreenshot", page).await;
        let image = BASE64_STANDARD
            .decode(image["data"].as_str().unwrap())
            .unwrap();
        std::fs::write(Path::new(&dir).join(format!("{name}.png")), image).unwrap();
    }
}
