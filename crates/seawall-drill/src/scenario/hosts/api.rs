//! The requests with which the ledger's workload stores items in chat, the feed, the graph and the registry.

use bytes::Bytes;
use http::{Method, Request, Response, header};
use http_body_util::Full;
use serde_json::{Value as Json, json};

use crate::load::Failure;
use crate::scenario::traffic::Api;

/// Discord's limit on a nonce.
const NONCE_LEN_MAX: usize = 25;

/// What an item is.
pub(in crate::scenario) enum Item {
    ChatMessage { channel: u64, token: String },
    FeedPost,
    GraphObject,
    RegistryKey,
}

impl Item {
    pub(in crate::scenario) fn collection(&self) -> String {
        match self {
            Item::ChatMessage { channel, .. } => format!("/api/v10/channels/{channel}/messages"),
            Item::FeedPost => "/api/v1/posts".to_owned(),
            Item::GraphObject => "/v1/objects".to_owned(),
            Item::RegistryKey => "/v1/kv/drill".to_owned(),
        }
    }

    /// Chat has a scheme of its own. The other tokens are the endpoint's.
    fn authorised(&self, mut request: Request<Full<Bytes>>) -> Request<Full<Bytes>> {
        if let Item::ChatMessage { token, .. } = self
            && let Ok(value) = format!("Bot {token}").parse()
        {
            request.headers_mut().insert(header::AUTHORIZATION, value);
        }
        request
    }
}

impl Api for Item {
    fn create(&self, key: &str, content: &str) -> Request<Full<Bytes>> {
        let body = match self {
            Item::ChatMessage { .. } => {
                json!({"content": content, "nonce": key[..key.len().min(NONCE_LEN_MAX)], "enforce_nonce": true})
            }
            Item::FeedPost => json!({"text": content}),
            Item::GraphObject => json!({"type": "user", "fields": {"name": content}}),
            Item::RegistryKey => {
                return request(Method::PUT, &format!("{}/{key}", self.collection()), &json!(content));
            }
        };
        let mut request = self.authorised(request(Method::POST, &self.collection(), &body));
        // Chat deduplicates by the nonce, and its clients send no such header.
        if !matches!(self, Item::ChatMessage { .. })
            && let Ok(key) = key.parse()
        {
            request.headers_mut().insert("idempotency-key", key);
        }
        request
    }

    fn parse_created(&self, key: &str, response: &Response<Bytes>) -> Result<String, Failure> {
        let created = parse(response)?;
        let id = match self {
            Item::RegistryKey => (created == true).then(|| key.to_owned()),
            _ => number(&created["id"]).map(|id| id.to_string()),
        };
        id.ok_or(Failure::WrongResponse("created without an id"))
    }

    fn read(&self, id: &str) -> Request<Full<Bytes>> {
        let query = if matches!(self, Item::RegistryKey) { "?raw" } else { "" };
        self.authorised(get(&format!("{}/{id}{query}", self.collection())))
    }

    fn parse_read(&self, response: &Response<Bytes>) -> Result<Option<String>, Failure> {
        if response.status() == 404 {
            return Ok(None);
        }
        let item = parse(response)?;
        let content = match self {
            Item::ChatMessage { .. } => &item["content"],
            Item::FeedPost => &item["text"],
            Item::GraphObject if item["type"] == "comment" => &item["fields"]["text"],
            Item::GraphObject => &item["fields"]["name"],
            Item::RegistryKey => &item,
        };
        content
            .as_str()
            .map(|text| Some(text.to_owned()))
            .ok_or(Failure::WrongResponse("item without content"))
    }
}

/// A request with `body` unless that is null. The endpoint adds the host and the token.
pub(in crate::scenario) fn request(method: Method, path: &str, body: &Json) -> Request<Full<Bytes>> {
    let bytes = if body.is_null() { Bytes::new() } else { body.to_string().into() };
    let request =
        Request::builder().method(method).uri(path).header(header::CONTENT_TYPE, "application/json");
    request.body(Full::new(bytes)).expect("drill paths and validated ids form a valid URI")
}

pub(in crate::scenario) fn get(path: &str) -> Request<Full<Bytes>> {
    request(Method::GET, path, &Json::Null)
}

/// The body of a successful response; null if it is not JSON.
pub(in crate::scenario) fn parse(response: &Response<Bytes>) -> Result<Json, Failure> {
    match response.status().is_success() {
        true => Ok(serde_json::from_slice(response.body()).unwrap_or_default()),
        false => Err(Failure::Status(response.status().as_u16())),
    }
}

/// An id or a version, which the APIs send as a number or as a string of digits.
pub(in crate::scenario) fn number(json: &Json) -> Option<u64> {
    json.as_u64().or_else(|| json.as_str()?.parse().ok())
}
