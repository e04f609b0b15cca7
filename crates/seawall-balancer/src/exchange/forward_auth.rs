//! Forward authentication: a service sees each request's head, and admits it with a 2xx.

use std::time::Duration;

use http::StatusCode;
use percent_encoding::percent_encode;
use seawall_policy::{Clock, Outcome, Rng, retry};
use seawall_proxy::fields::is_look_alike;
use seawall_proxy::handler::{Failure, FailureKind, Target};
use seawall_proxy::{Fields, Reply, Request, fetch, path};
use tokio::time::{sleep, timeout};

use super::authentication::{Identity, unavailable};
use super::forwarded::FORWARDED_FOR;
use super::outcome::Refusal;
use super::report::report;
use super::retry::Attempts;
use super::variables::{PATH, Variables, keep_on_site, split_target};
use super::{context, flow, rewrite};
use crate::config::{ForwardAuth, Timeout};
use crate::metrics::{Metrics, RequestOutcome};
use crate::pool::Pool;

const TIMEOUT: Duration = Duration::from_secs(10);
/// Room for a login page.
const BODY_BYTES_MAX: usize = 256 << 10;
/// These describe the client's body or the resource that it wants, so the service would misapply them.
const NOT_SENT: [&str; 8] = [
    "content-type",
    "content-encoding",
    "range",
    "if-range",
    "if-match",
    "if-none-match",
    "if-modified-since",
    "if-unmodified-since",
];

pub(super) struct AuthService<'a> {
    pub(super) config: &'a ForwardAuth,
    pub(super) pool: &'a Pool,
    pub(super) metrics: &'a Metrics,
    pub(super) clock: &'a dyn Clock,
}

impl AuthService<'_> {
    pub(super) async fn authorize(&self, variables: &Variables<'_>, seed: u64) -> Result<Identity, Refusal> {
        let started = self.clock.now();
        let result = self.send(variables, seed).await;
        let now = self.clock.now();
        self.pool.traffic.record_latency(now.since(started));
        self.pool
            .traffic
            .record_status(result.as_ref().map_or(StatusCode::SERVICE_UNAVAILABLE, |reply| reply.status));

        let error = match result {
            Ok(reply) if reply.status.is_success() => return Ok(self.identity(&reply.fields, variables.user)),
            Ok(reply) if reply.status.is_redirection() || reply.status.is_client_error() => {
                return Err(Refusal::with(RequestOutcome::Denied, self.denial(reply, variables)));
            }
            Ok(reply) => format!("status {}", reply.status),
            Err(failure) => failure.detail,
        };
        if self.pool.may_warn(now) {
            tracing::warn!(pool = %self.pool.id, %error, "request denied: the authentication service failed");
        }
        Err(unavailable())
    }

    fn request(&self, variables: &Variables<'_>) -> Request {
        let mut original = variables.request.clone();
        variables.origin.write_headers(&mut original, variables.client);
        let mut fields = original.fields;
        NOT_SENT.iter().for_each(|name| fields.remove(name));
        // A service that echoes a header must not vouch for the client's own. Credentials are its input, though.
        for (name, _) in self.config.copied_headers() {
            if !name.eq_ignore_ascii_case("authorization") && !name.eq_ignore_ascii_case("cookie") {
                fields.retain(|other| !is_look_alike(other, name));
            }
        }
        describe(variables, &mut fields);

        let mut request = Request { target: self.config.path.clone(), fields, ..Request::default() };
        if let Some(changes) = &self.config.request_headers {
            let values = changes.values().map(|template| variables.render(template)).collect();
            rewrite::request_headers(changes, values, &mut request);
        }
        request
    }

    /// Tries the pool's backends as its retry policies allow.
    async fn send(&self, variables: &Variables<'_>, seed: u64) -> Result<Reply, Failure> {
        let AuthService { pool, metrics, clock, .. } = *self;
        let request = self.request(variables);
        let started = clock.now();
        let deadline = started + Timeout::or(self.config.timeout, TIMEOUT);
        let affinity = context::affinity(pool, &request, variables.origin.ip);
        let mut attempts =
            Attempts::new(affinity, true, retry::Attempt::FIRST, started, Some(deadline), Rng::new(seed));

        let mut next = attempts.first(pool, started).map(|choice| (choice, Duration::ZERO));
        let mut last_failure = Failure::new(FailureKind::Local, false, "the pool has no eligible backend");
        while let Some((choice, delay)) = next {
            let index = choice.index;
            let member = &pool.members[index];
            let mut in_flight = member.backend.begin(choice.permit, clock.now() + delay);
            let try_timeout = pool.settings.try_timeout;
            let target = Target {
                endpoint: member.endpoint.clone(),
                delay,
                connect_timeout: attempts.connect_timeout(pool),
                try_timeout: (!try_timeout.is_zero()).then(|| attempts.try_timeout(pool, try_timeout)),
                number: attempts.number(),
                traceparent: None,
                client: flow::proxied_addresses(pool, variables.client),
            };

            let result = attempt(&target, &request, deadline.since(clock.now())).await;
            let now = clock.now();
            let address = &member.endpoint.address;
            last_failure = match result {
                Ok(reply) => {
                    let outcome =
                        if reply.status.is_server_error() { Outcome::Failed } else { Outcome::Success };
                    report(&mut in_flight, address, outcome, false, metrics, now);
                    return Ok(reply);
                }
                Err(failure) => failure,
            };

            let (outcome, reason) = attempts.on_failure(pool, index, &last_failure, now);
            report(&mut in_flight, address, outcome, last_failure.kind == FailureKind::Connect, metrics, now);
            next = if now < deadline { attempts.retry(pool, outcome, reason, metrics, now) } else { None };
        }
        Err(last_failure)
    }

    fn identity(&self, response: &Fields, user: &str) -> Identity {
        let mut identity = Identity { user: user.to_owned(), ..Identity::default() };
        for (from, to) in self.config.copied_headers() {
            response.get_all(from).for_each(|value| identity.headers.push(to, value));
        }
        if self.config.copy_cookies {
            identity.cookies.extend(response.get_all("set-cookie").map(<[u8]>::to_vec));
        }
        identity
    }

    /// The service's own response, or the redirect to `login`.
    fn denial(&self, mut reply: Reply, variables: &Variables<'_>) -> Reply {
        let login = self.config.login.as_ref().filter(|_| reply.status == StatusCode::UNAUTHORIZED);
        let auth_location = reply.fields.get_str("location").unwrap_or_default();
        let variables = Variables { auth_location, ..*variables };
        let location = login.map(|login| keep_on_site(login.as_str(), variables.render(login)));

        let Some(location) = location.filter(|location| !location.is_empty()) else {
            // A 304 may have one, and the engine writes its own.
            reply.fields.remove("content-length");
            return reply;
        };
        let mut redirect = rewrite::redirect_to(StatusCode::FOUND, &location);
        reply.fields.get_all("set-cookie").for_each(|cookie| redirect.fields.push("set-cookie", cookie));
        redirect
    }
}

/// A status that another backend may not share counts as a failure.
async fn attempt(target: &Target, request: &Request, time_left: Duration) -> Result<Reply, Failure> {
    let limit = target.try_timeout.map_or(time_left, |own| time_left.min(own + target.delay));
    let call = async {
        if !target.delay.is_zero() {
            sleep(target.delay).await;
        }
        fetch(target, request, BODY_BYTES_MAX).await
    };

    let timed_out = |_| Failure::new(FailureKind::Timeout, true, "no response in time");
    let reply = timeout(limit, call).await.map_err(timed_out)??;
    match reply.status.as_u16() {
        status @ 502..=504 => Err(Failure::new(FailureKind::Status, true, format!("status {status}"))),
        _ => Ok(reply),
    }
}

/// Describes the request as it was routed, since the service has rules on hosts, paths and addresses too. Both
/// conventions are written, Traefik's and nginx's, so that a client cannot supply the one that the service reads.
fn describe(variables: &Variables<'_>, fields: &mut Fields) {
    let Variables { request, origin, .. } = *variables;
    let (path, query) = split_target(&request.target);
    let uri = format!("{}{query}", percent_encode(&path::match_key(path), PATH));
    let (name, port) = request.authority.split_at(request.host().len());
    let host = name.trim_end_matches('.').to_ascii_lowercase() + port;
    let url = format!("{}://{host}{uri}", origin.scheme());
    let ip = origin.ip.to_string();

    for (name, value) in [
        (FORWARDED_FOR, ip.as_str()),
        ("x-real-ip", ip.as_str()),
        ("x-forwarded-proto", origin.scheme()),
        ("x-forwarded-host", host.as_str()),
        ("x-forwarded-method", request.method.as_str()),
        ("x-forwarded-uri", uri.as_str()),
        ("x-original-method", request.method.as_str()),
        ("x-original-uri", uri.as_str()),
        ("x-original-url", url.as_str()),
    ] {
        fields.retain(|other| !is_look_alike(other, name));
        fields.push(name, value);
    }
}
