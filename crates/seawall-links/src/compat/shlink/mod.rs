//! Shlink's REST API. Its versions 1 to 3 are the same, as in Shlink 4.

mod create;
mod links;
mod parameters;
mod statistics;

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{FromRequestParts, Request, State};
use axum::handler::Handler;
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use axum::routing::{any, get};
use axum::{Json, Router};
use http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use http::request::Parts;
use http::{HeaderValue, StatusCode};
use seawall_net::layer::rate::RateLimitLayer;
use seawall_net::page::Form;
use seawall_net::problem::Problem;
use seawall_policy::Wall;
use serde_json::{Value, json};

use super::{Client, to_seconds};
use crate::api::Api;

/// Clients choose their features by it. Later versions have filters that this server lacks.
const VERSION: &str = "4.3.0";
const UNSUPPORTED: &str =
    "this server has only Shlink's calls to create links, look them up and read statistics";

/// Our names of fields, and Shlink's.
const FIELDS: [(&str, &str); 3] =
    [("not_before", "validSince"), ("expires_at", "validUntil"), ("max_visits", "maxVisits")];

pub(super) fn routes(creates: &RateLimitLayer) -> Router<Arc<Api>> {
    Router::new()
        .route("/rest/health", get(health))
        .route("/rest/v{version}/health", get(health))
        .route("/rest/v{version}/short-urls", get(links::list).post(create::create.layer(creates.clone())))
        .route("/rest/v{version}/short-urls/shorten", get(create::shorten.layer(creates.clone())))
        .route("/rest/v{version}/short-urls/{*slug}", get(links::show))
        .route("/rest/v{version}/domains", get(links::domains))
        .route("/rest/v{version}/domains/{host}/visits", get(statistics::domain_visits))
        .route("/rest/v{version}/tags", get(statistics::tags))
        .route("/rest/v{version}/tags/stats", get(statistics::tag_totals))
        .route("/rest/v{version}/tags/{tag}/visits", get(statistics::tag_visits))
        .route("/rest/v{version}/visits", get(statistics::totals))
        .route("/rest/v{version}/visits/non-orphan", get(statistics::all_visits))
        .route("/rest/{*unknown}", any(async || Problem::not_found(UNSUPPORTED)))
        .method_not_allowed_fallback(async || Problem::method_not_allowed(UNSUPPORTED))
        .layer(from_fn(enter))
}

/// An authenticated request and its query.
struct Call {
    client: Client,
    query: Form,
}

impl FromRequestParts<Arc<Api>> for Call {
    type Rejection = Problem;

    async fn from_request_parts(request: &mut Parts, api: &Arc<Api>) -> Result<Call, Problem> {
        let query = Form::parse(request.uri.query().unwrap_or_default().as_bytes())?;
        let in_header = request.headers.get("x-api-key").and_then(|key| key.to_str().ok());
        let in_query = query.filled("apiKey").filter(|_| request.uri.path().ends_with("/short-urls/shorten"));
        let Some(secret) = in_header.or(in_query) else {
            let message = "send an API key in the header X-Api-Key";
            return Err(Problem::new(StatusCode::UNAUTHORIZED, "token_required", message));
        };

        let client = Client::authenticate(secret, request, api).await?;
        Ok(Call { client, query })
    }
}

/// Checks the version, and gives errors Shlink's form.
async fn enter(request: Request, next: Next) -> Response {
    let is_known = matches!(request.uri().path().split('/').nth(2), Some("v1" | "v2" | "v3" | "health"));
    let mut response =
        if is_known { next.run(request).await } else { Problem::not_found(UNSUPPORTED).into_response() };
    let Some((status, details)) = response.extensions().get::<Problem>().map(details) else {
        return response;
    };

    *response.status_mut() = status;
    *response.body_mut() = Body::from(details.to_string());
    response.headers_mut().remove(CONTENT_LENGTH);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
    response
}

/// Problem details (RFC 9457).
fn details(problem: &Problem) -> (StatusCode, Value) {
    let status = if problem.code == "alias_taken" { StatusCode::BAD_REQUEST } else { problem.status };
    let kind = match problem.code {
        "token_required" => "missing-authentication",
        "invalid_key" => "invalid-api-key",
        "alias_taken" => "non-unique-slug",
        "link_not_found" => "short-url-not-found",
        _ if status == StatusCode::BAD_REQUEST => "invalid-data",
        code => code,
    };
    let detail =
        FIELDS.iter().fold(problem.message.clone(), |text, &(ours, theirs)| text.replace(ours, theirs));

    let mut body = json!({
        "type": format!("https://shlink.io/api/error/{}", kind.replace('_', "-")),
        "title": status.canonical_reason(),
        "status": status.as_u16(),
        "detail": detail,
    });
    if kind == "invalid-data" {
        let field = match problem.code {
            "bad_alias" => Some("customSlug"),
            "bad_field" | "bad_query" | "unknown_domain" => detail.split_once(": ").map(|(field, _)| field),
            "bad_url" | "bad_scheme" | "url_too_long" | "url_credentials" | "private_target"
            | "own_domain" | "blocked_domain" => Some("longUrl"),
            _ => None,
        };
        body["invalidElements"] = json!(field.as_slice());
    }
    (status, body)
}

async fn health(State(api): State<Arc<Api>>) -> (StatusCode, Json<Value>) {
    let (status, verdict) = if api.service.degradation.is_cut_off() {
        (StatusCode::SERVICE_UNAVAILABLE, "fail")
    } else {
        (StatusCode::OK, "pass")
    };
    let links = json!({"about": "https://shlink.io", "project": "https://github.com/shlinkio/shlink"});
    (status, Json(json!({"status": verdict, "version": VERSION, "links": links})))
}

/// PHP's clients parse exactly this form.
fn date(time: Wall) -> String {
    to_seconds(time) + "+00:00"
}

/// Bots have no lifetime count, so this API leaves them out everywhere.
fn visits_summary(clicks: u64) -> Value {
    json!({"total": clicks, "nonBots": clicks, "bots": 0})
}
