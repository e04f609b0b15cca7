//! A rule for each route of the router.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use seawall_links::redirect::Redirects;
use tempfile::tempdir;

use super::model::Action::{self, *};
use crate::support::{config, host, open_service};

pub(super) struct Rule {
    pub(super) route: &'static str,
    pub(super) action: Action,
    /// The query or the body, chosen so that a caller who is let in changes nothing.
    pub(super) input: &'static str,
    /// What such a caller gets.
    pub(super) statuses: &'static [u16],
}

const fn rule(route: &'static str, action: Action, input: &'static str, statuses: &'static [u16]) -> Rule {
    Rule { route, action, input, statuses }
}

pub(super) const RULES: &[Rule] = &[
    rule("GET /", Public, "", &[303, 404]),
    rule("GET /openapi.json", Public, "", &[200]),
    rule("GET /static/icon.svg", Public, "", &[200]),
    rule("GET /static/page.css", Public, "", &[200]),
    rule("GET /static/page.js", Public, "", &[200]),
    rule("GET /api/v1/links", Read, "", &[200]),
    rule("POST /api/v1/links", Create, r#"{"url":"none"}"#, &[400]),
    rule("GET /api/v1/links/{code}", Read, "", &[200]),
    rule("PATCH /api/v1/links/{code}", Edit, "{}", &[200]),
    rule("DELETE /api/v1/links/{code}", ImportOrDelete, "", &[204]),
    rule("GET /api/v1/links/{code}/qr", Read, "", &[200]),
    rule("GET /api/v1/links/{code}/stats", Statistics, "", &[200]),
    rule("DELETE /api/v1/links/{code}/stats", Edit, "", &[204]),
    rule("PUT /api/v1/links/{code}/review", Review, r#"{"verdict":"held","version":999}"#, &[409]),
    rule(
        "POST /api/v1/bulk",
        Edit,
        r#"{"operations":[{"update":{"code":"{code}","domain":"{host}","set":{}}}]}"#,
        &[200],
    ),
    rule(
        "POST /api/v1/import",
        ImportOrDelete,
        r#"{"links":[{"code":"{code}","domain":"{host}","url":"{target}"}]}"#,
        &[200],
    ),
    rule("POST /api/v1/links/{code}/restore", Review, "", &[200]),
    rule("PUT /api/v1/links/{code}/owner", Keys, "{}", &[400]),
    rule("GET /api/v1/domains", Read, "", &[200]),
    rule("GET /api/v1/hot-links", Read, "", &[200]),
    rule("GET /api/v1/keys", Keys, "", &[200]),
    rule("POST /api/v1/keys", Keys, r#"{"name":""}"#, &[400]),
    rule("DELETE /api/v1/keys/{id}", Keys, "", &[404]),
    rule("POST /api/v1/keys/{id}/rotate", Keys, "", &[404]),
    rule("GET /api/v1/webhooks", Webhooks, "", &[200]),
    rule("GET /api/v1/webhooks/failed", Webhooks, "destination=none", &[404]),
    rule("POST /api/v1/webhooks/retry", Webhooks, r#"{"destination":"none"}"#, &[404]),
    rule("POST /api/v1/webhooks/discard", Webhooks, r#"{"destination":"none"}"#, &[404]),
    rule("GET /admin", Read, "created={id}", &[200]),
    rule("GET /admin/", Public, "", &[303]),
    rule("GET /admin/{*unknown}", Public, "", &[404]),
    rule("GET /admin/login", Public, "", &[200]),
    rule("POST /admin/login", SignIn, "key={secret}", &[303]),
    rule("GET /admin/login/sso", Public, "", &[404]),
    rule("POST /admin/logout", Public, "", &[303]),
    rule("GET /admin/links", Public, "", &[303]),
    rule("POST /admin/links", Create, "url=none", &[400]),
    rule("GET /admin/links/{id}", Read, "", &[200]),
    rule("GET /admin/links/{id}/edit", Edit, "", &[200]),
    rule("POST /admin/links/{id}/edit", Edit, "version=0&shown={shown}", &[303]),
    rule("GET /admin/links/{id}/delete", ImportOrDelete, "", &[200]),
    rule("POST /admin/links/{id}/delete", ImportOrDelete, "", &[303]),
    rule("GET /admin/links/{id}/restore", Review, "", &[303]),
    rule("POST /admin/links/{id}/restore", Review, "", &[303]),
    rule("GET /admin/links/{id}/owner", Keys, "", &[200]),
    rule("POST /admin/links/{id}/owner", Keys, "", &[400]),
    rule("GET /admin/links/{id}/qr.svg", Read, "", &[200]),
    rule("GET /admin/links/{id}/qr.png", Read, "", &[200]),
    rule("GET /admin/links/{id}/stats.csv", Statistics, "from=2026-01-01&to=2026-01-01", &[200]),
    rule("GET /admin/import", ImportOrDelete, "", &[200]),
    rule("POST /admin/import", ImportOrDelete, "", &[200]),
    rule("GET /admin/review", Review, "state=blocked", &[200]),
    rule("POST /admin/review", Review, "code={code}&domain={host}&verdict=approved&version=999", &[409]),
    rule("GET /admin/keys", Keys, "", &[200]),
    rule("POST /admin/keys", Keys, "level=read", &[400]),
    rule("POST /admin/keys/rotate", Keys, "", &[404]),
    rule("POST /admin/keys/revoke", Keys, "", &[404]),
    rule("GET /api/v1/overview", Statistics, "", &[200]),
    rule("GET /admin/overview", Statistics, "", &[200]),
    rule("GET /rest/health", Public, "", &[200]),
    rule("GET /rest/{*unknown}", Public, "", &[404]),
    rule("GET /rest/v{version}/health", Public, "", &[200]),
    rule("POST /rest/v{version}/short-urls", Create, "", &[400]),
    rule("GET /rest/v{version}/short-urls/shorten", Create, "longUrl=none", &[400]),
    rule("GET /rest/v{version}/short-urls", Read, "itemsPerPage=-1", &[200]),
    rule("GET /rest/v{version}/short-urls/{*slug}", Read, "domain={host}", &[200]),
    rule("GET /rest/v{version}/domains", Read, "", &[200]),
    rule("GET /rest/v{version}/domains/{host}/visits", Statistics, "", &[200, 404]),
    rule("GET /rest/v{version}/tags", Read, "", &[200]),
    rule("GET /rest/v{version}/tags/stats", Statistics, "", &[200]),
    rule("GET /rest/v{version}/tags/{tag}/visits", Statistics, "", &[404]),
    rule("GET /rest/v{version}/visits", Statistics, "", &[200]),
    rule("GET /rest/v{version}/visits/non-orphan", Statistics, "", &[200]),
    rule(
        "GET /yourls-api.php",
        Read,
        "signature={secret}&action=expand&shorturl=http://{host}/{code}",
        &[200],
    ),
    rule("POST /yourls-api.php", Create, "signature={secret}&action=shorturl&url=none", &[400]),
];

impl Rule {
    pub(super) fn names_a_link(&self) -> bool {
        self.route.contains("/links/{") || self.route.contains("{*slug}") || self.input.contains("{code}")
    }

    pub(super) fn takes_only_keys(&self) -> bool {
        self.route.contains(" /rest/") || self.route.ends_with(" /yourls-api.php")
    }

    pub(super) fn deletes_a_link(&self) -> bool {
        matches!(self.route, "DELETE /api/v1/links/{code}" | "POST /admin/links/{id}/delete")
    }
}

/// Every `METHOD /path` of the router. A route for any method counts as GET.
pub(crate) async fn served() -> BTreeSet<String> {
    let data = tempdir().unwrap();
    let service = open_service(&config(), data.path()).await;
    let redirects = Arc::new(Redirects::new(service.clone(), Duration::ZERO, None));

    // axum lists its routes only in this form: the methods by id, and then the paths by id.
    let router = format!("{:?}", seawall_links::router(redirects, &service, &config(), &host()));
    let (endpoints, paths) = router.split_once("fallback_router").unwrap().0.split_once("paths:").unwrap();

    let mut routes = BTreeSet::new();
    for entry in paths.split("RouteId").skip(1) {
        let (id, path) = entry.split_once(':').unwrap();
        let path = path.split('"').nth(1).unwrap();
        let endpoint = endpoints.split("RouteId").find(|endpoint| endpoint.starts_with(id)).unwrap();
        let methods = endpoint.split('"').nth(1).unwrap_or("GET").split(',');
        routes.extend(methods.filter(|method| *method != "HEAD").map(|method| format!("{method} {path}")));
    }
    routes
}
