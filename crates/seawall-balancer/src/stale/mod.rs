//! `stale_if_error`: keeps copies of public responses, and serves one when no backend can answer.
//!
//! This is not a cache that saves work: while a backend answers, every request goes to it. A copy therefore needs
//! no revalidation, and each response replaces the last.

mod rules;
mod store;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use http::{Method, StatusCode};
use seawall_policy::Mono;
use seawall_proxy::handler::Client;
use seawall_proxy::{Fields, Reply, Request, Response};

use self::rules::Lifetime;
use self::store::{Entry, PartialBody, Store};
use crate::pool::Pool;
use crate::table::RouteEntry;

/// Shared by all workers and configurations. Empty until a pool uses it.
#[derive(Default)]
pub(crate) struct StaleCache(OnceLock<Arc<Store>>);

/// One request's use of the cache.
pub(crate) struct StaleRequest {
    store: Arc<Store>,
    /// The host and the target, as the client sent them.
    url: String,
    method: Method,
    scope: String,
    /// The request's fields as the backend receives them, which are those that its `Vary` refers to.
    fields: Fields,
    stale_if_error: Duration,
    /// The response that is being copied.
    arriving: Option<(Entry, PartialBody)>,
    /// The copy that will be served.
    found: Option<Arc<Entry>>,
}

impl StaleCache {
    /// `None` if the request can neither use nor change the cache. Call it before the request is rewritten.
    pub(crate) fn begin(
        &self,
        request: &Request,
        client: &Client,
        scheme: &str,
        route: &RouteEntry,
        pool: &Pool,
    ) -> Option<Box<StaleRequest>> {
        let stale_if_error = pool.settings.own.stale_if_error;
        let (store, scope) = if !request.method.is_safe() {
            // In any pool, since writes may be routed to another than reads.
            (self.0.get()?, String::new())
        } else if !stale_if_error.is_zero()
            && client.subject.is_none()
            && !route.config.authenticates()
            && rules::is_shareable(request)
        {
            let scope = format!("{scheme} {route} {}", route.config.conditions());
            (self.0.get_or_init(|| Arc::new(Store::new())), scope)
        } else {
            return None;
        };
        Some(Box::new(StaleRequest {
            store: store.clone(),
            url: request.authority.to_ascii_lowercase() + &request.target,
            method: request.method.clone(),
            scope,
            fields: Fields::default(),
            stale_if_error,
            arriving: None,
            found: None,
        }))
    }
}

impl StaleRequest {
    /// Whether the response body may be copied.
    pub(crate) fn may_store(&self) -> bool {
        self.method == Method::GET
    }

    /// Takes note of the rewritten request.
    pub(crate) fn on_forward(&mut self, request: &Request) {
        if self.method.is_safe() {
            self.fields = request.fields.clone();
        }
    }

    /// Starts a copy of a backend's response, or removes the copies that it supersedes. `rewrite` applies the
    /// route's header changes, which can forbid storing but not allow it.
    pub(crate) fn on_relay(&mut self, response: &Response, rewrite: impl FnOnce(&mut Fields), now: Mono) {
        let status = response.status.as_u16();
        if !self.method.is_safe() && status < 400 {
            self.store.remove(&self.url);
        }
        // These statuses say nothing about the resource.
        if self.method != Method::GET || matches!(status, 304 | 400 | 408 | 429 | 431 | 500..) {
            return;
        }
        let lifetime = Lifetime::of(&response.fields).filter(|_| {
            let mut rewritten = response.fields.clone();
            rewrite(&mut rewritten);
            status == 200 && Lifetime::of(&rewritten).is_some()
        });
        let Some(lifetime) = lifetime else { return self.replace(None) };
        let mut selecting = Fields::default();
        for (name, value) in self.fields.iter() {
            if response.fields.list("vary").any(|varied| varied.eq_ignore_ascii_case(name)) {
                selecting.push(name, value);
            }
        }
        let (scope, fields, body) = (self.scope.clone(), response.fields.clone(), bytes::Bytes::new());
        let entry = Entry { scope, selecting, fields, body, lifetime, received_at: now };
        self.arriving = Some((entry, PartialBody::new(self.store.clone())));
    }

    pub(crate) fn on_data(&mut self, data: &[u8]) {
        if self.arriving.take_if(|(_, body)| !body.push(data)).is_some() {
            self.replace(None);
        }
    }

    /// The whole response has been relayed.
    pub(crate) fn on_complete(&mut self) {
        if let Some((entry, body)) = self.arriving.take() {
            self.replace(Some(Entry { body: body.to_bytes(), ..entry }));
        }
    }

    fn replace(&self, entry: Option<Entry>) {
        self.store.replace(&self.url, &self.scope, &self.fields, entry);
    }

    /// Looks for a usable copy. One that is found is kept for [`StaleRequest::reply`], even if it is evicted.
    pub(crate) fn find(&mut self, now: Mono) -> bool {
        if self.found.is_none() && self.method.is_safe() {
            let entry = self.store.get(&self.url, &self.scope, &self.fields);
            self.found = entry.filter(|entry| entry.lifetime.allows(age(entry, now), self.stale_if_error));
        }
        self.is_found()
    }

    pub(crate) fn is_found(&self) -> bool {
        self.found.is_some()
    }

    /// A copy to send instead of an error.
    pub(crate) fn reply(&mut self, now: Mono) -> Option<Reply> {
        self.find(now);
        let entry = self.found.as_ref()?;
        let (mut fields, age) = (entry.fields.clone(), age(entry, now));
        fields.set("age", age.as_secs().to_string());
        let ttl = entry.lifetime.ttl(age);
        fields.push("cache-status", format!("seawall; hit; ttl={ttl}; detail=stale-if-error"));
        Some(Reply { status: StatusCode::OK, fields, body: entry.body.clone() })
    }
}

fn age(entry: &Entry, now: Mono) -> Duration {
    entry.lifetime.initial_age + now.since(entry.received_at)
}
