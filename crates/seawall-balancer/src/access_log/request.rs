//! What the log keeps of a request, and the request id.

use std::net::IpAddr;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::Version;
use seawall_proxy::Request;
use seawall_proxy::fields::is_look_alike;
use seawall_proxy::handler::Client;

use super::line::truncate;
use crate::config::{Config, LogFormat};
use crate::random_id;
use crate::table::RouteEntry;

const REQUEST_ID: &str = "x-request-id";

/// Maximum logged lengths, in bytes.
const PATH_MAX: usize = 512;
const TARGET_MAX: usize = 2048;
const HOST_MAX: usize = 255;
const METHOD_MAX: usize = 32;
const HEADER_MAX: usize = 512;
const NAME_MAX: usize = 128;

/// The request fields kept until its line is logged.
#[derive(Clone)]
pub(crate) struct RequestInfo {
    pub(super) config: Arc<Config>,
    pub(super) client: IpAddr,
    pub(super) method: String,
    pub(super) host: String,
    /// Like `referer`, with its query only in the combined format.
    pub(super) path: String,
    pub(super) version: Version,
    pub(super) route: Option<String>,
    pub(super) referer: Option<String>,
    pub(super) user_agent: Option<String>,
    /// The name in basic credentials, verified or not.
    pub(super) user: Option<String>,
    pub(super) id: Option<String>,
}

impl RequestInfo {
    pub(super) fn new(
        config: &Arc<Config>,
        request: &Request,
        client: IpAddr,
        route: Option<&RouteEntry>,
    ) -> RequestInfo {
        let is_combined = config.access_log.format == LogFormat::Combined;
        let header =
            |name: &str| Some(truncate(&String::from_utf8_lossy(request.fields.get(name)?), HEADER_MAX));

        let mut referer = header("referer");
        if !is_combined && let Some(url) = &mut referer {
            url.truncate(url.find(['?', '#']).unwrap_or(url.len()));
        }

        RequestInfo {
            config: config.clone(),
            client,
            method: truncate(request.method.as_str(), METHOD_MAX),
            host: truncate(request.host(), HOST_MAX),
            path: if is_combined {
                truncate(&request.target, TARGET_MAX)
            } else {
                truncate(request.path(), PATH_MAX)
            },
            version: request.version,
            route: route.map(ToString::to_string),
            referer,
            user_agent: header("user-agent"),
            user: if is_combined { basic_user(request) } else { None },
            id: if config.access_log.request_id { header(REQUEST_ID) } else { None },
        }
    }
}

fn basic_user(request: &Request) -> Option<String> {
    let (scheme, encoded) = request.fields.get_str("authorization")?.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }

    let credentials = String::from_utf8(STANDARD.decode(encoded.trim()).ok()?).ok()?;
    let (user, password) = credentials.split_once(':')?;
    // Some APIs take their key as a name without a password.
    (!user.is_empty() && !password.is_empty()).then(|| truncate(user, NAME_MAX))
}

/// Gives the request exactly one id: that of a trusted proxy, or else a new one.
pub(super) fn assign_id(config: &Config, request: &mut Request, client: &Client) {
    let is_trusted = config.trusted_proxies.iter().any(|network| network.contains(client.peer.ip()));
    let received = request.fields.get_str(REQUEST_ID).filter(|id| is_trusted && is_valid_id(id));
    let id = received.map_or_else(|| random_id::generate().to_vec(), |id| id.as_bytes().to_vec());

    request.fields.retain(|name| !is_look_alike(name, REQUEST_ID));
    request.fields.push(REQUEST_ID, id);
}

fn is_valid_id(id: &str) -> bool {
    (1..=NAME_MAX).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_graphic())
}
