//! The create, look-up and statistics calls of Shlink's and YOURLS's APIs.
//!
//! They take API keys only. Both APIs create links by GET, so a caller without a credential could be any web page. Both
//! put credentials into URLs, which is no place for a token that may open other systems too.

mod shlink;
mod yourls;

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use http::request::Parts;
use http::{HeaderValue, Method, StatusCode, header};
use seawall_cluster::NO_RETRY;
use seawall_net::access::Level;
use seawall_net::idempotency;
use seawall_net::layer::rate::RateLimitLayer;
use seawall_net::page::Credential;
use seawall_net::problem::Problem;
use seawall_policy::Wall;
use seawall_policy::deadline::Deadline;

use crate::api::{Api, CreateLink, problem, problems};
use crate::caller::{self, Caller};
use crate::keys;
use crate::link::{LinkId, LinkState, StoredLink};
use crate::name::Name;
use crate::service::{Filter, LinkError, Service};
use crate::storage::{Cursor, StorageError};
use crate::summary::{self, Entry, Query, Summary};

/// Links per step of the search for an equal one.
const SEARCH_PAGE: usize = 250;

/// Whether the path belongs to [`router`], which checks the key itself.
pub(crate) fn serves(path: &str) -> bool {
    path.starts_with("/rest/") || path == yourls::PATH
}

pub(crate) fn router(api: Arc<Api>, creates: &RateLimitLayer) -> Router {
    let routes = shlink::routes(creates).merge(yourls::routes(creates));
    routes.layer(from_fn(forbid_unsafe_retry)).layer(from_fn(add_headers)).with_state(api)
}

/// The relay repeats a failed GET after the store is reopened, which could create a second link.
async fn forbid_unsafe_retry(request: Request, next: Next) -> Response {
    let has_key = request.headers().contains_key(idempotency::KEY);
    let mut response = next.run(request).await;

    if !has_key && response.extensions().get::<Problem>().is_some_and(problems::may_have_written) {
        response.headers_mut().insert(NO_RETRY, HeaderValue::from_static("true"));
    }
    response
}

/// Web clients run on other origins. Any may call, because neither a cookie nor an address grants anything here.
async fn add_headers(request: Request, next: Next) -> Response {
    let mut response = if request.method() == Method::OPTIONS {
        let allowed = [
            (header::ACCESS_CONTROL_ALLOW_METHODS, "*"),
            (header::ACCESS_CONTROL_ALLOW_HEADERS, "*"),
            (header::ACCESS_CONTROL_MAX_AGE, "3600"),
        ];
        (StatusCode::NO_CONTENT, allowed).into_response()
    } else {
        next.run(request).await
    };

    let headers = response.headers_mut();
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// A request with a valid key.
struct Client {
    service: Arc<Service>,
    caller: Caller,
    level: Level,
    is_read_only: bool,
    deadline: Deadline,
    idempotency_key: Option<String>,
}

impl Client {
    async fn authenticate(secret: &str, request: &Parts, api: &Api) -> Result<Client, Problem> {
        let key = keys::authenticate(&api.service, &Credential::of(secret)).await?;
        let deadline = request.extensions.get::<Deadline>().copied();

        Ok(Client {
            service: api.service.clone(),
            caller: Caller::with_key(&key, request, &api.service),
            level: key.level.into(),
            is_read_only: api.is_read_only,
            deadline: deadline.ok_or_else(|| Problem::internal("the request has no deadline"))?,
            idempotency_key: idempotency::key(&request.headers)?.map(str::to_owned),
        })
    }

    /// A key for one domain need not name it. Neither API tells a deleted link from an unknown one.
    async fn find(&self, code: &str, domain: Option<&str>) -> Result<StoredLink, Problem> {
        let id = self.service.domains.id(code, domain.or(self.caller.domain.as_deref())).map_err(problem)?;
        match self.service.get(&id, &self.caller).await {
            Err(LinkError::Deleted) => Err(problem(LinkError::NotFound)),
            found => found.map_err(problem),
        }
    }

    async fn with_clicks(&self, link: StoredLink) -> Result<Entry, Problem> {
        let ids: &[LinkId] = std::slice::from_ref(&link.id);
        let totals = self.service.analytics.lifetime_clicks(ids, &self.caller).await?;
        Ok(Entry { link, clicks: 0, total_clicks: totals[0] })
    }

    async fn summary(&self, query: Query) -> Result<Summary, Problem> {
        summary::read(&self.service, query, &self.caller, self.deadline).await
    }

    fn require_write(&self) -> Result<(), Problem> {
        // The server's own check goes by the method, and would let a GET through.
        if self.is_read_only {
            return Err(Problem::new(
                StatusCode::FORBIDDEN,
                "read_only",
                "this is a read-only copy of a backup",
            ));
        }
        caller::require(self.level, Level::Write)
    }

    async fn create(&self, new: &CreateLink) -> Result<StoredLink, Problem> {
        self.require_write()?;
        let request = new.to_request(self.idempotency_key.as_deref(), self.caller.clone());
        Ok(self.service.shorten(request, self.deadline).await.map_err(problem)?.link)
    }

    /// Also returns whether the link is new.
    async fn find_or_create(&self, new: &CreateLink) -> Result<(StoredLink, bool), Problem> {
        if let Some(link) = self.find_equal(new).await.map_err(problem)? {
            return Ok((link, false));
        }

        match self.create(new).await {
            // A second copy of this request, such as a balancer's hedge, may have come first.
            Err(taken) if taken.code == "alias_taken" => {
                Ok((self.find_equal(new).await.map_err(problem)?.ok_or(taken)?, false))
            }
            created => Ok((created?, true)),
        }
    }

    /// The newest link that can stand in for `new`.
    async fn find_equal(&self, new: &CreateLink) -> Result<Option<StoredLink>, LinkError> {
        let Client { service, caller, deadline, .. } = self;
        let alias = new.alias.as_deref().map(Name::alias).transpose().map_err(LinkError::Alias)?;
        let request = new.to_request(None, caller.clone());
        let wanted = service.new_link(alias.unwrap_or_else(Name::placeholder), &request).await?;

        if new.alias.is_some() {
            return match service.get(&wanted.id, caller).await {
                Err(LinkError::NotFound | LinkError::Deleted) => Ok(None),
                found => Ok(Some(found?).filter(|link| can_replace(link, &wanted))),
            };
        }

        let filter = Filter { url: wanted.url.clone(), ..Filter::default() };
        let mut after = None;
        while !deadline.is_past(service.clock.now()) {
            let page = service.search(&filter, after, SEARCH_PAGE, caller, *deadline).await?;
            let found = page.links.into_iter().find(|link| can_replace(link, &wanted));
            after = page.next.and_then(|next| service.cursors.parse(&next, Cursor::parse));
            if found.is_some() || after.is_none() {
                return Ok(found);
            }
        }
        Err(StorageError::Busy.into())
    }
}

/// Another key's link cannot, because that key could change its target.
fn can_replace(link: &StoredLink, wanted: &StoredLink) -> bool {
    let limits = |link: &StoredLink| {
        (link.settings.not_before_ms, link.settings.expires_at_ms, link.settings.max_visits)
    };
    let has_same_tags =
        link.tags.len() == wanted.tags.len() && wanted.tags.iter().all(|tag| link.tags.contains(tag));

    link.url == wanted.url
        && link.id.domain == wanted.id.domain
        && (link.owner.is_none() || link.owner == wanted.owner)
        && matches!(link.stored_state(), LinkState::Active | LinkState::Held)
        && link.settings.password_hash.is_none()
        && limits(link) == limits(wanted)
        && (wanted.tags.is_empty() || has_same_tags)
}

/// `2027-03-01T09:00:00`, in UTC.
fn to_seconds(time: Wall) -> String {
    time.to_string().chars().take_while(|c| !matches!(c, '.' | 'Z')).collect()
}
