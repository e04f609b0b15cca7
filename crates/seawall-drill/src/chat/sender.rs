//! Posts chat messages over REST as one user, retrying with the same nonce until each is acknowledged.

use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, StatusCode, header};
use http_body_util::Full;
use seawall_rig::{Client, Endpoint};
use serde_json::{Value as Json, json};

use super::ChatMessage;

const TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Attempts per message: enough for an outage of more than a minute.
pub const ATTEMPTS_MAX: u32 = 2_000;
/// Messages per history page, the API's maximum.
const PAGE_SIZE: usize = 100;

/// A REST client with one user's token and its own connection.
pub struct MessageSender {
    client: Client,
    token: String,
}

impl MessageSender {
    /// Creates a sender that connects on its first request. With an empty `token` it sends the endpoint's.
    #[must_use]
    pub fn new(endpoint: impl Into<Endpoint>, token: String) -> MessageSender {
        MessageSender { client: Client::for_endpoint(endpoint.into(), TIMEOUT), token }
    }

    /// Posts a message and returns it as stored; `None` if it was rejected or the attempts ran out.
    pub async fn send(&mut self, channel: u64, content: &str, nonce: &str) -> Option<ChatMessage> {
        let body = json!({"content": content, "nonce": nonce, "enforce_nonce": true});
        let path = format!("/api/v10/channels/{channel}/messages");
        for _ in 0..ATTEMPTS_MAX {
            match self.call(Method::POST, &path, Some(&body)).await {
                Some((StatusCode::OK, response)) => return ChatMessage::from_json(&response),
                Some((status, _)) if status.is_client_error() && status != StatusCode::TOO_MANY_REQUESTS => {
                    return None;
                }
                _ => tokio::time::sleep(RETRY_DELAY).await,
            }
        }
        None
    }

    /// All messages of a channel, oldest first.
    pub async fn history(&mut self, channel: u64) -> Result<Vec<ChatMessage>, String> {
        let mut all: Vec<ChatMessage> = Vec::new();
        loop {
            let after = all.last().map_or(0, |message| message.id);
            let path = format!("/api/v10/channels/{channel}/messages?limit={PAGE_SIZE}&after={after}");
            let page = match self.call(Method::GET, &path, None).await {
                Some((StatusCode::OK, Json::Array(page))) => page,
                Some((StatusCode::TOO_MANY_REQUESTS, _)) => {
                    tokio::time::sleep(RETRY_DELAY).await;
                    continue;
                }
                other => return Err(format!("{path}: {other:?}")),
            };
            let mut page: Vec<ChatMessage> = page.iter().filter_map(ChatMessage::from_json).collect();
            page.sort();
            let is_last = page.len() < PAGE_SIZE;
            all.extend(page);
            if is_last {
                return Ok(all);
            }
        }
    }

    /// Sends one request. Returns `None` if there was no usable response.
    pub async fn call(
        &mut self,
        method: Method,
        path: &str,
        body: Option<&Json>,
    ) -> Option<(StatusCode, Json)> {
        let body = body.map(|json| Bytes::from(json.to_string())).unwrap_or_default();
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::HOST, self.client.addr().to_string())
            .header(header::CONTENT_TYPE, "application/json");
        if !self.token.is_empty() {
            request = request.header(header::AUTHORIZATION, format!("Bot {}", self.token));
        }
        let request = request.body(Full::new(body)).ok()?;
        let response = self.client.send(request, TIMEOUT).await.ok()?;
        let json = match response.body() {
            body if body.is_empty() => Json::Null,
            body => serde_json::from_slice(body).ok()?,
        };
        Some((response.status(), json))
    }
}
