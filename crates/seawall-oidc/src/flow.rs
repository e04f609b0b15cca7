//! The route that sends a browser to the provider, and to which the provider sends it back.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::response::Response;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::StatusCode;
use http::header::HOST;
use http::request::Parts;
use seawall_net::access::{ClientAddr, Level, Resource, Token};
use seawall_net::host::Host;
use seawall_net::page::{Cookie, Credential, Form, Login, Session, cookies, redirect};
use seawall_net::problem::Problem;
use seawall_policy::Clock;
use seawall_policy::deadline::Deadline;
use seawall_policy::rate::{Keyed, Per, Policy, Rate};
use tokio::sync::Semaphore;
use url::{Url, form_urlencoded};

use crate::config::{Config, Settings};
use crate::person::Person;
use crate::provider::{Attempt, Provider, ProviderError};

/// Time at the provider, which may have a second factor to set up.
const ATTEMPT_SECONDS: u64 = 30 * 60;
/// A longer path would not fit in the cookie, and is dropped.
const NEXT_BYTES_MAX: usize = 1024;
const ERROR_CODE_BYTES_MAX: usize = 48;
/// Requests that wait for the provider. Each holds one of the system's admission permits.
const WAITING_MAX: usize = 32;
/// For each client address, which an office shares. A sign-in takes two.
const REQUESTS_PER_MINUTE: u32 = 120;
const CLIENTS_MAX: u32 = 4096;
/// For a request to which the server has given no deadline.
const TIMEOUT: Duration = Duration::from_secs(10);

/// One system's single sign-on.
pub struct Sso {
    system: &'static str,
    path: &'static str,
    /// Includes the system's name, because all ports of a host share their cookies.
    cookie: String,
    settings: Arc<Settings>,
    provider: Provider,
    clock: Arc<dyn Clock>,
    waiting: Semaphore,
    clients: Keyed,
}

/// The outcome of a request for the route.
pub enum Step {
    /// The browser goes to the provider.
    Redirect(Response),
    /// The browser is back, and the person is allowed. `next` is from [`Sso::url`], and is not validated.
    SignedIn { person: Person, next: String },
}

impl Sso {
    /// `None` if the process has no [`Settings`]. The system routes GET of `path` to [`Sso::step`] or [`Sso::sign_in`].
    #[must_use]
    pub fn new(system: &'static str, path: &'static str, host: &Host) -> Option<Sso> {
        let settings = host.node().extensions.get::<Arc<Settings>>()?;
        let rate = Rate::new(REQUESTS_PER_MINUTE, Per::Minute);
        Some(Sso {
            system,
            path,
            cookie: format!("seawall_{system}_sso"),
            settings: settings.clone(),
            provider: Provider::new(settings.clone(), host),
            clock: host.clock.clone(),
            waiting: Semaphore::new(WAITING_MAX),
            clients: Keyed::new(
                &Policy { rate, burst: REQUESTS_PER_MINUTE, keys_max: CLIENTS_MAX },
                host.seed,
            ),
        })
    }

    /// The route's response on a server without single sign-on.
    #[must_use]
    pub fn not_configured() -> Problem {
        Problem::not_found("this server has no single sign-on")
    }

    #[must_use]
    pub fn config(&self) -> &Config {
        &self.settings.config
    }

    /// The link that starts a sign-in. A form would not do: the pages' `form-action` forbids its redirect.
    #[must_use]
    pub fn url(&self, next: &str) -> String {
        format!("{}?next={}", self.path, String::from_iter(form_urlencoded::byte_serialize(next.as_bytes())))
    }

    /// Starts or completes a sign-in. The message of an error is for the user.
    pub fn step<'a>(
        &'a self,
        request: &'a Parts,
    ) -> Pin<Box<dyn Future<Output = Result<Step, Problem>> + Send + 'a>> {
        Box::pin(async move {
            self.limit_rate(request)?;

            let query = Form::parse(request.uri.query().unwrap_or_default().as_bytes())?;
            if query.get("state").or(query.get("code")).or(query.get("error")).is_some() {
                self.complete(request, &query).await
            } else {
                self.start(request, query.text("next")).await
            }
        })
    }

    /// The whole route, for a site whose users are tokens. [`Sso::token`] reads the session that it starts.
    ///
    /// # Errors
    /// Those of [`Sso::step`], and 403 if the person may not read the system.
    pub async fn sign_in(
        &self,
        request: &Parts,
        login: &Login,
        session: &Session,
    ) -> Result<Response, Problem> {
        let (person, next) = match self.step(request).await? {
            Step::Redirect(response) => return Ok(response),
            Step::SignedIn { person, next } => (person, next),
        };

        if !person.token(self.config()).allows(self.system, Level::Read, Resource::Whole) {
            return Err(refuse(&person, &format!("sso.grants does not give you {}:read", self.system)));
        }
        tracing::info!(user = person.label, "signed in by single sign-on");
        session.replace(Some(self.credential(&person)?), login.safe_next(&next))
    }

    /// The person as a session's credential.
    ///
    /// # Errors
    /// It is too long for a cookie.
    pub fn credential(&self, person: &Person) -> Result<Credential, Problem> {
        person.sign(&self.settings).ok_or_else(|| refuse(person, "you match more rules than a cookie holds"))
    }

    /// The person in a session's credential, if they are still allowed.
    #[must_use]
    pub fn person(&self, credential: &Credential) -> Option<Person> {
        Person::verify(credential, &self.settings)
    }

    /// That person's name and scopes.
    #[must_use]
    pub fn token(&self, credential: &Credential) -> Option<Arc<Token>> {
        Some(Arc::new(self.person(credential)?.token(self.config())))
    }

    async fn start(&self, request: &Parts, next: &str) -> Result<Step, Problem> {
        let (url, attempt) = self.call(request, self.provider.authorize(self.callback(request)?)).await?;

        let next = if next.len() <= NEXT_BYTES_MAX { next } else { "" };
        let json =
            serde_json::to_vec(&(attempt, next)).map_err(|error| Problem::internal(&error.to_string()))?;
        let value = &URL_SAFE_NO_PAD.encode(json);
        let cookie = Cookie {
            name: &self.cookie,
            value,
            path: self.path,
            seconds: ATTEMPT_SECONDS,
            is_secure: is_https(request),
        };

        let mut response = redirect(url.as_str());
        cookie.set(response.headers_mut());
        Ok(Step::Redirect(response))
    }

    async fn complete(&self, request: &Parts, query: &Form) -> Result<Step, Problem> {
        let Some((attempt, next)) = self.attempt(request, query.text("state")) else {
            let message =
                "this sign-in has expired, began in another window, or cookies are blocked; try again";
            return Err(Problem::bad_request(message));
        };
        // RFC 9207.
        if query.get("iss").is_some_and(|issuer| issuer != self.config().issuer) {
            return Err(Problem::bad_request("the response comes from another identity provider"));
        }
        let Some(code) = query.filled("code") else { return Err(declined(query.text("error"))) };

        let claims = self.call(request, self.provider.claims(code, attempt, self.callback(request)?)).await?;
        let person = Person::new(&claims, self.config(), self.clock.wall());
        if !person.is_allowed(self.config()) {
            let names = Vec::from_iter(claims.as_object().into_iter().flat_map(|claims| claims.keys()));
            tracing::info!(subject = claims["sub"].as_str(), claims = ?names, "no rule of sso.allow matches");
            return Err(refuse(
                &person,
                "sso.allow has none of your groups, nor a verified address of yours",
            ));
        }
        Ok(Step::SignedIn { person, next })
    }

    /// The browser's attempt with this `state`, and the path at which it continues.
    fn attempt(&self, request: &Parts, state: &str) -> Option<(Attempt, String)> {
        let (_, value) = cookies(&request.headers).find(|(name, _)| *name == self.cookie)?;
        let (attempt, next): (Attempt, String) =
            serde_json::from_slice(&URL_SAFE_NO_PAD.decode(value).ok()?).ok()?;
        // Comparing hashes reveals nothing through timing.
        let is_same = Credential::of(&attempt.state).as_str() == Credential::of(state).as_str();
        is_same.then_some((attempt, next))
    }

    /// The route's URL as the browser sees it. The headers need no trust: the provider accepts only registered URLs.
    fn callback(&self, request: &Parts) -> Result<Url, Problem> {
        let header = request.headers.get("x-forwarded-host").or(request.headers.get(HOST));
        let host = header.and_then(|hosts| hosts.to_str().ok()?.split(',').next()).unwrap_or_default();
        let scheme = if is_https(request) { "https" } else { "http" };

        let url =
            Url::parse(&format!("{scheme}://{}", host.trim())).and_then(|origin| origin.join(self.path));
        url.map_err(|_| Problem::bad_request("the request has no valid Host header"))
    }

    fn limit_rate(&self, request: &Parts) -> Result<(), Problem> {
        let Some(client) = request.extensions.get::<ClientAddr>().and_then(ClientAddr::rate_key) else {
            return Ok(());
        };
        let now = self.clock.now();
        self.clients.check(client, now).map_err(|exceeded| {
            let message = "too many sign-ins from this address; try again in a moment";
            Problem::new(StatusCode::TOO_MANY_REQUESTS, "rate_limited", message)
                .retry_in(exceeded.retry_at.since(now))
        })
    }

    /// Calls the provider. A failure is 424, and comes before the request's deadline: a balancer would count a 5xx or
    /// a timeout against this process, and eject it for the provider's outage.
    async fn call<T>(
        &self,
        request: &Parts,
        call: impl Future<Output = Result<T, ProviderError>>,
    ) -> Result<T, Problem> {
        let deadline = request.extensions.get::<Deadline>();
        let timeout = deadline.map_or(TIMEOUT, |deadline| deadline.remaining(self.clock.now())) * 4 / 5;
        let result = match self.waiting.try_acquire() {
            Ok(_permit) => tokio::time::timeout(timeout, call).await.unwrap_or(Err(ProviderError::Timeout)),
            Err(_) => Err(ProviderError::Busy),
        };

        result.map_err(|error| {
            tracing::warn!(issuer = self.config().issuer, error = error.to_string(), "single sign-on failed");
            let message = "the identity provider is unavailable or did not confirm the sign-in. Try again; the server's log has the reason";
            Problem::new(StatusCode::FAILED_DEPENDENCY, "provider_failed", message)
        })
    }
}

fn is_https(request: &Parts) -> bool {
    request.extensions.get::<ClientAddr>().is_some_and(|client| client.is_https)
}

fn refuse(person: &Person, reason: &str) -> Problem {
    let message = format!(
        "you signed in as {}, but have no access here: {reason}. Ask the server's operator",
        person.label
    );
    Problem::new(StatusCode::FORBIDDEN, "not_allowed", message)
}

fn declined(error_code: &str) -> Problem {
    let is_code = (1..=ERROR_CODE_BYTES_MAX).contains(&error_code.len());
    let message = format!(
        "the identity provider declined the sign-in ({})",
        if is_code { error_code } else { "no reason" }
    );
    Problem::new(StatusCode::FORBIDDEN, "declined", message)
}
