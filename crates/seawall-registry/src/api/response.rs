//! Builds responses with Consul's headers and content types.

use bytes::Bytes;
use http::header::{ALLOW, CONTENT_TYPE, LOCATION};
use http::request::Parts;
use http::{HeaderName, HeaderValue, StatusCode};
use seawall_net::exchange::InlineResponse;

use super::encode;
use super::error::ApiError;

pub(crate) const INDEX: HeaderName = HeaderName::from_static("x-consul-index");
pub(crate) const LAST_CONTACT: HeaderName = HeaderName::from_static("x-consul-lastcontact");
pub(crate) const KNOWN_LEADER: HeaderName = HeaderName::from_static("x-consul-knownleader");
pub(crate) const CONSISTENCY: HeaderName = HeaderName::from_static("x-consul-effective-consistency");
pub(crate) const JSON: &str = "application/json";
pub(crate) const TEXT: &str = "text/plain; charset=utf-8";
const NOSNIFF: HeaderName = HeaderName::from_static("x-content-type-options");
const CSP: HeaderName = HeaderName::from_static("content-security-policy");

pub(crate) fn with_content_type(content_type: &'static str, body: Bytes) -> InlineResponse {
    let mut response = InlineResponse { body, ..InlineResponse::default() };
    response.header(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// A JSON response; an empty body gets no content type.
pub(crate) fn json(body: Bytes) -> InlineResponse {
    if body.is_empty() { InlineResponse::default() } else { with_content_type(JSON, body) }
}

pub(crate) fn json_of(value: &impl serde::Serialize, pretty: bool) -> InlineResponse {
    json(encode::json(value, pretty))
}

/// A raw KV value. It may be untrusted HTML, so browsers must not sniff or execute it.
pub(crate) fn raw_value(value: Option<Bytes>) -> InlineResponse {
    let Some(value) = value else {
        return InlineResponse { status: StatusCode::NOT_FOUND, ..InlineResponse::default() };
    };
    let mut response = with_content_type("text/plain", value);
    response.headers.insert(NOSNIFF, HeaderValue::from_static("nosniff"));
    response.headers.insert(CSP, HeaderValue::from_static("sandbox"));
    response
}

/// Redirects to the path without its extra slashes. After a 301, most clients would repeat a write as a `GET`.
pub(super) fn redirect(head: &Parts) -> InlineResponse {
    let status =
        if head.method.is_safe() { StatusCode::MOVED_PERMANENTLY } else { StatusCode::TEMPORARY_REDIRECT };
    let target = head.uri.path_and_query().map_or("/", |target| target.as_str());
    let mut response = InlineResponse { status, ..InlineResponse::default() };
    let location = HeaderValue::from_bytes(super::route::without_extra_slashes(target).as_bytes());
    response.headers.extend(location.map(|location| (LOCATION, location)));
    response
}

pub(crate) fn error_response(error: &ApiError) -> InlineResponse {
    let mut response =
        InlineResponse { status: error.status, ..with_content_type(TEXT, error.message.clone().into()) };
    if let Some(allow) = error.allow.and_then(|methods| format!("OPTIONS,{methods}").try_into().ok()) {
        response.headers.insert(ALLOW, allow);
    }
    response
}
