//! Runs a route's `basic_auth` and `forward_auth`. Only a verified password or a 2xx admits a request.

use std::rc::Rc;

use http::StatusCode;
use seawall_net::host::Host;
use seawall_net::problem::Problem;
use seawall_proxy::handler::Client;
use seawall_proxy::{Fields, Reply, Request};

use super::View;
use super::forward_auth::AuthService;
use super::forwarded::Origin;
use super::outcome::Refusal;
use super::routed::Routed;
use super::variables::Variables;
use crate::auth::Credentials;
use crate::config::{BasicAuth, Satisfy};
use crate::metrics::RequestOutcome;

/// What authentication has established.
#[derive(Clone, Default)]
pub(super) struct Identity {
    pub(super) user: String,
    /// For the backend.
    pub(super) headers: Fields,
    /// `Set-Cookie` values for the client.
    pub(super) cookies: Vec<Vec<u8>>,
}

impl Identity {
    pub(super) fn set_cookies(&self, response: &mut Fields) {
        self.cookies.iter().for_each(|cookie| response.push("set-cookie", cookie));
    }
}

/// A copy of what authentication needs, since it outlives the call from the engine.
pub(super) struct Authentication {
    view: Rc<View>,
    route_index: usize,
    request: Request,
    client: Client,
    origin: Origin,
    seed: u64,
}

impl Authentication {
    pub(super) fn new(routed: &Routed<'_>, request: &Request) -> Authentication {
        Authentication {
            view: routed.view.clone(),
            route_index: routed.route_index,
            request: request.clone(),
            client: routed.client.clone(),
            origin: routed.origin,
            seed: routed.seed,
        }
    }

    pub(super) async fn run(&self) -> Result<Identity, Refusal> {
        let host = self.view.balancer.host.as_ref().ok_or_else(unavailable)?;
        let route = &self.view.table.routes[self.route_index].config;
        let Some(basic) = &route.basic_auth else { return self.call_service(host, "").await };

        let user = self.check_password(host, basic).await;
        let has_service = route.forward_auth.is_some();
        let either_suffices = route.satisfy == Some(Satisfy::Any);
        match user {
            Ok(user) if has_service && !either_suffices => self.call_service(host, &user).await,
            Ok(user) => Ok(Identity { user, ..Identity::default() }),
            // The client is offered a way to log in: the service's redirect, or else the password prompt.
            Err(challenge) if has_service && either_suffices => match self.call_service(host, "").await {
                Err(refusal) if !refusal.reply.status.is_redirection() => Err(challenge),
                verdict => verdict,
            },
            Err(refusal) => Err(refusal),
        }
    }

    /// Returns the user's name.
    async fn check_password(&self, host: &Host, basic: &BasicAuth) -> Result<String, Refusal> {
        let passwords = self.view.table.passwords.get(&basic.user_file).ok_or_else(unavailable)?;
        let credentials = Credentials::of(&self.request.fields).ok_or_else(|| challenge(basic))?;

        let user = credentials.user.clone();
        match self.view.balancer.verifier.verify(passwords, credentials, &host.tasks).await {
            Ok(true) => Ok(user),
            Ok(false) => Err(challenge(basic)),
            Err(_) => Err(unavailable()),
        }
    }

    async fn call_service(&self, host: &Host, user: &str) -> Result<Identity, Refusal> {
        let View { table, balancer, .. } = &*self.view;
        let route = &table.routes[self.route_index];
        let (config, pool) =
            route.config.forward_auth.as_ref().zip(route.auth_pool).ok_or_else(unavailable)?;

        let service =
            AuthService { config, pool: &table.pools[pool], metrics: &balancer.metrics, clock: &*host.clock };
        let variables = Variables::new(&route.config, &self.request, &self.client, &self.origin, user);
        service.authorize(&variables, self.seed).await
    }
}

pub(super) fn unavailable() -> Refusal {
    Refusal::new(RequestOutcome::AuthUnavailable)
}

fn challenge(basic: &BasicAuth) -> Refusal {
    let message = "send a valid user name and password";
    let mut reply = Reply::from(Problem::new(StatusCode::UNAUTHORIZED, "unauthorized", message));
    let realm = basic.realm.replace('\\', "\\\\").replace('"', "\\\"");
    reply.fields.push("www-authenticate", format!("Basic realm=\"{realm}\""));
    Refusal::with(RequestOutcome::Denied, reply)
}
