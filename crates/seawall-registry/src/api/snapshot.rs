//! Gives Consul's clients a snapshot in the gzip archive that they expect.
//!
//! Other clients get the plain backup, which every release can read. The process that the client called does the
//! packing, so agents and other datacenters pass on only the plain form.

use http::header::{CONTENT_LENGTH, CONTENT_TYPE, USER_AGENT};
use http::request::Parts;
use http::{HeaderValue, Method, StatusCode};
use seawall_net::exchange::InlineResponse;
use seawall_net::tasks::Tasks;

use super::compression;
use super::error::ApiError;
use super::response::INDEX;
use crate::backup::archive;

/// Go's default, which Consul's CLI and library leave as it is. A proxy may remove their `Accept-Encoding`.
const GO_CLIENT: &[u8] = b"Go-http-client/";

/// Packs the response to a request for `/v1/snapshot`, if its client needs that.
pub(super) async fn finish(
    head: &Parts,
    response: &mut InlineResponse,
    tasks: &Tasks,
) -> Result<(), ApiError> {
    let is_go = head.headers.get(USER_AGENT).is_some_and(|name| name.as_bytes().starts_with(GO_CLIENT));
    let wants_archive = is_go || compression::is_accepted(&head.headers);
    if !wants_archive || head.method != Method::GET || response.status != StatusCode::OK {
        return Ok(());
    }

    let index = response.headers.get(INDEX).and_then(|value| value.to_str().ok()?.parse::<u64>().ok());
    let backup = std::mem::take(&mut response.body);
    let pack = move || archive::pack(&backup, index.unwrap_or(0));
    let packed = tasks.blocking(pack).await.map_err(|panicked| ApiError::internal(panicked.0))?;

    response.body = packed.map_err(|error| ApiError::internal(error.to_string()))?.into();
    response.headers.remove(CONTENT_LENGTH);
    response.headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/x-gzip"));
    Ok(())
}
