//! Purges URLs from a CDN or caching proxy. Links purges its short URLs, and sends its webhooks, with the same code.
//!
//! Purging by tag would also reach a URL's variants, but nginx has no tags, and Cloudflare's free plan allows 5 such
//! requests a minute against 800 URLs a second. Instead, the systems make the variants uncacheable.

mod files;
mod secret;

use std::path::PathBuf;

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, HOST};
use http::request::Builder;
use http::{Request, Response, StatusCode};
use seawall_net::host::{Fault, Host};
use seawall_policy::Outcome;
use seawall_store::outbox::{Endpoint, Failure, Message, Receiver, http_url};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use url::{Position, Url};

pub use files::Purges;
pub use secret::Secret;

/// Cloudflare's limit per request.
const CLOUDFLARE_URLS_MAX: usize = 100;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PurgeKind {
    /// The `PURGE` method.
    #[default]
    Http,
    Cloudflare,
    Fastly,
    Webhook,
}

impl PurgeKind {
    /// The mistakes of a cache's keys that depend on its kind. No message quotes the URL, whose path may be a secret.
    #[must_use]
    pub fn check(self, receiver: &Receiver<'_>) -> Vec<String> {
        let Some(url) = http_url(receiver.url) else { return Vec::new() };
        let (path, key) = (&url[Position::BeforePath..], &receiver.key);
        let (is_valid, example) = match self {
            PurgeKind::Http => {
                (path == "/", "the cache's address without a path, such as http://10.0.0.5:6081")
            }
            PurgeKind::Fastly => (path == "/", "https://api.fastly.com"),
            PurgeKind::Cloudflare => (
                path.ends_with("/purge_cache"),
                "https://api.cloudflare.com/client/v4/zones/ZONE_ID/purge_cache",
            ),
            PurgeKind::Webhook => (true, ""),
        };
        let mut errors =
            Vec::from_iter((!is_valid).then(|| format!("{key}.url: for this kind, use {example}")));
        if matches!(self, PurgeKind::Cloudflare | PurgeKind::Fastly)
            && receiver.secret_file.as_os_str().is_empty()
        {
            errors.push(format!("{key}.secret_file: name a file with an API token that may purge"));
        }
        errors
    }
}

/// A cache, or a receiver of webhooks.
pub struct Destination {
    endpoint: Endpoint,
    /// With the query.
    path: String,
    secret_file: PathBuf,
    kind: PurgeKind,
    host: Host,
}

impl Destination {
    /// # Errors
    /// The URL is invalid, or the CAs cannot be loaded.
    pub fn new(receiver: &Receiver<'_>, kind: PurgeKind, host: &Host) -> Result<Destination, Fault> {
        let (endpoint, path) = receiver.endpoint(host)?;
        Ok(Destination {
            endpoint,
            path,
            secret_file: receiver.secret_file.to_owned(),
            kind,
            host: host.clone(),
        })
    }

    /// How many messages of up to `urls_each` URLs fit in one request. Only Cloudflare takes a list of URLs, and a
    /// webhook's event has the id of one message.
    #[must_use]
    pub fn batch_max(&self, urls_each: usize) -> usize {
        match self.kind {
            PurgeKind::Cloudflare => (CLOUDFLARE_URLS_MAX / urls_each.max(1)).max(1),
            PurgeKind::Http | PurgeKind::Fastly | PurgeKind::Webhook => 1,
        }
    }

    /// Makes one attempt to purge `urls`. A webhook receives `data` and the URLs in a `cache.purge` event.
    pub async fn purge(&self, message: &Message, urls: &[String], mut data: Value) -> Result<(), Failure> {
        let per_request = match self.kind {
            PurgeKind::Http | PurgeKind::Fastly => 1,
            PurgeKind::Cloudflare => CLOUDFLARE_URLS_MAX,
            PurgeKind::Webhook => {
                data["urls"] = json!(urls);
                let event = json!({ "type": "cache.purge", "timestamp": message.created_at.to_string(), "data": data });
                return self.post(message, event.to_string().into()).await.map(drop);
            }
        };
        // A URL that the cache refuses must not keep the others from being purged.
        let mut result = Ok(());
        for urls in urls.chunks(per_request) {
            result = result.and(match self.kind {
                PurgeKind::Cloudflare => self.purge_cloudflare(message, urls).await,
                _ => self.purge_url(message, &urls[0]).await,
            });
        }
        result
    }

    /// Sends JSON to the configured URL, and returns the body of a successful response.
    pub async fn post(&self, message: &Message, json: Bytes) -> Result<Bytes, Failure> {
        let request = Request::post(&self.path).header(CONTENT_TYPE, "application/json");
        let response = self.send(message, request, json).await?;
        Failure::check_status(&response, self.host.clock.wall())?;
        Ok(response.into_body())
    }

    async fn purge_url(&self, message: &Message, url: &str) -> Result<(), Failure> {
        let url = Url::parse(url).map_err(|error| Failure::permanent(&error.to_string()))?;
        let request = match self.kind {
            PurgeKind::Fastly => {
                Request::post(format!("/purge/{}", &url[Position::BeforeHost..])).header(CONTENT_LENGTH, 0)
            }
            _ => Request::builder().method("PURGE").uri(url.path()).header(HOST, url.authority()),
        };
        let response = self.send(message, request, Bytes::new()).await?;
        match response.status() {
            // Versions of nginx's purge module say so if the URL was not cached.
            StatusCode::NOT_FOUND | StatusCode::PRECONDITION_FAILED if self.kind == PurgeKind::Http => Ok(()),
            _ => Failure::check_status(&response, self.host.clock.wall()),
        }
    }

    async fn purge_cloudflare(&self, message: &Message, urls: &[String]) -> Result<(), Failure> {
        let body = self.post(message, json!({ "files": urls }).to_string().into()).await?;
        let result: Value = serde_json::from_slice(&body).unwrap_or_default();
        if result["success"] == true {
            return Ok(());
        }
        let reason = result["errors"][0]["message"].as_str().unwrap_or("the response reports no success");
        Err(Failure::new(Outcome::Failed, reason))
    }

    /// Adds the signature or the token, and sends the request.
    async fn send(
        &self,
        message: &Message,
        request: Builder,
        body: Bytes,
    ) -> Result<Response<Bytes>, Failure> {
        // Read for every request, so that a new secret needs no signal.
        let (file, is_signed) = (self.secret_file.clone(), self.kind == PurgeKind::Webhook);
        let secret = self.host.tasks.blocking(move || Secret::read(&file, is_signed)).await;
        let secret = secret.unwrap_or_else(|panic| Err(panic.to_string()));
        let request = match secret.map_err(|error| Failure::new(Outcome::Failed, &error))? {
            Secret::None => request,
            Secret::Keys(keys) => keys.sign(request, &message.id, self.host.clock.wall(), &body),
            Secret::Token(token) if self.kind == PurgeKind::Fastly => request.header("fastly-key", token),
            Secret::Token(token) => request.header(AUTHORIZATION, format!("Bearer {token}")),
        };
        self.endpoint.send(request.body(body).map_err(|error| Failure::permanent(&error.to_string()))?).await
    }
}
