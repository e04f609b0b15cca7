//! Webhooks and CDN purges, against recording receivers and Varnish.

mod purge;
mod webhooks;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::hmac;
use seawall_links::Config;
use seawall_net::host::Host;
use seawall_testkit::clock::TestClock;
use seawall_testkit::http::receiver::Received;
use seawall_testkit::wait::eventually;
use serde_json::Value;

use crate::client::{call, get};
use crate::support::{Process, files, host, try_start};

/// Writes a file of signing secrets, each of which repeats one byte.
fn secret_file(dir: &Path, keys: &[u8]) -> PathBuf {
    let lines: Vec<_> = keys.iter().map(|key| format!("whsec_{}\n", STANDARD.encode([*key; 32]))).collect();
    std::fs::write(dir.join("secret"), lines.concat()).unwrap();
    dir.join("secret")
}

fn is_signed_by(request: &Received, key: u8) -> bool {
    let content =
        [request.header("webhook-id"), request.header("webhook-timestamp"), &request.body].join(".");
    let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &[key; 32]), content.as_bytes());
    request
        .header("webhook-signature")
        .split(' ')
        .any(|it| it == format!("v1,{}", STANDARD.encode(signature)))
}

async fn start_at(clock: &Arc<TestClock>, config: Config, data: &Path) -> Process {
    assert_eq!(config.check(), [""; 0]);
    let host = Host { clock: clock.clone(), ..host() };
    try_start(config, host.clone(), files(data, &host.clock, 7), data).await.unwrap()
}

/// Sends a request that must succeed, and returns its JSON, if any.
async fn api(addr: SocketAddr, method: &str, path: &str, body: &Value) -> Value {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let response = call(addr, method, &format!("/api/v1/{path}"), "", &body).await;
    assert!((200..300).contains(&response.status), "{response:?}");
    serde_json::from_slice(&response.body).unwrap_or_default()
}

/// Waits until the status of the destination `name` has the fields of `expected`.
async fn wait_for_status(addr: SocketAddr, name: &str, expected: Value) {
    eventually(&format!("{name} has {expected}"), async || {
        let list = get(addr, "/api/v1/webhooks").await.json();
        let status =
            list["destinations"].as_array().into_iter().flatten().find(|it| it["destination"] == name);
        status.is_some_and(|status| {
            expected.as_object().unwrap().iter().all(|(key, value)| status[key] == *value)
        })
    })
    .await;
}
