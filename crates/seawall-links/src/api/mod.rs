//! The management API. Each handler parses the request, calls the service and encodes the response; `routes`
//! lists them with their OpenAPI descriptions, and [`problems`] maps the errors.

pub mod bulk;
pub mod import;
mod links;
mod list;
pub(crate) mod overview;
pub mod problems;
pub(crate) mod qr;
mod types;

use std::sync::Arc;

use axum::extract::rejection::QueryRejection;
use axum::extract::{FromRequestParts, Path, Query};
use axum::handler::Handler;
use http::request::Parts;
use seawall_net::input_error::describe_query;
use seawall_net::layer::rate::RateLimitLayer;
use seawall_net::openapi::{Document, Operation};
use seawall_net::problem::Problem;
use seawall_net::routes::Routes;
use seawall_policy::Wall;
use serde::Deserialize;
use utoipa::{IntoParams, PartialSchema};

use crate::domains::Domains;
use crate::edit::LinkUpdate;
use crate::link::{LinkId, StoredLink};
use crate::service::Service;

pub use list::{LIMIT_DEFAULT, LIMIT_MAX};
pub(crate) use overview::Group;
pub(crate) use problems::problem;
pub use types::{CreateLink, DomainList, HotLink, HotLinks, ItemError, Link, ListPage};

/// State shared by the handlers.
pub struct Api {
    pub(crate) service: Arc<Service>,
    pub(crate) body_max: usize,
    /// Whether this is a copy of a backup.
    pub(crate) is_read_only: bool,
}

impl Link {
    pub(crate) fn new(link: StoredLink, service: &Service) -> Link {
        Link::at(service.abuse.with_blocklist(link), service.clock.wall(), &service.domains)
    }

    pub(crate) fn at(link: StoredLink, now: Wall, domains: &Domains) -> Link {
        let (state, short_url) = (link.state(now), domains.short_url(&link.id));
        let settings = link.settings;
        Link {
            code: link.id.code.to_string(),
            short_url,
            url: link.url,
            created_at: link.created_at.to_string(),
            updated_at: link.updated_at.map(|at| at.to_string()),
            domain: link.id.domain,
            title: link.title,
            tags: link.tags,
            state,
            disabled: settings.disabled,
            not_before: settings.not_before_ms.map(|ms| Wall(ms).to_string()),
            expires_at: settings.expires_at_ms.map(|ms| Wall(ms).to_string()),
            max_visits: settings.max_visits,
            visits_left: settings.max_visits.map(|max| max.saturating_sub(link.visits)),
            has_password: settings.password_hash.is_some(),
            redirect_status: settings.redirect_status.unwrap_or(302),
            forward_query: settings.forward_query,
            rules: settings.rules,
            owner: link.owner,
            review: link.review,
            version: link.version,
            clicks: None,
        }
    }
}

/// The query of a request that names a link and takes no other parameter.
#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
pub(crate) struct OnDomain {
    /// The link's domain, unless it is the default one.
    domain: Option<String>,
}

/// Reads `{code}` and `?domain=`. A handler with further parameters calls [`crate::domains::Domains::id`] instead.
impl FromRequestParts<Arc<Api>> for LinkId {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, api: &Arc<Api>) -> Result<LinkId, Problem> {
        let code =
            Path::<String>::from_request_parts(parts, api).await.map_err(|_| problems::link_not_found())?;
        let on: OnDomain = query(Query::try_from_uri(&parts.uri))?;
        api.service.domains.id(&code, on.domain.as_deref()).map_err(problem)
    }
}

pub(crate) fn query<T>(parsed: Result<Query<T>, QueryRejection>) -> Result<T, Problem> {
    parsed.map(|query| query.0).map_err(|error| problems::bad_query(describe_query(&error)))
}

/// `creates` limits each client's requests that create links, before their bodies are read.
pub(crate) fn routes(creates: &RateLimitLayer) -> Routes<Arc<Api>> {
    let mut routes = Routes::default();
    let (all, one) = ("/api/v1/links", "/api/v1/links/{code}");
    let create = Operation::new("post", all, "createLink", "Create a link").idempotent().body::<CreateLink>();
    routes.add(create.returns::<Link>(201, "The link.").replayable(), links::create.layer(creates.clone()));
    let list = Operation::new("get", all, "listLinks", "List or search links").query::<list::ListQuery>();
    routes.add(list.returns::<ListPage>(200, "A page of links."), list::list);
    let show = Operation::new("get", one, "getLink", "Read a link").query::<OnDomain>();
    routes.add(show.returns::<Link>(200, "The link."), links::show);
    let update = Operation::new("patch", one, "updateLink", "Change a link").query::<OnDomain>();
    routes.add(update.body::<LinkUpdate>().returns::<Link>(200, "The changed link."), links::update);
    let delete = Operation::new("delete", one, "deleteLink", "Delete a link").query::<OnDomain>();
    routes.add(delete.returns_empty(204, "It is deleted, or was already."), links::delete);
    let restore =
        Operation::new("post", "/api/v1/links/{code}/restore", "restoreLink", "Restore a deleted link");
    let restore = restore.description("Needs the admin level.").query::<OnDomain>();
    routes.add(restore.returns::<Link>(200, "The link, also if it was not deleted."), links::restore);
    let bulk =
        Operation::new("post", "/api/v1/bulk", "bulk", "Create, change and delete many links").idempotent();
    let bulk = bulk.body::<bulk::BulkRequest>().returns::<bulk::BulkResponse>(200, "A result per operation.");
    routes.add(bulk, bulk::bulk.layer(creates.clone()));
    let import =
        Operation::new("post", "/api/v1/import", "importLinks", "Import links with their codes and dates");
    let import =
        import.body::<import::ImportRequest>().returns::<import::ImportResponse>(200, "A result per link.");
    routes.add(import, import::import.layer(creates.clone()));
    let domains = Operation::new("get", "/api/v1/domains", "listDomains", "List the domains");
    routes.add(domains.returns::<DomainList>(200, "The domains."), list::domains);
    let hot =
        Operation::new("get", "/api/v1/hot-links", "listHotLinks", "List this process's most visited links");
    routes.add(hot.returns::<HotLinks>(200, "Up to 20 links."), list::hot_links);
    crate::notifications::admin::routes(&mut routes);
    crate::keys::api::routes(&mut routes);
    crate::keys::transfer::routes(&mut routes);
    crate::analytics::api::routes(&mut routes);
    crate::abuse::routes(&mut routes);
    overview::routes(&mut routes);
    qr::routes(&mut routes);

    let document = Document::new("Seawall links", "A link shortener.")
        .bearer("token", "An API key or a token with a `links` scope.")
        .path_parameter("id", "The key's id.", String::schema())
        .path_parameter("code", "The link's code or alias.", String::schema());
    routes.with_document(document, "getOpenApi")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cli_request_and_response_bodies_round_trip() {
        let plain = CreateLink { url: "http://x/".to_owned(), ..CreateLink::default() };
        assert_eq!(serde_json::to_string(&plain).unwrap(), r#"{"url":"http://x/"}"#);
        let page: ListPage = serde_json::from_str(r#"{"links":[]}"#).unwrap();
        assert_eq!(page, ListPage { links: vec![], next: None, partial: false });
    }

    #[tokio::test]
    async fn openapi_document_matches_routes() {
        let routes =
            routes(&RateLimitLayer::new("creates", &Default::default(), &seawall_testkit::host("links")));
        assert_eq!(routes.mismatches(routes.document()), [""; 0]);
    }

    /// A new POST or PATCH belongs in the descriptor if it is safe to repeat with a key, and otherwise here.
    #[tokio::test]
    async fn descriptor_lists_the_repeatable_routes() {
        let routes =
            routes(&RateLimitLayer::new("creates", &Default::default(), &seawall_testkit::host("links")));
        let unrepeatable = [
            "/api/v1/keys",
            "/api/v1/keys/{id}/rotate",
            "/api/v1/webhooks/discard",
            "/api/v1/webhooks/retry",
        ];
        assert_eq!(seawall_net::systems::LINKS.unrepeatable_routes(routes.document()), unrepeatable);
    }
}
