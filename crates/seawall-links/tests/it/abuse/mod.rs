//! Abuse protection.

mod blocklist;
mod page;
mod reputation;
mod review;
mod scanning;
mod score;
mod surge;

use std::net::SocketAddr;

use seawall_links::{Config, abuse};
use seawall_testkit::http::Response;
use serde_json::Value;

use crate::client::{call, get};

fn config(abuse: abuse::Config) -> Config {
    Config { abuse, ..crate::support::config() }
}

/// `path` follows `/api/v1/`.
async fn api(addr: SocketAddr, method: &str, path: &str, body: Value) -> Response {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    call(addr, method, &format!("/api/v1/{path}"), "", &body).await
}

async fn create(addr: SocketAddr, alias: &str, url: &str) -> Value {
    let response = api(addr, "POST", "links", serde_json::json!({"alias": alias, "url": url})).await;
    assert_eq!(response.status, 201, "{}", response.text());
    response.json()
}

async fn status(addr: SocketAddr, code: &str) -> u16 {
    get(addr, &format!("/{code}")).await.status
}

/// The codes of the links in a state, sorted.
async fn codes_in(addr: SocketAddr, state: &str) -> Vec<String> {
    let page = get(addr, &format!("/api/v1/links?state={state}&limit=1000")).await.json();
    let links = page["links"].as_array().unwrap().iter();
    let mut codes: Vec<String> = links.map(|link| link["code"].as_str().unwrap().to_owned()).collect();
    codes.sort();
    codes
}
