//! YOURLS's API: one path, with the action and the credential among its parameters.

mod actions;
mod format;

use std::convert::Infallible;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::handler::Handler;
use axum::response::Response;
use axum::routing::get;
use axum::{Extension, Router};
use bytes::Bytes;
use http::StatusCode;
use http::header::CONTENT_TYPE;
use http::request::Parts;
use seawall_net::body;
use seawall_net::layer::rate::RateLimitLayer;
use seawall_net::page::Form;
use seawall_net::problem::Problem;
use url::form_urlencoded::byte_serialize;

use self::format::{Format, Reply};
use super::Client;
use crate::api::Api;

pub(super) const PATH: &str = "/yourls-api.php";

pub(super) fn routes(creates: &RateLimitLayer) -> Router<Arc<Api>> {
    Router::new()
        .route(PATH, get(serve).post(serve))
        .method_not_allowed_fallback(async || Problem::method_not_allowed("use GET or POST"))
        .layer(Extension(creates.clone()))
}

async fn serve(
    State(api): State<Arc<Api>>,
    Extension(creates): Extension<RateLimitLayer>,
    request: Request,
) -> Response {
    let (head, content) = request.into_parts();
    let form = parameters(&head, content, api.body_max).await;
    let (format, form) = match form.and_then(|form| Ok((Format::of(&form)?, form))) {
        Ok(parsed) => parsed,
        Err(problem) => return Format::Xml.failure(problem),
    };

    match dispatch(&form, head, &api, creates).await {
        Ok(reply) => format.success(&reply),
        Err(problem) => format.failure(problem),
    }
}

async fn dispatch(form: &Form, head: Parts, api: &Api, creates: RateLimitLayer) -> Result<Reply, Problem> {
    let client = Client::authenticate(secret(form)?, &head, api).await?;
    match form.text("action") {
        "shorturl" => {
            client.require_write()?;
            charge(creates, head).await?;
            actions::shorten(&client, form).await
        }
        "expand" => actions::expand(&client, form).await,
        "url-stats" => actions::url_stats(&client, form).await,
        "stats" => actions::stats(&client, form).await,
        "db-stats" => actions::db_stats(&client).await,
        "version" => Ok(actions::version(form)),
        _ => Err(Problem::bad_request("action: use shorturl, expand, url-stats, stats, db-stats or version")),
    }
}

fn secret(form: &Form) -> Result<&str, Problem> {
    let refused = |message: &str| Problem::new(StatusCode::UNAUTHORIZED, "token_required", message);
    if form.filled("timestamp").is_some() {
        return Err(refused(
            "keys are stored hashed, so a time-limited signature cannot be checked; send the key without `timestamp`",
        ));
    }

    let secret = form.filled("signature").or(form.filled("password"));
    secret.ok_or_else(|| refused("send an API key as `signature` or as `password`"))
}

/// Counts the request as a create. The limit cannot wrap the route, because the action may be in the body.
async fn charge(creates: RateLimitLayer, head: Parts) -> Result<(), Problem> {
    async fn admit() {}

    let mut response =
        Handler::call(admit.layer(creates), Request::from_parts(head, Body::empty()), ()).await;
    response.extensions_mut().remove::<Problem>().map_or(Ok(()), Err)
}

/// Those of the body, which take precedence, and those of the query.
async fn parameters(head: &Parts, content: Body, max: usize) -> Result<Form, Problem> {
    let mut encoded = body::read(&head.headers, content, max).await?.freeze();

    let media_type = head.headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    if let Ok(boundary) = multer::parse_boundary(media_type) {
        let fields = url_encoded(encoded, boundary).await;
        encoded = fields.map_err(|_| Problem::bad_request("the multipart form is malformed"))?.into();
    }

    Form::parse(&[&encoded[..], head.uri.query().unwrap_or_default().as_bytes()].join(&b'&'))
}

/// Re-encodes a multipart form, which PHP's curl sends by default.
async fn url_encoded(content: Bytes, boundary: String) -> Result<String, multer::Error> {
    let mut parts =
        multer::Multipart::new(futures_util::stream::iter([Ok::<_, Infallible>(content)]), boundary);
    let mut encoded = String::new();
    while let Some(field) = parts.next_field().await? {
        encoded.extend(byte_serialize(field.name().unwrap_or_default().as_bytes()));
        encoded.push('=');
        encoded.extend(byte_serialize(&field.bytes().await?));
        encoded.push('&');
    }
    Ok(encoded)
}
