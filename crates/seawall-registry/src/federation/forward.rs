//! Passes a client's request on to another datacenter.

use std::time::Duration;

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONNECTION, CONTENT_LENGTH, DATE, TRANSFER_ENCODING, VIA};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode};
use seawall_cluster::discovery::{DATACENTER_HEADER, REMOTE_HEADER, Registries};
use seawall_net::access::Grant;
use seawall_net::admission::Admitted;
use seawall_net::exchange::InlineResponse;

use super::Federation;
use super::link::{Health, Link};
use crate::api::error::ApiError;
use crate::api::query::{Query, decode};
use crate::api::response::error_response;
use crate::api::route::SNAPSHOT;
use crate::machine::Topic;
use crate::watch::Watcher;

/// Marks a request from another datacenter, which is never forwarded by its `?dc=` again.
pub(super) const FORWARDED: HeaderName = HeaderName::from_static("x-seawall-forwarded");
const CONSUL_TOKEN: HeaderName = HeaderName::from_static("x-consul-token");
const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
/// Longer than the 7 s that the other server waits for a leader.
pub(super) const TIMEOUT: Duration = Duration::from_secs(12);
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(600);
/// Consul's text.
const UNREACHABLE: &str = "Remote DC has no server currently reachable";

/// `Via` keeps the other server from granting what it grants to callers on its own machine, which this server may be.
pub(super) fn hop_headers() -> HeaderMap {
    [(FORWARDED, "true"), (VIA, "1.1 seawall")]
        .into_iter()
        .map(|(name, value)| (name, HeaderValue::from_static(value)))
        .collect()
}

/// The servers of `link`, as the caller of the request `head`. A `?token=` travels in the query.
pub(super) fn as_caller(link: &Link, head: &Parts, grant: &Grant) -> Registries {
    let mut headers = hop_headers();
    // Only a caller on this machine gets this far with a write and no token.
    if grant.is_open() && !head.method.is_safe() {
        headers.remove(VIA);
        headers.insert(FORWARDED_FOR, HeaderValue::from_static("127.0.0.1"));
    }
    with_tokens(link, head, headers)
}

/// The servers of `link`, with `headers` and the tokens of the request `head`.
pub(super) fn with_tokens(link: &Link, head: &Parts, mut headers: HeaderMap) -> Registries {
    for name in [AUTHORIZATION, CONSUL_TOKEN] {
        // A password is meant for a proxy.
        let is_password = |value: &HeaderValue| value.as_bytes().to_ascii_lowercase().starts_with(b"basic ");
        let value = head.headers.get(&name).filter(|value| !is_password(value));
        headers.extend(value.map(|value| (name, value.clone())));
    }
    link.registries().with_headers(headers)
}

/// The query of `head`, with `first` in front and without the parameters `removed`.
pub(super) fn rewrite(head: &Parts, first: &str, removed: &[&str]) -> String {
    let is_kept = |part: &&str| {
        let name = part.split_once('=').map_or(*part, |(name, _)| name);
        !decode(name, true).is_ok_and(|name| removed.contains(&name.as_str()))
    };
    let kept = head.uri.query().unwrap_or_default().split('&').filter(is_kept);
    [first].into_iter().chain(kept).filter(|part| !part.is_empty()).collect::<Vec<_>>().join("&")
}

/// The timeout of a blocking query, to whose wait the other server adds up to 1/16.
pub(super) fn blocking_timeout(wait: Duration) -> Duration {
    wait + wait / 16 + TIMEOUT
}

impl Link {
    /// Sends a request that does not wait for a change.
    pub(super) async fn call(
        &self,
        registries: &Registries,
        method: Method,
        target: &str,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Response<Bytes>, ApiError> {
        let Ok(_permit) = self.in_flight.try_acquire() else {
            let message = format!("Too many requests to datacenter {} are in flight; try again", self.name);
            return Err(ApiError::new(StatusCode::TOO_MANY_REQUESTS, message));
        };
        self.send(registries, method, target, body, timeout).await
    }

    /// Fails at once while the datacenter is lost, and as soon as it is.
    pub(super) async fn send(
        &self,
        registries: &Registries,
        method: Method,
        target: &str,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Response<Bytes>, ApiError> {
        let (mut health, is_read) = (self.health.subscribe(), method.is_safe());
        if *health.borrow() == Health::Lost {
            return Err(ApiError::internal(UNREACHABLE));
        }
        tokio::select! {
            result = registries.forward(method, target, body, timeout) => match result {
                Ok(response) => return Ok(response),
                Err(reason) => tracing::debug!(datacenter = self.name, reason, "forwarded request failed"),
            },
            _ = health.wait_for(|health| *health == Health::Lost) => {}
        }
        Err(ApiError::internal(match is_read {
            true => UNREACHABLE.to_owned(),
            false => format!("{UNREACHABLE}; the write may or may not have been applied"),
        }))
    }

    /// The response for the client. An error is marked too, so that the client does not blame this server for it.
    pub(super) fn relay(&self, result: Result<Response<Bytes>, ApiError>) -> InlineResponse {
        let mut response = match result.map(Response::into_parts) {
            Ok((head, body)) => InlineResponse { status: head.status, headers: head.headers, body },
            Err(error) => error_response(&error),
        };
        for name in [CONNECTION, CONTENT_LENGTH, TRANSFER_ENCODING, DATE] {
            response.headers.remove(name);
        }
        response.headers.insert(REMOTE_HEADER, HeaderValue::from_static("true"));
        name_datacenter(&mut response, &self.name);
        response
    }
}

/// Keeps a name that is already there: the other datacenter may have fallen back to a third.
pub(super) fn name_datacenter(response: &mut InlineResponse, name: &str) {
    if let Ok(name) = HeaderValue::from_str(name) {
        response.headers.entry(DATACENTER_HEADER).or_insert(name);
    }
}

impl Federation {
    pub(super) async fn forward(
        &self,
        link: &Link,
        head: &Parts,
        query: &Query,
        body: Vec<u8>,
        grant: &Grant,
    ) -> Result<InlineResponse, ApiError> {
        let (registries, path) = (as_caller(link, head, grant), head.uri.path());
        let target =
            |removed: &[&str]| format!("{path}?{}", rewrite(head, &format!("dc={}", link.name), removed));
        let mut removed = &["dc"][..];
        if head.method == Method::GET
            && path != SNAPSHOT
            && let Some((_, wait)) = query.blocking()?
        {
            let (_watcher, target) = (self.start_waiting(head, "")?, target(removed));
            tokio::select! {
                result = link.send(&registries, Method::GET, &target, Bytes::new(), blocking_timeout(wait)) => {
                    return Ok(link.relay(result));
                }
                // Like a local blocking query, it gets the current result.
                _ = self.host.tasks.stopping() => removed = &["dc", "index"],
            }
        }
        let timeout = if path == SNAPSHOT { SNAPSHOT_TIMEOUT } else { TIMEOUT };
        Ok(link
            .relay(link.call(&registries, head.method.clone(), &target(removed), body.into(), timeout).await))
    }

    /// Counts the request `head` as a blocking query instead of a request in flight. The watcher wakes when the local
    /// instances of `service` change.
    pub(super) fn start_waiting(&self, head: &Parts, service: &str) -> Result<Watcher, ApiError> {
        let watcher =
            self.registry.catalog.hub.subscribe(&Topic::Service(service.to_owned())).map_err(|_| {
                self.registry.metrics.watchers_rejected.inc();
                let message =
                    "Too many clients are waiting for changes; try again, or use another registry node";
                ApiError::new(StatusCode::SERVICE_UNAVAILABLE, message)
            })?;
        head.extensions.get::<Admitted>().inspect(|permit| permit.release());
        Ok(watcher)
    }
}
