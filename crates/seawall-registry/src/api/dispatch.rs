//! Takes a request through access control and parsing to its handler.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, HttpBody};
use axum::response::IntoResponse;
use axum::routing::get;
use http::header::ALLOW;
use http::{HeaderMap, Method, Response, StatusCode};
use seawall_net::access::{Denial, Grant, Level, Requirement};
use seawall_net::admission::Admitted;
use seawall_net::body::{BodyError, read_limited};
use seawall_net::exchange::{Exchange, Finish, Head, InlineResponse, Next, Step, Upstream};
use seawall_policy::Mono;

use super::access::{Access, denial};
use super::call::{Call, Read};
use super::error::{ApiError, refuse_unsupported};
use super::limits::too_large;
use super::parse::{Request, parse};
use super::response::error_response;
use super::{Api, Delegate, LOCAL_TOKENS, access, acl, front, response, route, snapshot};

/// Timeout for receiving a request body.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for receiving a backup: enough for the largest at 2 MB/s.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(600);

impl Exchange for Api {
    type Held = Infallible;

    fn system(&self) -> &'static str {
        denial::SYSTEM
    }

    fn requirement(&self, method: &Method, path: &str) -> Requirement {
        match path {
            "/" => Requirement::Public,
            LOCAL_TOKENS => Requirement::Operator(Level::Admin),
            _ => Requirement::Part(route::level(method.as_str(), route::without_extra_slashes(path))),
        }
    }

    fn admits_anonymous(&self, method: &Method, path: &str) -> bool {
        access::admits_anonymous(method, path)
    }

    fn route_template(&self, path: &str) -> Option<String> {
        route::template(path)
    }

    fn denied(&self, path: &str, _: &HeaderMap, denial: Denial) -> Response<Body> {
        match access::consul_error(&denial).filter(|_| route::without_extra_slashes(path).starts_with("/v1/"))
        {
            Some(error) => error_response(&error).into(),
            None => crate::eureka::with_challenge(path, denial.problem.into_response()),
        }
    }

    fn is_mostly_inline(&self) -> bool {
        true
    }

    fn on_head(&self, head: &Head<'_>, _: Mono, out: &mut InlineResponse) -> Next<Infallible> {
        self.read_inline(head, None, out)
    }

    fn on_partial_head(&self, head: &Head<'_>, grant: &Grant, out: &mut InlineResponse) -> Next<Infallible> {
        self.read_inline(head, Some(&Access::new(grant, &self.registry)), out)
    }

    fn on_upstream(&self, held: &mut Infallible, _: Upstream<'_>, _: Mono) -> Step {
        match *held {}
    }

    fn on_end(&self, held: Infallible, _: Finish, _: Mono) {
        match held {}
    }
}

pub(super) async fn handle(api: &Api, grant: &Grant, request: axum::extract::Request) -> InlineResponse {
    let access = Access::new(grant, &api.registry);
    let is_get = request.method() == Method::GET;
    let permit = request.extensions().get::<Admitted>().cloned();
    // Boxed, and finished before a blocking query waits. Its large future, and the connection's read buffer that the
    // request refers to, would nearly double the memory of a watcher.
    let result = match Box::pin(dispatch(api, &access, request)).await {
        // A blocking query can outlast its token. A write that has happened is reported as it is.
        Ok(Dispatched::Done(response)) if is_get => access.refresh().map(|()| response),
        Ok(Dispatched::Done(response)) => Ok(response),
        Ok(Dispatched::Read { read, pretty }) => {
            api.blocking_read(read, pretty, &access, permit.as_ref()).await
        }
        Err(error) => Err(error),
    };
    result.unwrap_or_else(|error| error_response(&error))
}

enum Dispatched {
    Done(InlineResponse),
    /// An authorised read that has not been executed.
    Read {
        read: Read,
        pretty: bool,
    },
}

async fn dispatch(
    api: &Api,
    access: &Access<'_>,
    request: axum::extract::Request,
) -> Result<Dispatched, ApiError> {
    let (parts, body) = request.into_parts();
    let method = parts.method.as_str();
    let (path, query) = (parts.uri.path(), parts.uri.query().unwrap_or_default());
    if parts.method == Method::OPTIONS {
        // No endpoint accepts OPTIONS, so routing always fails, and a 405 lists the allowed methods.
        let mut response =
            route::route(method, path).err().map(|error| error_response(&error)).unwrap_or_default();
        if let Some(allow) = response.headers.remove(ALLOW) {
            response = InlineResponse::default();
            response.headers.insert(ALLOW, allow);
        }
        return Ok(Dispatched::Done(response));
    }
    access.check_admin(method, path)?;
    access.check_snapshot(&parts).await?;
    let (_permit, timeout) = match path == route::SNAPSHOT {
        true => {
            let message =
                "Another snapshot or restore is in progress on this node; try again when it is done";
            let busy = |_| ApiError::new(StatusCode::TOO_MANY_REQUESTS, message);
            (Some(api.backups.try_acquire_owned().map_err(busy)?), BACKUP_TIMEOUT)
        }
        false => (None, BODY_TIMEOUT),
    };
    let body = read_body(body, &parts.headers, api.options.body_max(path), timeout).await;
    let is_eureka = crate::eureka::is_path(path);
    // A routing error takes precedence over a body error.
    let body =
        body.map_err(|error| route::route(method, path).err().filter(|_| !is_eureka).unwrap_or(error))?;
    if is_eureka && let Some(eureka) = &api.eureka {
        return Box::pin(eureka.handle(&parts, &body, access.grant)).await.map(Dispatched::Done);
    }
    if route::without_extra_slashes(path) != path {
        return Ok(Dispatched::Done(response::redirect(&parts)));
    }
    refuse_unsupported(method, path, || api.registry.is_server && access.grant.tokens().is_empty())?;

    let mut response = match api.delegate(&parts.method, path, query) {
        Some(delegate) => delegate.handle(&parts, body, access.grant).await?,
        None if path.starts_with(acl::PATH) => {
            Box::pin(api.acl(&parts, &body, access.grant.tokens())).await?
        }
        None => match api.parse(&parts, body)? {
            Request { call: Call::Read(read), pretty, .. } => {
                access.check_read(&read.query)?;
                return Ok(Dispatched::Read { read, pretty });
            }
            request => api.execute(request, access, parts.extensions.get::<Admitted>()).await?,
        },
    };
    if let Some(delegate) = api.delegate.as_ref().filter(|_| path.starts_with("/v1/agent/")) {
        delegate.finish(&parts, &mut response).await;
    } else if path == route::SNAPSHOT {
        snapshot::finish(&parts, &mut response, &api.registry.tasks).await?;
    }
    Ok(Dispatched::Done(response))
}

impl Api {
    /// The router for requests that [`Exchange::on_head`] does not handle.
    pub fn router(self: Arc<Api>) -> Router {
        // A single fallback: Consul's prefix routes (everything after `/v1/kv/` is the key) are not path
        // patterns.
        Router::new().route("/", get(front::root)).fallback(front::handle).with_state(self)
    }

    /// Serves a read that needs no waiting. Without `access`, the caller may read everything.
    fn read_inline(
        &self,
        head: &Head<'_>,
        access: Option<&Access<'_>>,
        out: &mut InlineResponse,
    ) -> Next<Infallible> {
        let query = head.query.unwrap_or_default();
        // A cheap check before parsing, so requests bound for the router are not parsed twice.
        let may_wait =
            query.contains("index=") || !(query.contains("stale") || self.registry.is_sole_voter());
        if head.method != Method::GET || may_wait || self.delegate(head.method, head.path, query).is_some() {
            return Next::General;
        }

        let parsed = parse("GET", head.path, query, Vec::new(), &self.options);
        let Ok(Request { call: Call::Read(read), pretty, .. }) = parsed else { return Next::General };
        let is_ready =
            (read.consistency == "stale" && self.registry.can_serve_stale()) || self.registry.is_sole_voter();
        if read.watch.is_some()
            || !is_ready
            || access.is_some_and(|access| access.check_read(&read.query).is_err())
        {
            return Next::General;
        }

        let mut response =
            self.read(&read.query, read.consistency, read.raw, pretty, access.and_then(Access::filter));
        if !front::finish_inline(self, head, &mut response) {
            return Next::General;
        }
        *out = response;
        Next::Replied
    }

    fn delegate(&self, method: &Method, path: &str, query: &str) -> Option<&dyn Delegate> {
        self.delegate.as_deref().filter(|delegate| delegate.takes(method, path, query))
    }
}

/// Reads the whole body, up to `max` bytes and within `timeout`.
async fn read_body(
    body: Body,
    headers: &HeaderMap,
    max: usize,
    timeout: Duration,
) -> Result<Vec<u8>, ApiError> {
    if body.is_end_stream() {
        return Ok(Vec::new());
    }
    match tokio::time::timeout(timeout, read_limited(headers, body, max)).await {
        Ok(Ok(bytes)) => Ok(bytes.into()),
        Ok(Err(BodyError::TooLarge)) => Err(too_large(max)),
        Ok(Err(BodyError::Broken)) => Err(ApiError::bad_request("The request body is incomplete")),
        Err(_) => Err(ApiError::new(StatusCode::REQUEST_TIMEOUT, "The request body did not arrive in time")),
    }
}
