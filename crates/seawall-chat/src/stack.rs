//! The request stack of the chat port, outermost layer first.
//!
//! 1. The server: limits on connections and request heads, the ops endpoints (`/-/ready` is never shed),
//!    authorization (`requirement`), and admission control, so that a shed request costs almost nothing.
//!    `priority` sets the shedding order.
//! 2. [`UpgradeHandler`]: hands WebSocket upgrades to the gateway.
//! 3. The router: the owner process's routes for other processes, and the REST API, which rate-limits each token.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use axum::{Router, middleware};
use http::{HeaderMap, Method, StatusCode};
use seawall_net::access::{Denial, Level, Requirement};
use seawall_net::exchange::{Exchange, Finish, Head, InlineResponse, Next, Step, Upstream};
use seawall_net::host::Host;
use seawall_net::problem::Problem;
use seawall_net::tasks::Tasks;
use seawall_net::ws;
use seawall_policy::Mono;
use seawall_policy::priority::Priority;

use crate::api::{self, admin};
use crate::config::Config;
use crate::gateway::{ConnectParams, Hub, session_admin};
use crate::owner::remote;
use crate::page;
use crate::search;
use crate::service::Service;

/// A request's shedding priority: messages and reconnects are highest, search is lowest.
pub(crate) fn priority(method: &Method, path: &str) -> Priority {
    match *method {
        _ if path.ends_with("/search") => Priority::P3,
        _ if seawall_accounts::is_page(path) => Priority::P1,
        _ if is_file(path) => Priority::P1,
        // The gateway and inter-process requests.
        _ if !path.starts_with("/api/") => Priority::P0,
        _ if path.ends_with("/typing") || path.ends_with("/ack") => Priority::P2,
        Method::GET | Method::HEAD => Priority::P1,
        _ => Priority::P0,
    }
}

fn is_file(path: &str) -> bool {
    ["/attachments/", "/avatars/", "/embed/avatars/"].iter().any(|prefix| path.starts_with(prefix))
}

/// What a route requires of its caller.
fn requirement(path: &str) -> Requirement {
    match path {
        _ if admin::is_path(path) || path == remote::OWNERSHIP_PATH => Requirement::Operator(Level::Admin),
        _ if path.starts_with("/api/") || is_gateway(path) => Requirement::UserToken,
        _ if path == "/app" || path.starts_with("/app/") => Requirement::Public,
        _ if seawall_accounts::is_page(path) => Requirement::Public,
        // The URL is the secret.
        _ if is_file(path) => Requirement::Public,
        _ if path.starts_with("/-/owner/") => Requirement::Internal,
        _ => Requirement::Unlisted,
    }
}

/// Tells the relay that a message was not created, so that it is sent again if the store is being reopened. Other
/// routes are left to the client, because they may fail in a read that follows their write.
pub(crate) async fn mark_refused_message(request: Request, next: middleware::Next) -> Response {
    let is_message = request.method() == Method::POST && request.uri().path().ends_with("/messages");
    let mut response = next.run(request).await;
    if is_message && response.status() == StatusCode::SERVICE_UNAVAILABLE {
        response.extensions_mut().insert(Problem::unavailable("the message was not created"));
    }
    response
}

/// Upgrades WebSocket requests and hands them to the gateway.
pub(crate) struct UpgradeHandler {
    hub: Arc<Hub>,
    tasks: Tasks,
    /// The address under which this process is registered.
    addr: SocketAddr,
}

impl UpgradeHandler {
    pub(crate) fn new(hub: Arc<Hub>, addr: SocketAddr, host: &Host) -> UpgradeHandler {
        UpgradeHandler { hub, tasks: host.tasks.clone(), addr }
    }
}

/// Whether `path` is a gateway path. Libraries append their own slash to the advertised URL, and `/g/…` is a
/// routing hint for balancers.
fn is_gateway(path: &str) -> bool {
    matches!(path, "/" | "//") || path.starts_with("/g/")
}

impl Exchange for UpgradeHandler {
    type Held = Infallible;

    fn priority(&self, head: &Head<'_>) -> Priority {
        priority(head.method, head.path)
    }

    fn system(&self) -> &'static str {
        crate::config::NAME
    }

    fn requirement(&self, _: &Method, path: &str) -> Requirement {
        requirement(path)
    }

    fn is_login(&self, path: &str) -> bool {
        matches!(path, "/login" | "/logout")
    }

    fn denied(&self, path: &str, _: &HeaderMap, denial: Denial) -> Response {
        if admin::is_path(path) { admin::denied(denial) } else { denial.problem.into_response() }
    }

    fn on_head(&self, head: &Head<'_>, _: Mono, out: &mut InlineResponse) -> Next<Infallible> {
        if !is_gateway(head.path) || !ws::is_upgrade(head) {
            return Next::General;
        }
        // A balancer that has not noticed the drain yet then tries another gateway.
        if self.tasks.is_stopping() {
            return Next::Refuse(Problem::unavailable("this gateway is shutting down; connect again"));
        }
        if let Err(problem) = ws::accept(head, out) {
            return Next::Refuse(problem);
        }
        let resume_url = self.hub.resume_url(head.headers, self.addr);
        let params = ConnectParams { resume_url, ..ConnectParams::parse(head.query) };
        let (hub, tasks) = (self.hub.clone(), self.tasks.clone());
        Next::Upgrade(Box::new(move |upgraded| {
            tasks.connection("chat-gateway", hub.serve(upgraded, params));
        }))
    }

    fn on_upstream(&self, held: &mut Infallible, _: Upstream<'_>, _: Mono) -> Step {
        match *held {}
    }

    fn on_end(&self, held: Infallible, _: Finish, _: Mono) {
        match held {}
    }
}

pub(crate) fn router(
    service: &Service,
    accounts: Arc<seawall_accounts::Accounts>,
    config: &Config,
    listen_addr: SocketAddr,
    host: &Host,
) -> Router {
    let (sessions, requests) = session_admin::SessionsHandle::new();
    host.tasks.critical("chat-operator", serve_admin_requests(service.hub.clone(), requests));
    let parts = api::ApiParts {
        storage: service.storage.clone(),
        owner: service.owner.clone(),
        replica: service.replica.clone(),
        search: service.search.clone(),
        degradation: service.degradation.clone(),
        sessions: Some(sessions),
        accounts: Some(accounts),
        hub: Some(service.hub.clone()),
        media: Some(service.media.clone()),
        push: Some(service.push.clone()),
        gateway_url: config.gateway_url_on(listen_addr, host.node()),
        identify_max: config.identify_max,
        body_max: config.body_max,
        rates: config.rates.clone(),
    };
    // No timeout layer: inter-process requests have their own timeouts, and the REST API enforces its
    // deadline with a response that client libraries understand.
    remote::routes(&service.owner)
        .merge(search::remote::routes(&service.search))
        .merge(service.push.routes())
        .merge(page::router())
        .merge(seawall_net::degradation::router(Box::new((*service.degradation).clone()), host))
        .fallback_service(api::router(parts, host))
}

/// Serves the operator's requests to list and kick sessions.
async fn serve_admin_requests(
    hub: Arc<Hub>,
    mut requests: tokio::sync::mpsc::Receiver<session_admin::SessionRequest>,
) {
    while let Some(request) = requests.recv().await {
        match request {
            // The caller may have disconnected.
            session_admin::SessionRequest::List(reply) => drop(reply.send(hub.sessions())),
            session_admin::SessionRequest::Kick { session, mode, reply } => {
                let kicked = hub.kick(&session, mode).await;
                reply.send(kicked).unwrap_or_default();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_have_highest_priority_and_search_lowest() {
        for (method, path, priority) in [
            (Method::GET, "/", Priority::P0),
            (Method::POST, "/-/owner/submit", Priority::P0),
            (Method::POST, "/api/v10/channels/1/messages", Priority::P0),
            (Method::GET, "/api/v10/channels/1/messages", Priority::P1),
            (Method::POST, "/api/v10/channels/1/typing", Priority::P2),
            (Method::GET, "/api/v10/guilds/1/messages/search", Priority::P3),
        ] {
            assert_eq!(super::priority(&method, path), priority, "{method} {path}");
        }
    }

    #[test]
    fn gateway_paths_match_what_libraries_request() {
        for path in ["/", "//", "/g/3", "/g/"] {
            assert!(is_gateway(path), "{path}");
        }
        for path in ["", "/g", "/api/v10/gateway", "/gateway", "///"] {
            assert!(!is_gateway(path), "{path}");
        }
    }
}
