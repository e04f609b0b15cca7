//! A minimal WebDriver client for testing the web pages in headless Chrome. Every failure is a panic.

use std::cell::Cell;
use std::net::SocketAddr;
use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine};
use seawall_rig::fault::process::{Process, Spec, free_port};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::http::blocking::Connection;
use crate::needs::{AXE, assert_declared};
use crate::servers::program::Program;
use crate::wait::{HANG, eventually_blocking as eventually};

/// WebDriver's code for the Enter key.
pub const ENTER: &str = "\u{E007}";
/// The JSON key of an element id in responses (WebDriver, section 12).
const ELEMENT: &str = "element-6066-11e4-a52e-4f735466cecf";

/// Names under `.example` stand for other sites, which a test serves on loopback. No other site can be reached.
const RESOLVER_RULES: &str =
    "MAP *.example 127.0.0.1, MAP *.localhost 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE localhost, EXCLUDE 127.*";

/// A value of Chromium's `RestoreOnStartup` setting.
const OPEN_STARTUP_URLS: u8 = 4;

/// Notes in the page that it is about to be replaced. A form's navigation starts only after the `submit` event.
const WATCH_NAVIGATION: &str = "window.isLeaving = false;
    navigation.onnavigate = event => { window.isLeaving ||= !event.destination.sameDocument && event.downloadRequest === null };
    window.onsubmit = event => { window.isLeaving ||= !event.defaultPrevented && event.target.method !== 'dialog' }";

/// The same for a page whose event handlers do not run. There, only a link or a submit button loads a page.
const EXPECT_NAVIGATION: &str =
    "window.isLeaving = arguments[0].matches('a[href]') || arguments[0].type === 'submit'";

/// chromedriver clicks where the element was a moment ago, and reports success even if the page has since moved or
/// replaced it. This swallows such a click, and leaves `pendingClick` set. An option is chosen without the mouse.
const WATCH_CLICK: &str = "const [element] = arguments;
    window.pendingClick?.abort();
    window.pendingClick = element.matches('option') ? null : new AbortController();
    const check = event => {
        if (!element.contains(event.target)) {
            event.preventDefault();
            event.stopImmediatePropagation();
        } else if (event.type === 'click') {
            pendingClick.abort();
            pendingClick = null;
        }
    };
    for (const type of pendingClick ? ['mousedown', 'mouseup', 'click'] : []) {
        addEventListener(type, check, {capture: true, signal: pendingClick.signal});
    }";

/// Errors of a command that did nothing, because the page has replaced the element or does not show it yet.
const NOT_READY: [&str; 3] = ["stale element reference", "element not interactable", INTERCEPTED];
const INTERCEPTED: &str = "element click intercepted";

const RUN_AXE: &str = "return axe.run().then(({violations}) =>
    violations.flatMap(rule => rule.nodes.map(node => `${rule.id}: ${node.html}`)))";

/// A running chromedriver. Its windows must be closed before it is.
pub struct Driver {
    _process: Process,
    addr: SocketAddr,
}

impl Driver {
    pub fn start(dir: &Path) -> Driver {
        let port = free_port().expect("a free port");
        let spec = Spec {
            name: "chromedriver".into(),
            binary: Program { name: "chromedriver" }.find().expect("chromedriver is installed"),
            args: vec![format!("--port={port}").into()],
            env: Vec::new(),
            dir: dir.to_owned(),
        };
        let process = Process::start(&spec).expect("chromedriver starts");
        let driver = Driver { _process: process, addr: ([127, 0, 0, 1], port).into() };
        eventually("chromedriver is ready", || driver.call("GET", "/status", &Value::Null)["ready"] == true);
        driver
    }

    /// Opens a headless window of this size with its own profile.
    pub fn open(&self, width: u32, height: u32) -> Window<'_> {
        let profile = tempfile::tempdir().expect("a directory for the profile");
        let args = [
            "--headless=new".to_owned(),
            "--no-sandbox".to_owned(),
            // Containers often have a /dev/shm too small for a browser.
            "--disable-dev-shm-usage".to_owned(),
            "--hide-scrollbars".to_owned(),
            "--no-proxy-server".to_owned(),
            format!("--host-resolver-rules={RESOLVER_RULES}"),
            format!("--window-size={width},{height}"),
            format!("--user-data-dir={}", profile.path().display()),
        ];
        // The default, the New Tab page, logs errors to the console if it is left while it loads.
        let prefs =
            json!({"session.restore_on_startup": OPEN_STARTUP_URLS, "session.startup_urls": ["about:blank"]});
        let options = json!({"args": args, "prefs": prefs});
        let wanted = json!({"goog:chromeOptions": options, "goog:loggingPrefs": {"browser": "WARNING"}});
        let capabilities = json!({"capabilities": {"alwaysMatch": wanted}});
        let session = self.call("POST", "/session", &capabilities);
        let id = session["sessionId"].as_str().unwrap_or_else(|| panic!("no browser: {session}")).to_owned();
        Window { driver: self, id, runs_scripts: Cell::new(true), _profile: profile }
    }

    /// Returns the response's `value`, which also carries WebDriver errors.
    fn call(&self, method: &str, path: &str, body: &Value) -> Value {
        self.exchange(method, path, body).unwrap_or_default()["value"].clone()
    }

    /// chromedriver ignores `Connection: close`, so the response is read by its length.
    fn exchange(&self, method: &str, path: &str, body: &Value) -> std::io::Result<Value> {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let headers = "Content-Type: application/json\r\n";
        Ok(Connection::open(self.addr)?.call(method, path, headers, body.as_bytes())?.json())
    }
}

/// A browser window, closed normally on drop.
pub struct Window<'a> {
    driver: &'a Driver,
    id: String,
    runs_scripts: Cell<bool>,
    _profile: TempDir,
}

impl Window<'_> {
    pub fn navigate(&self, url: &str) {
        self.call("POST", "/url", &json!({ "url": url }));
    }

    pub fn reload(&self) {
        self.call("POST", "/refresh", &json!({}));
    }

    /// Closes the page and leaves the browser running, so that the page's WebSockets end with a close frame. A browser
    /// that quits sometimes sends none. The window takes no further commands.
    pub fn close_tab(&self) {
        // chromedriver quits the browser with its last tab.
        self.call("POST", "/window/new", &json!({"type": "tab"}));
        self.call("DELETE", "/window", &Value::Null);
    }

    /// Types into the element that matches `selector`.
    pub fn type_text(&self, selector: &str, text: &str) {
        self.act(&query(selector), |element| {
            self.try_call("POST", &format!("/element/{element}/value"), &json!({ "text": text }))
        });
    }

    /// Replaces a field's value. Keystrokes would depend on the locale in a date field.
    pub fn set_value(&self, selector: &str, value: &str) {
        self.find(&query(selector));
        self.script(&format!("document.querySelector({}).value = {}", json!(selector), json!(value)));
    }

    /// The current value of a field.
    pub fn value(&self, selector: &str) -> String {
        let value = self.with_element(&query(selector), |element| {
            self.try_call("GET", &format!("/element/{element}/property/value"), &Value::Null)
        });
        value.as_str().unwrap_or_default().to_owned()
    }

    pub fn click(&self, selector: &str) {
        self.click_found(&query(selector));
    }

    /// Clicks the element that a JavaScript function body returns, once it returns one.
    pub fn click_found(&self, locator: &str) {
        self.act(locator, |element| {
            if self.runs_scripts.get() {
                self.try_script_on(element, WATCH_CLICK)?;
            }
            let clicked = self.try_call("POST", &format!("/element/{element}/click"), &json!({}))?;

            let has_missed = self.poll("return Boolean(window.pendingClick)") == true;
            if has_missed { Err(json!({ "error": INTERCEPTED })) } else { Ok(clicked) }
        });
    }

    /// Acts on an element, and waits for the page that this loads, if any. chromedriver waits only if the navigation
    /// has begun by the time it looks, so the next command could reach the old page or half of the new one.
    fn act(&self, locator: &str, action: impl Fn(&str) -> Result<Value, Value>) {
        let watch = if self.runs_scripts.get() { WATCH_NAVIGATION } else { EXPECT_NAVIGATION };
        self.with_element(locator, |element| {
            self.try_script_on(element, watch)?;
            action(element)
        });

        eventually(&format!("the page has loaded after the action on `{locator}`"), || {
            self.poll("return !window.isLeaving && document.readyState === 'complete'") == true
        });
    }

    /// Runs a JavaScript function body and returns its result.
    pub fn script(&self, script: &str) -> Value {
        self.call("POST", "/execute/sync", &json!({"script": script, "args": []}))
    }

    /// The texts of all matching elements, including hidden ones.
    pub fn texts(&self, selector: &str) -> Vec<String> {
        let selector = json!(selector);
        let script = format!("return [...document.querySelectorAll({selector})].map(e => e.textContent)");
        let mut found = Value::Null;
        eventually(&format!("the page can be searched for {selector}"), || {
            found = self.poll(&script);
            found.is_array()
        });
        found.as_array().into_iter().flatten().filter_map(|t| t.as_str().map(str::to_owned)).collect()
    }

    /// Waits until a matching element's text contains `expected`.
    pub fn wait_for_text(&self, selector: &str, expected: &str) {
        eventually(&format!("{selector} shows {expected:?}"), || {
            self.texts(selector).iter().any(|text| text.contains(expected))
        });
    }

    /// Sends a command of the Chrome DevTools Protocol.
    pub fn devtools(&self, command: &str, parameters: &Value) -> Value {
        self.call("POST", "/goog/cdp/execute", &json!({"cmd": command, "params": parameters}))
    }

    /// Turns JavaScript off for pages. [`Window::script`] still works.
    pub fn disable_scripts(&self) {
        self.devtools("Emulation.setScriptExecutionDisabled", &json!({"value": true}));
        self.runs_scripts.set(false);
    }

    /// Sets the viewport, which can be narrower than a window.
    pub fn set_viewport(&self, width: u32, height: u32) {
        let metrics = json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": false});
        self.devtools("Emulation.setDeviceMetricsOverride", &metrics);
    }

    /// `scheme` is `light` or `dark`.
    pub fn set_color_scheme(&self, scheme: &str) {
        let features = json!({"features": [{"name": "prefers-color-scheme", "value": scheme}]});
        self.devtools("Emulation.setEmulatedMedia", &features);
    }

    /// A PNG image of the whole page.
    pub fn screenshot(&self) -> Vec<u8> {
        let size = &self.devtools("Page.getLayoutMetrics", &json!({}))["cssContentSize"];
        let clip = json!({"x": 0, "y": 0, "width": size["width"], "height": size["height"], "scale": 1});
        let image =
            self.devtools("Page.captureScreenshot", &json!({"captureBeyondViewport": true, "clip": clip}));
        BASE64_STANDARD.decode(image["data"].as_str().unwrap_or_default()).expect("a screenshot in Base64")
    }

    /// The console's warnings and errors since the last call, which include violations of the content security policy.
    pub fn take_console_errors(&self) -> Vec<String> {
        let entries = self.call("POST", "/se/log", &json!({"type": "browser"}));
        entries
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|e| Some(e["message"].as_str()?.to_owned()))
            .collect()
    }

    /// Fails if axe-core finds a violation in the page as it is now. The test must declare `AXE`.
    #[track_caller]
    pub fn assert_accessible(&self) {
        assert_declared(AXE);
        if self.script("return !window.axe") == true {
            let path = AXE.dir().join("node_modules/axe-core/axe.min.js");
            self.script(&std::fs::read_to_string(path).expect("axe-core is installed"));
        }
        assert_eq!(self.script(RUN_AXE), json!([]), "axe-core found violations");
    }

    /// Types into whatever has the focus. [`Window::type_text`] would focus an element first.
    pub fn press(&self, keys: &str) {
        let strokes =
            keys.chars().flat_map(|key| ["keyDown", "keyUp"].map(|kind| json!({"type": kind, "value": key})));
        let keyboard = json!({"type": "key", "id": "keyboard", "actions": Vec::from_iter(strokes)});
        self.call("POST", "/actions", &json!({"actions": [keyboard]}));
    }

    /// A script's result, or null if it fails, as it does while its page is being replaced.
    fn poll(&self, script: &str) -> Value {
        self.try_call("POST", "/execute/sync", &json!({"script": script, "args": []})).unwrap_or_default()
    }

    fn try_script_on(&self, element: &str, script: &str) -> Result<Value, Value> {
        self.try_call("POST", "/execute/sync", &json!({"script": script, "args": [{ELEMENT: element}]}))
    }

    fn find(&self, locator: &str) -> String {
        let mut id = None;
        eventually(&format!("`{locator}` finds an element"), || {
            id = self.poll(locator)[ELEMENT].as_str().map(str::to_owned);
            id.is_some()
        });
        id.unwrap_or_default()
    }

    /// Runs `command` on the matching element, and looks the element up again while it is not ready.
    fn with_element(&self, locator: &str, command: impl Fn(&str) -> Result<Value, Value>) -> Value {
        let mut outcome = Ok(Value::Null);
        eventually(&format!("the element of `{locator}` is shown and not covered"), || {
            outcome = command(&self.find(locator));
            !outcome.as_ref().is_err_and(|failure| NOT_READY.iter().any(|error| failure["error"] == *error))
        });
        outcome.unwrap_or_else(|failure| panic!("{locator}: {failure}"))
    }

    fn call(&self, method: &str, path: &str, body: &Value) -> Value {
        self.try_call(method, path, body)
            .unwrap_or_else(|failure| panic!("{path}: {failure} (waits time out after {HANG:?})"))
    }

    fn try_call(&self, method: &str, path: &str, body: &Value) -> Result<Value, Value> {
        let value = self.driver.call(method, &format!("/session/{}{path}", self.id), body);
        if value["error"].is_null() { Ok(value) } else { Err(value) }
    }
}

impl Drop for Window<'_> {
    fn drop(&mut self) {
        // Close even after a failed test: the browser would outlive a killed driver.
        self.driver.call("DELETE", &format!("/session/{}", self.id), &Value::Null);
    }
}

/// A function body that returns the first element that matches.
fn query(selector: &str) -> String {
    format!("return document.querySelector({})", json!(selector))
}
