//! A person at a browser, who finds controls by their labels, and uses either the mouse or only the keyboard.

mod devtools;

use crate::eventually;
use devtools::Devtools;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

const PATIENCE: Duration = Duration::from_secs(60);
/// More than any page has controls.
const TABS_MAX: usize = 80;
/// Finds the first visible control with a label. The SQL editor's is in a shadow root.
const FIND: &str = r"(label => [...document.querySelectorAll('a, button, input, select, textarea, summary'),
    ...document.querySelector('.editor')?.shadowRoot.querySelectorAll('[role=textbox]') ?? []].find(it =>
    it.checkVisibility() && (it.ariaLabel ?? (it.labels?.[0] ?? it).textContent).replace(/\s+/g, ' ').trim() == label))";

static AXE: LazyLock<String> = LazyLock::new(|| {
    let output = Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("axe.sh")).output().expect("running tests/axe.sh");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    std::fs::read_to_string(String::from_utf8_lossy(&output.stdout).trim()).expect("reading axe")
});

#[derive(Clone, Copy, PartialEq)]
pub enum Hands {
    Mouse,
    Keyboard,
}

pub struct Browser {
    devtools: Devtools,
    pub hands: Hands,
    /// With `IRONPAGE_SCREENSHOTS`, each inspection leaves pictures there.
    screenshots: Option<PathBuf>,
}

impl Browser {
    /// It keeps its files in the new directory `profile`. Its zone is not UTC, and has no summer time.
    pub fn start(profile: &Path, hands: Hands) -> Browser {
        let mut devtools = Devtools::start(profile);
        for domain in ["Network", "Log", "Runtime", "Page"] {
            devtools.call(&format!("{domain}.enable"), json!({}));
        }
        devtools.call("Emulation.setTimezoneOverride", json!({ "timezoneId": "Asia/Kabul" }));
        devtools.call("Emulation.setFocusEmulationEnabled", json!({ "enabled": true }));
        let mut browser = Browser { devtools, hands, screenshots: std::env::var_os("IRONPAGE_SCREENSHOTS").map(PathBuf::from) };
        browser.set_screen(1280, "light");
        browser
    }

    pub fn set_screen(&mut self, width: u32, scheme: &str) {
        let metrics = json!({ "width": width, "height": 800, "deviceScaleFactor": 1, "mobile": false });
        self.devtools.call("Emulation.setDeviceMetricsOverride", metrics);
        self.devtools
            .call("Emulation.setEmulatedMedia", json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] }));
    }

    pub fn open(&mut self, url: &str) {
        self.load(|browser| drop(browser.devtools.call("Page.navigate", json!({ "url": url }))));
    }

    pub fn back(&mut self) {
        self.load(|browser| drop(browser.eval("history.back()")));
    }

    /// Uses a link or a button that leads to another page.
    #[track_caller]
    pub fn go(&mut self, label: &str) {
        self.reach(label);
        self.load(|browser| browser.trigger(label));
    }

    /// Uses a control that stays on the page.
    #[track_caller]
    pub fn press(&mut self, label: &str) {
        self.reach(label);
        self.trigger(label);
    }

    /// Replaces a field's text.
    #[track_caller]
    pub fn fill(&mut self, label: &str, text: &str) {
        self.reach(label);
        if self.hands == Hands::Mouse {
            self.trigger(label);
        }
        self.key("a", 65, 2);
        self.devtools.call("Input.insertText", json!({ "text": text }));
    }

    /// Sets a list or a date, whose pickers are outside the page.
    #[track_caller]
    pub fn choose(&mut self, label: &str, value: &str) {
        self.reach(label);
        let set =
            format!("it => (it.value = {}, it.dispatchEvent(new Event('change', {{ bubbles: true }})), it.value)", json!(value));
        assert_eq!(self.eval(&format!("({set})({FIND}({}))", json!(label))), value);
    }

    /// `modifiers` has 2 for Ctrl.
    pub fn key(&mut self, key: &str, code: u32, modifiers: u32) {
        for kind in ["keyDown", "keyUp"] {
            let text = if key == "Enter" && modifiers == 0 { "\r" } else { "" };
            let event = json!({ "type": kind, "key": key, "windowsVirtualKeyCode": code, "modifiers": modifiers, "text": text });
            self.devtools.call("Input.dispatchKeyEvent", event);
        }
    }

    #[track_caller]
    pub fn eval(&mut self, script: &str) -> Value {
        self.try_eval(script).unwrap_or_else(|error| panic!("{error}"))
    }

    fn try_eval(&mut self, script: &str) -> Result<Value, Value> {
        let mut answer = self
            .devtools
            .try_call("Runtime.evaluate", json!({ "expression": script, "returnByValue": true, "awaitPromise": true }))?;
        answer.get("exceptionDetails").cloned().map_or_else(|| Ok(answer["result"]["value"].take()), Err)
    }

    /// The visible text of the first element that matches; empty if there is none.
    pub fn text(&mut self, selector: &str) -> String {
        self.eval(&format!("document.querySelector({})?.innerText ?? ''", json!(selector))).as_str().unwrap_or_default().into()
    }

    #[track_caller]
    pub fn shows(&mut self, words: &str) {
        let page = self.text("body");
        assert!(page.contains(words), "the page lacks {words:?}:\n{page}");
    }

    /// Waits until the element has text.
    pub fn wait_for(&mut self, selector: &str) -> String {
        let began = Instant::now();
        while self.text(selector).trim().is_empty() {
            assert!(began.elapsed() < PATIENCE, "{selector} stays empty:\n{}\n{:?}", self.text("body"), self.complaints());
            std::thread::sleep(Duration::from_millis(20));
        }
        self.text(selector)
    }

    /// Unfolds the page, and returns what axe finds in it: on a wide light screen, and on a dark one of 360 pixels.
    pub fn inspect(&mut self) -> Vec<String> {
        self.eval(&format!("{}; document.querySelectorAll('details').forEach(it => it.open = true)", *AXE));
        let (title, mut found) = (self.eval("document.title").as_str().unwrap_or_default().to_string(), Vec::new());
        for (width, scheme) in [(360, "dark"), (1280, "light")] {
            self.set_screen(width, scheme);
            let problems = self.eval(
                "axe.run({ preload: false, resultTypes: ['violations'] }).then(({ violations }) => [
                    ...violations.map(it => `${it.impact} ${it.id}: ${it.nodes[0].html} ${it.nodes[0].failureSummary}`),
                    ...document.documentElement.scrollWidth > innerWidth ? ['the page scrolls sideways'] : [],
                    ...(getComputedStyle(document.body).backgroundColor.match(/\\d+/)[0] < 128) != matchMedia('(prefers-color-scheme: dark)').matches
                        ? ['the page ignores the colour scheme'] : [],
                ])",
            );
            found.extend(problems.as_array().into_iter().flatten().map(|problem| format!("{title}, {width} px: {problem}")));
            self.photograph(&format!("{title}-{width}"));
        }
        found
    }

    /// Every address that the browser was asked to load.
    pub fn requests(&self) -> Vec<&str> {
        let sent = self.devtools.events.iter().filter(|event| event["method"] == "Network.requestWillBeSent");
        sent.filter_map(|event| event["params"]["request"]["url"].as_str()).filter(|url| !url.starts_with("data:")).collect()
    }

    /// Violations of the Content-Security-Policy, and errors of scripts.
    pub fn complaints(&self) -> Vec<&Value> {
        let is_complaint = |event: &&Value| {
            let entry = &event["params"]["entry"];
            event["method"] == "Runtime.exceptionThrown" || entry["level"] == "error" && entry["source"] != "network"
        };
        self.devtools.events.iter().filter(is_complaint).collect()
    }

    /// Returns a PNG of the page, down to the end of its content.
    pub fn screenshot(&mut self) -> Vec<u8> {
        use base64::Engine;
        let clip = self
            .eval("({ x: 0, y: 0, width: document.documentElement.scrollWidth, height: document.body.scrollHeight, scale: 1 })");
        let picture = self.devtools.call("Page.captureScreenshot", json!({ "captureBeyondViewport": true, "clip": clip }));
        base64::engine::general_purpose::STANDARD.decode(picture["data"].as_str().unwrap_or_default()).expect("base64")
    }

    fn photograph(&mut self, name: &str) {
        let Some(dir) = self.screenshots.clone() else { return };
        let name: String = name.chars().filter(|it| it.is_ascii_alphanumeric() || *it == '-').collect();
        std::fs::write(dir.join(name + ".png"), self.screenshot()).expect("writing to IRONPAGE_SCREENSHOTS");
    }

    /// Returns when a new page has loaded, and has had a frame in which to take the focus.
    fn load(&mut self, leave: impl FnOnce(&mut Browser)) {
        self.eval("window.isOld = true");
        leave(self);
        let is_new =
            "!window.isOld && document.readyState == 'complete' && new Promise(done => requestAnimationFrame(() => done(true)))";
        eventually("the next page has loaded", PATIENCE, || self.try_eval(is_new).ok().filter(|is_new| *is_new == true));
    }

    /// With the keyboard, presses Tab until the control has a visible focus.
    #[track_caller]
    fn reach(&mut self, label: &str) {
        let control = format!("{FIND}({})", json!(label));
        assert!(self.eval(&format!("!!{control}")) == true, "the page has no control {label:?}:\n{}", self.text("body"));
        if self.hands == Hands::Mouse {
            return;
        }
        for _ in 0..TABS_MAX {
            if self.eval(&format!("{control} == (document.activeElement.shadowRoot ?? document).activeElement")) == true {
                return assert_ne!(self.eval("getComputedStyle(document.activeElement).outlineStyle"), "none", "{label}");
            }
            self.key("Tab", 9, 0);
        }
        panic!("Tab does not reach {label:?}");
    }

    fn trigger(&mut self, label: &str) {
        if self.hands == Hands::Keyboard {
            let is_checkbox = self.eval("document.activeElement.type") == "checkbox";
            return if is_checkbox { self.key(" ", 32, 0) } else { self.key("Enter", 13, 0) };
        }
        let place = self.eval(&format!(
            "(it => (it.scrollIntoView({{ block: 'center' }}), it.getClientRects()[0].toJSON()))({FIND}({}))",
            json!(label)
        ));
        let middle = |start: &str, size: &str| place[start].as_f64().unwrap_or(0.0) + place[size].as_f64().unwrap_or(0.0) / 2.0;
        for kind in ["mousePressed", "mouseReleased"] {
            let event =
                json!({ "type": kind, "x": middle("x", "width"), "y": middle("y", "height"), "button": "left", "clickCount": 1 });
            self.devtools.call("Input.dispatchMouseEvent", event);
        }
    }
}
