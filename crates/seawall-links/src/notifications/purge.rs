//! Purges a code's short URLs from a CDN or caching proxy. The message's body is the code.
//!
//! A purge names only the exact URLs, so [`crate::redirect`] makes their variants uncacheable.

use seawall_media::cdn::Destination;
use seawall_store::outbox::{Failure, Message};
use serde_json::json;

use super::PurgeConfig;
use crate::config::Config;
use crate::domains::Domains;
use crate::link::LinkId;
use crate::name::Name;

pub(super) struct Cache {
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
        Cache { served, domains }
    }

    pub(super) fn urls_per_code(&self) -> usize {
        self.served.len()
    }

    /// `messages` are at most [`Destination::batch_max`].
    pub(super) async fn purge(&self, cache: &Destination, messages: &[Message]) -> Result<(), Failure> {
        let parse = |message: &Message| str::from_utf8(&message.body).ok().and_then(Name::parse);
        let codes: Vec<Name> = messages.iter().filter_map(parse).collect();
        let first = codes.first().ok_or_else(|| Failure::permanent("the message is not a code"))?;

        let mut urls = Vec::new();
        for code in &codes {
            let ids = self.served.iter().map(|domain| LinkId { code: code.clone(), domain: domain.clone() });
            urls.extend(ids.map(|id| self.domains.short_url(&id)));
        }
        cache.purge(&messages[0], &urls, json!({ "code": first.as_str() })).await
    }
}
