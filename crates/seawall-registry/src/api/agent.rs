//! The reads under `/v1/agent` that describe one service: its definition and its health.

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderName, HeaderValue, StatusCode};
use seawall_net::admission::Admitted;
use seawall_net::exchange::InlineResponse;

use super::access::Limited;
use super::error::ApiError;
use super::response::{TEXT, json, with_content_type};
use super::{Api, encode};
use crate::caller::Caller;
use crate::machine::Topic;

const CONTENT_HASH: HeaderName = HeaderName::from_static("x-consul-contenthash");
const REASON: HeaderName = HeaderName::from_static("x-consul-reason");

impl Api {
    pub(super) async fn agent_service(
        &self,
        id: &str,
        caller: Caller,
        (known_hash, wait): (Option<&str>, Duration),
        pretty: bool,
        permit: Option<&Admitted>,
        filter: Option<Limited<'_>>,
    ) -> Result<InlineResponse, ApiError> {
        let registry = &self.registry;
        let deadline = registry.now() + registry.jittered(wait);
        let mut watched = None;
        let (hash, body) = loop {
            // Read the index before the service, so no change is missed. The index also grows when the
            // service's checks change, hence the loop.
            let index = watched.as_ref().map(|watched| registry.index_of(watched).0);
            let unknown = || ApiError::new(StatusCode::NOT_FOUND, format!("unknown service ID: {id}"));
            let service = registry.agent_service(id, caller).ok_or_else(unknown)?.service;
            filter.map_or(Ok(()), |filter| filter.read_instance(&service.name))?;
            let (hash, body) = encode::agent_service_hashed(&service, &registry.me, pretty);
            let remaining = deadline.since(registry.now());
            if known_hash != Some(hash.as_str()) || remaining.is_zero() || registry.is_stopping() {
                break (hash, body);
            }
            let topic = Topic::Service(service.name.clone());
            match index {
                Some(index) if watched.as_ref() == Some(&topic) => {
                    self.wait(&topic, index, remaining, true, permit).await?
                }
                _ => watched = Some(topic),
            }
        };
        let mut response = json(body);
        if let Ok(hash) = HeaderValue::from_str(&hash) {
            response.headers.insert(CONTENT_HASH, hash);
        }
        Ok(response)
    }

    pub(super) fn health_by_name(
        &self,
        name: &str,
        caller: Caller,
        as_text: bool,
        pretty: bool,
    ) -> InlineResponse {
        let me = &self.registry.me;
        let services = self.registry.agent_services(caller);
        let instances = services
            .iter()
            .filter(|s| s.name == name)
            .filter_map(|s| self.registry.agent_service(&s.id, caller));
        // The id may resolve to another node's service, which the caller may not be allowed to read.
        let instances = instances.filter(|instance| instance.service.name == name);
        let results: Vec<_> = instances.map(|instance| encode::agent_health(&instance, me)).collect();
        let not_found = (StatusCode::NOT_FOUND, format!("ServiceName {name} Not Found"));
        let worst = results.iter().max_by_key(|(status, ..)| severity(*status));
        let (status, status_text) =
            worst.map_or(not_found, |(status, status_text, _)| (*status, (*status_text).to_owned()));
        let bodies: Vec<_> = results.into_iter().map(|(.., body)| body).collect();
        health_response(status, status_text, as_text, encode::json(&bodies, pretty))
    }

    pub(super) fn health_by_id(
        &self,
        id: &str,
        caller: Caller,
        as_text: bool,
        pretty: bool,
        filter: Option<Limited<'_>>,
    ) -> Result<InlineResponse, ApiError> {
        let (status, status_text, body) = match self.registry.agent_service(id, caller) {
            Some(instance) => {
                filter.map_or(Ok(()), |filter| filter.read_instance(&instance.service.name))?;
                let (status, status_text, body) = encode::agent_health(&instance, &self.registry.me);
                (status, status_text.to_owned(), body)
            }
            None => {
                let empty =
                    serde_json::json!({"AggregatedStatus": "critical", "Service": null, "Checks": []});
                (StatusCode::NOT_FOUND, format!("ServiceId {id} not found"), empty)
            }
        };
        Ok(health_response(status, status_text, as_text, encode::json(&body, pretty)))
    }
}

/// Orders status codes by health: 200, then 429, then the rest.
fn severity(status: StatusCode) -> u8 {
    match status {
        StatusCode::OK => 0,
        StatusCode::TOO_MANY_REQUESTS => 1,
        _ => 2,
    }
}

fn health_response(status: StatusCode, status_text: String, as_text: bool, body: Bytes) -> InlineResponse {
    let reason = HeaderValue::from_bytes(status_text.as_bytes());
    let mut response = if as_text { with_content_type(TEXT, status_text.into()) } else { json(body) };
    response.status = status;
    if let Ok(reason) = reason {
        response.headers.insert(REASON, reason);
    }
    response
}
