//! Calls between members over HTTP, authorised by the key in the callee's lease.

use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use axum::middleware::{Next, from_fn};
use axum::response::IntoResponse;
use bytes::Bytes;
use http::header::{ALLOW, AUTHORIZATION, CONTENT_TYPE, HOST};
use http::{HeaderMap, Method, Response, StatusCode};
use seawall_net::problem::Problem;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use subtle::ConstantTimeEq;
use tokio::time::sleep;

use super::{Member, Ownership};

/// How long a former member may stay silent. One that handed over is still finishing its responses.
pub(super) const FORMER_OWNER_WAIT: Duration = Duration::from_secs(1);
/// A call that takes this long makes this process probe the callee.
const SUSPECT_AFTER: Duration = Duration::from_secs(1);
/// The longest supported round trip between regions.
const REGION_ROUND_TRIP_MAX: Duration = Duration::from_millis(250);

/// Why a call to a member has no result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The request was not sent, or was refused before it had an effect. [Wait](Ownership::before_retry), look
    /// for the owner again and retry.
    #[error("the request was not processed")]
    NotProcessed,
    /// The callee may have processed it.
    #[error("the owner did not respond")]
    OutcomeUnknown,
}

impl Ownership {
    /// Like [`Ownership::call`], for a route whose request and response are JSON.
    ///
    /// # Errors
    /// See [`CallError`]. After a response that cannot be parsed, the outcome is unknown.
    pub async fn call_json<T: DeserializeOwned>(
        &self,
        member: &Member,
        path: &str,
        request: &impl Serialize,
        timeout: Duration,
        bytes_max: usize,
    ) -> Result<T, CallError> {
        let body = serde_json::to_vec(request).map_err(|_| CallError::NotProcessed)?;
        let response = self.call(member, path, body.into(), timeout, bytes_max).await?;
        serde_json::from_slice(&response).map_err(|_| CallError::OutcomeUnknown)
    }

    /// Posts `body` to a [protected](Ownership::protect) route of `member`, and returns the body of a 200 response.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn call(
        &self,
        member: &Member,
        path: &str,
        body: Bytes,
        timeout: Duration,
        bytes_max: usize,
    ) -> Result<Bytes, CallError> {
        let addr = member.addr(0).ok_or(CallError::NotProcessed)?;
        let request = http::Request::post(path)
            .header(HOST, addr.to_string())
            .header(AUTHORIZATION, format!("Bearer {}", member.key))
            .header(CONTENT_TYPE, "application/json")
            .body(body)
            .map_err(|_| CallError::NotProcessed)?;
        match self.while_reachable(member, self.0.client.call(addr, request, timeout, bytes_max)).await {
            Some(Ok(response)) if response.status() == StatusCode::OK => Ok(response.into_body()),
            Some(Ok(response)) if !is_outcome_unknown(&response) => Err(CallError::NotProcessed),
            Some(Err(error)) => {
                self.suspect(member);
                Err(if error.reached { CallError::OutcomeUnknown } else { CallError::NotProcessed })
            }
            Some(Ok(_)) | None => Err(CallError::OutcomeUnknown),
        }
    }

    /// Runs a call to `member` by any protocol. Returns `None` if the member has lost all its ranges and the call still
    /// has no response a second later.
    pub async fn while_reachable<T>(&self, member: &Member, call: impl Future<Output = T>) -> Option<T> {
        let abandoned = async {
            sleep(SUSPECT_AFTER).await;
            self.suspect(member);
            let owns_nothing = |view: &super::View| {
                view.ranges
                    .iter()
                    .filter_map(|state| state.owner.as_ref())
                    .all(|owner| owner.holder != member.holder)
            };
            drop(self.subscribe().wait_for(owns_nothing).await);
            sleep(FORMER_OWNER_WAIT).await;
        };
        tokio::select! {
            biased;
            result = call => Some(result),
            () = abandoned => None,
        }
    }

    /// What a short time limit must add for each round trip to `member`: nothing, unless it is in another region.
    #[must_use]
    pub fn round_trip_allowance(&self, member: &Member) -> Duration {
        let is_distant = self.0.region.get().is_some_and(|own| *own != member.region);
        if is_distant { REGION_ROUND_TRIP_MAX } else { Duration::ZERO }
    }

    /// Reports that a call to `member` got no response. If probes confirm it, one of the two gives up its ranges.
    pub fn suspect(&self, member: &Member) {
        self.0.links.suspect(member, self.0.lease.clock.now());
    }

    /// Whether `presented` is this process's key, which only processes with access to the store know.
    #[must_use]
    pub fn is_key(&self, presented: &[u8]) -> bool {
        presented.ct_eq(self.0.key.as_bytes()).into()
    }

    /// Whether the request carries this process's key as its bearer token.
    #[must_use]
    pub fn is_from_member(&self, headers: &HeaderMap) -> bool {
        seawall_net::auth::bearer(headers).is_some_and(|presented| self.is_key(presented.as_bytes()))
    }

    /// Refuses requests to the routes of `router` that are not a POST from a member. Also see [`crate::peers::restrict`].
    pub fn protect(&self, router: Router) -> Router {
        let ownership = self.clone();
        router.route_layer(from_fn(move |request: Request, next: Next| {
            let is_allowed = ownership.is_from_member(request.headers());
            async move {
                if request.method() != Method::POST {
                    let refusal = Problem::method_not_allowed("this path accepts only POST");
                    return ([(ALLOW, "POST")], refusal).into_response();
                }
                if is_allowed {
                    return next.run(request).await;
                }
                let message = "this path accepts only calls from processes that share the store";
                Problem::new(StatusCode::UNAUTHORIZED, "peers_only", message).into_response()
            }
        }))
    }
}

/// After a panic or a missed deadline the handler has run. A 503 is a refusal, usually by admission control, unless its
/// code is that of [`Problem::outcome_unknown`].
fn is_outcome_unknown(response: &Response<Bytes>) -> bool {
    if response.status() != StatusCode::SERVICE_UNAVAILABLE {
        return response.status().is_server_error();
    }

    let body: Value = serde_json::from_slice(response.body()).unwrap_or_default();
    body["error"]["code"].as_str().is_some_and(|code| Problem::OUTCOME_UNKNOWN_CODES.contains(&code))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_calls_to_another_region_get_more_time() {
        for (own, other, millis) in
            [(None, None, 0), (Some("east"), Some("east"), 0), (Some("east"), Some("west"), 250)]
        {
            let ownership = Ownership::new(&seawall_testkit::host("test")).unwrap();
            ownership.0.region.set(own.map(str::to_owned)).unwrap();
            let member = Member { region: other.map(str::to_owned), ..Member::default() };
            assert_eq!(ownership.round_trip_allowance(&member), Duration::from_millis(millis));
        }
    }
}
