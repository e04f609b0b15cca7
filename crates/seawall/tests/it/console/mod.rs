//! The operator's console, in Chromium and over HTTP.

mod access;
mod actions;
mod pages;
mod services;

use seawall_testkit::webdriver::Window;
use serde_json::Value;

use crate::harness::{Site, eventually, http_get, request};

/// Runs if it is ever taken for markup, in an element or in an attribute.
const SCRIPT: &str = r#"'"><img src=x onerror=alert(1)>"#;

/// Writes a configuration file, and returns its path. A busy machine must not shed or degrade.
fn configure(site: &Site, sections: &str) -> String {
    let file = site.dir.join("console.toml");
    let text = "[chat]\ndegradation = 'chat-manual'\n[operator]\nscrape_interval = '1s'\nshed.steps = [{}]\n";
    std::fs::write(&file, format!("{text}{sections}")).unwrap();
    file.display().to_string()
}

fn open(window: &Window<'_>, site: &Site, path: &str) {
    window.navigate(&format!("http://{}/console{path}", site.operator));
}

fn encoded(text: &str) -> String {
    text.bytes().map(|byte| format!("%{byte:02X}")).collect()
}

/// Writes to the registry, which may still be electing its leader.
fn put(site: &Site, path: &str, headers: &[&str], body: &str) {
    eventually(&format!("{path} is written"), || {
        request(site.registry, "PUT", path, "localhost", headers, body.as_bytes()).status == 200
    });
}

/// The first backend of the balancer's pool `links`.
fn links_backend(site: &Site) -> Value {
    let pools = http_get(site.admin, "/backends").json()["pools"].take();
    let pool = pools.as_array().unwrap().iter().find(|pool| pool["name"] == "links");
    pool.map_or(Value::Null, |pool| pool["backends"][0].clone())
}
