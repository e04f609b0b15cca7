//! HTTP client helpers for the links API.

use std::net::SocketAddr;

use seawall_testkit::http::{Response, request};

/// Sends one request on a new connection.
pub(crate) async fn call(addr: SocketAddr, method: &str, path: &str, headers: &str, body: &str) -> Response {
    request(addr, method, path, headers, body.as_bytes()).await
}

pub(crate) async fn get(addr: SocketAddr, path: &str) -> Response {
    call(addr, "GET", path, "", "").await
}

pub(crate) async fn shorten(addr: SocketAddr, body: &str) -> Response {
    call(addr, "POST", "/api/v1/links", "", body).await
}

pub(crate) async fn create_code(addr: SocketAddr, url: &str) -> String {
    let response = shorten(addr, &format!(r#"{{"url":"{url}"}}"#)).await;
    assert_eq!(response.status, 201, "{response:?}");
    response.json()["code"].as_str().unwrap().to_owned()
}

/// Pages through the list and returns every code.
pub(crate) async fn all_codes(addr: SocketAddr, limit: usize) -> Vec<String> {
    let mut codes = Vec::new();
    let mut path = format!("/api/v1/links?limit={limit}");
    loop {
        let page = get(addr, &path).await.json();
        let links = page["links"].as_array().unwrap();
        codes.extend(links.iter().map(|l| l["code"].as_str().unwrap().to_owned()));
        match page["next"].as_str() {
            Some(next) => path = format!("/api/v1/links?limit={limit}&after={next}"),
            None => return codes,
        }
    }
}
