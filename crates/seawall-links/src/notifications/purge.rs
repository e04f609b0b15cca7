//! Purges a code's short URLs from a CDN or caching proxy. The message's body is the code.
//!
//! Purging by tag would also reach a URL's variants, but nginx has no tags, and Cloudflare's free plan allows 5 such
//! requests a minute against 800 URLs a second. Instead, [`crate::redirect`] makes the variants uncacheable.

use bytes::Bytes;
use http::header::{CONTENT_LENGTH, HOST};
use http::{Request, StatusCode};
use seawall_policy::Outcome;
use seawall_store::outbox::Failure;
use serde_json::{Value, json};
use url::{Position, Url};

use super::destinations::Call;
use super::{PurgeConfig, PurgeKind, events};
use crate::config::Config;
use crate::domains::Domains;
use crate::link::LinkId;
use crate::name::Name;

/// Cloudflare's limit per request.
const CLOUDFLARE_URLS_MAX: usize = 100;

pub(super) struct Cache {
    pub(super) kind: PurgeKind,
    /// The domains that it serves, as in a [`LinkId`].
    served: Vec<Option<String>>,
    domains: Domains,
}

impl Cache {
    pub(super) fn new(purge: &PurgeConfig, config: &Config) -> Cache {
        let domains = Domains::new(config);
        let named: Vec<&str> = match purge.domains.is_empty() {
            true => domains.all().collect(),
            false => purge.domains.iter().map(String::as_str).collect(),
        };
        let served = named.into_iter().filter_map(|domain| domains.configured(domain).ok()).collect();
        Cache { kind: purge.kind, served, domains }
    }

    pub(super) async fn purge(&self, call: &Call<'_>) -> Result<(), Failure> {
        let code = str::from_utf8(&call.message.body).ok().and_then(Name::parse);
        let code = code.ok_or_else(|| Failure::permanent("the message is not a code"))?;
        let ids = self.served.iter().map(|domain| LinkId { code: code.clone(), domain: domain.clone() });
        let urls: Vec<String> = ids.map(|id| self.domains.short_url(&id)).collect();
        let per_request = match self.kind {
            PurgeKind::Http | PurgeKind::Fastly => 1,
            PurgeKind::Cloudflare => CLOUDFLARE_URLS_MAX,
            PurgeKind::Webhook => {
                let data = json!({ "code": code.as_str(), "urls": urls });
                return call
                    .post(events::payload(&"cache.purge", call.message.created_at, &data))
                    .await
                    .map(drop);
            }
        };
        // A domain that the cache refuses must not keep the others from being purged.
        let mut result = Ok(());
        for urls in urls.chunks(per_request) {
            result = result.and(match self.kind {
                PurgeKind::Cloudflare => purge_cloudflare(call, urls).await,
                kind => purge_url(call, kind, &urls[0]).await,
            });
        }
        result
    }
}

async fn purge_url(call: &Call<'_>, kind: PurgeKind, url: &str) -> Result<(), Failure> {
    let url = Url::parse(url).map_err(|error| Failure::permanent(&error.to_string()))?;
    let request = match kind {
        PurgeKind::Fastly => {
            Request::post(format!("/purge/{}", &url[Position::BeforeHost..])).header(CONTENT_LENGTH, 0)
        }
        _ => Request::builder().method("PURGE").uri(url.path()).header(HOST, url.authority()),
    };
    let response = call.send(request, Bytes::new()).await?;
    match response.status() {
        // Versions of nginx's purge module say so if the URL was not cached.
        StatusCode::NOT_FOUND | StatusCode::PRECONDITION_FAILED if kind == PurgeKind::Http => Ok(()),
        _ => Failure::check_status(&response, call.now()),
    }
}

async fn purge_cloudflare(call: &Call<'_>, urls: &[String]) -> Result<(), Failure> {
    let body = call.post(json!({ "files": urls }).to_string().into()).await?;
    let result: Value = serde_json::from_slice(&body).unwrap_or_default();
    if result["success"] == true {
        return Ok(());
    }
    let message = result["errors"][0]["message"].as_str().unwrap_or("the response reports no success");
    Err(Failure::new(Outcome::Failed, message))
}
