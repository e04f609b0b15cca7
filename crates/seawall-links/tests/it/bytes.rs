//! Calls of the links API.

use std::net::SocketAddr;

use seawall_testkit::http::{Response, request};

/// One request on a connection of its own.
pub(crate) async fn ask(addr: SocketAddr, method: &str, path: &str, headers: &str, body: &str) -> Response {
    request(addr, method, path, headers, body.as_bytes()).await
}

pub(crate) async fn get(addr: SocketAddr, path: &str) -> Response {
    ask(addr, "GET", path, "", "").await
}

pub(crate) async fn shorten(addr: SocketAddr, body: &str) -> Response {
    ask(addr, "POST", "/api/v1/links", "", body).await
}

/// Shortens and returns the code.
pub(crate) async fn code_for(addr: SocketAddr, url: &str) -> String {
    let answer = shorten(addr, &format!(r#"{{"url":"{url}"}}"#)).await;
    assert_eq!(answer.status, 201, "{answer:?}");
    answer.json()["code"].as_str().unwrap().to_owned()
}

/// Every code the list shows, page by page.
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
