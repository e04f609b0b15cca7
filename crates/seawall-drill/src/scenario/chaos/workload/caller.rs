//! An HTTP client that turns each operation into a [`Request`] of the history.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Response, header};
use http_body_util::Full;
use seawall_policy::Clock;
use seawall_rig::hosts::Host;
use seawall_rig::{Client, Endpoint};
use serde_json::Value as Json;
use tokio::time::{sleep, timeout};

use super::history::{Operation, Outcome, Request, State, System};
use crate::load::Failure;
use crate::scenario::DrillError;
use crate::scenario::chaos::record::RECOVERY_MAX;
use crate::scenario::chaos::site::Access;
use crate::scenario::hosts::api;

/// As long as a switchover may hold a request.
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(500);

pub(super) type HttpRequest = http::Request<Full<Bytes>>;

pub(super) struct Caller {
    pub(super) system: System,
    pub(super) client: Client,
    pub(super) timeout: Duration,
    via: Option<String>,
    access: Arc<Access>,
    clock: Arc<dyn Clock>,
    /// A response to the current operation was marked as stale.
    is_stale: bool,
}

impl Caller {
    pub(super) fn new(
        clock: &Arc<dyn Clock>,
        access: &Arc<Access>,
        system: System,
        via: Option<&Host>,
        endpoint: Endpoint,
    ) -> Caller {
        Caller {
            system,
            client: Client::for_endpoint(endpoint, TIMEOUT),
            timeout: TIMEOUT,
            via: via.map(|host| host.name().to_owned()),
            access: access.clone(),
            clock: clock.clone(),
            is_stale: false,
        }
    }

    /// An ordinary client that sends the administrator's token unless a request has another.
    pub(super) fn admin(clock: &Arc<dyn Clock>, access: &Arc<Access>, system: System) -> Caller {
        Caller::with_token(clock, access, system, &access.setup.admin_token)
    }

    pub(super) fn with_token(
        clock: &Arc<dyn Clock>,
        access: &Arc<Access>,
        system: System,
        token: &str,
    ) -> Caller {
        let endpoint = access.balanced(system.service()).with_token(token);
        Caller::new(clock, access, system, None, endpoint.with_attempt_timeout(TIMEOUT))
    }

    pub(super) fn begin(&mut self, operation: Operation) -> Request {
        self.is_stale = false;
        Request {
            system: self.system,
            operation,
            via: self.via.clone(),
            resolved: self.access.resolved().map(|host| host.name().to_owned()),
            start: self.clock.now(),
            ..Request::default()
        }
    }

    pub(super) fn finish(&self, mut request: Request, result: Result<Option<State>, Failure>) -> Request {
        request.end = self.clock.now();
        request.is_stale = self.is_stale;
        match result {
            Ok(state) => request.state = state,
            Err(failure) => {
                // An ordinary client's first attempt may have taken effect.
                let is_rejected =
                    self.via.is_some() && matches!(failure, Failure::Connect | Failure::Status(400..500));
                request.outcome = if is_rejected { Outcome::Rejected } else { Outcome::Unknown };
                request.error = Some(self.describe(&failure));
            }
        }
        request
    }

    pub(super) fn describe(&self, failure: &Failure) -> String {
        format!("{} [{}]", failure.kind(), self.client.describe_attempts())
    }

    pub(super) async fn send(&mut self, request: HttpRequest) -> Result<Response<Bytes>, Failure> {
        let response =
            self.client.send(request, self.timeout).await.map_err(|error| Failure::from(&error))?;
        self.is_stale |= response.headers().contains_key("seawall-stale");
        Ok(response)
    }

    /// The body of a successful response; `None` for 404.
    pub(super) async fn fetch(&mut self, request: HttpRequest) -> Result<Option<Bytes>, Failure> {
        let response = self.send(request).await?;
        match response.status().as_u16() {
            200..300 => Ok(Some(response.into_body())),
            404 => Ok(None),
            status => Err(Failure::Status(status)),
        }
    }

    /// Like [`Caller::fetch`], for a request that is not recorded.
    pub(super) async fn expect(&mut self, request: HttpRequest) -> Result<Option<Bytes>, DrillError> {
        let name = format!("{}: {} {}", self.system.name(), request.method(), request.uri());
        self.is_stale = false;
        let problem = match self.fetch(request).await {
            Ok(_) if self.is_stale => "the response is stale".to_owned(),
            Ok(body) => return Ok(body),
            Err(failure) => self.describe(&failure),
        };
        Err(DrillError::Unexpected(format!("{name}: {problem}")))
    }

    /// A call that is not recorded, and for which 404 is an error too.
    pub(super) async fn call(&mut self, method: Method, path: &str, body: Json) -> Result<Json, DrillError> {
        let body = self.expect(api::request(method, path, &body)).await?;
        body.as_deref().map(json).ok_or_else(|| DrillError::Unexpected(format!("{path} was not found")))
    }

    /// Adds a credential in the scheme of the caller's system.
    pub(super) fn authorised(&self, mut request: HttpRequest, secret: &str) -> HttpRequest {
        let scheme = if matches!(self.system, System::Chat | System::Files) { "Bot" } else { "Bearer" };
        if let Ok(value) = format!("{scheme} {secret}").parse() {
            request.headers_mut().insert(header::AUTHORIZATION, value);
        }
        request
    }
}

/// Null if `body` is not JSON.
pub(super) fn json(body: &[u8]) -> Json {
    serde_json::from_slice(body).unwrap_or_default()
}

/// A string or a number as text; empty for anything else.
pub(super) fn text(value: &Json) -> String {
    match value {
        Json::Number(number) => number.to_string(),
        _ => value.as_str().unwrap_or_default().to_owned(),
    }
}

/// Fails unless the request has a fresh result.
pub(super) fn succeeded(request: Request) -> Result<Request, DrillError> {
    match request.error.as_deref().or(request.is_stale.then_some("the response is stale")) {
        Some(error) => Err(DrillError::Unexpected(format!("{}: {request}: {error}", request.system.name()))),
        None => Ok(request),
    }
}

/// Repeats `attempt` for as long as a system may take to recover.
pub(super) async fn retry<T>(
    mut attempt: impl AsyncFnMut() -> Result<T, DrillError>,
) -> Result<T, DrillError> {
    let mut last_error = "no response".to_owned();
    let attempts = async {
        loop {
            match attempt().await {
                Ok(value) => return value,
                Err(error) => last_error = error.to_string(),
            }
            sleep(RETRY_DELAY).await;
        }
    };
    let result = timeout(RECOVERY_MAX, attempts).await;
    result.map_err(|_| DrillError::not_serving(format!("{last_error}; no success"), RECOVERY_MAX))
}
