//! The gateway's URL for a client behind a proxy.
//!
//! The forwarding headers are believed from any sender, because the URL goes only to the client that they came with.

use std::net::SocketAddr;

use http::{HeaderMap, Uri};
use seawall_policy::placement::hash;
use seawall_policy::retry;

use super::hub::Hub;

/// Room for the longest host name and a path prefix.
const URL_BYTES_MAX: usize = 512;

impl Hub {
    /// The URL by which a request reached its proxy, unless it had none or `gateway_url` is set.
    pub(crate) fn proxy_url(&self, headers: &HeaderMap) -> Option<String> {
        self.handler.env.config.gateway_url.is_empty().then(|| forwarded_url(headers))?
    }

    /// The `resume_gateway_url` for an upgrade request, if it differs from the default.
    ///
    /// Seawall's balancer sends the path `/g/ID` to the backend with that sticky id, a hash of its address. The id is
    /// in the path because libraries replace the query. Other proxies and an operator's own path may not route it.
    pub(crate) fn resume_url(&self, headers: &HeaderMap, own: SocketAddr) -> Option<String> {
        let configured = &self.handler.env.config.gateway_url;
        let is_via_balancer = headers.contains_key(retry::HEADER);
        let has_path = configured.split('/').count() > 3;
        if !is_via_balancer || has_path {
            return self.proxy_url(headers);
        }
        let base = if configured.is_empty() { forwarded_url(headers)? } else { configured.clone() };
        Some(format!("{base}/g/{:016x}", hash::of(own.to_string().as_bytes())))
    }
}

fn forwarded_url(headers: &HeaderMap) -> Option<String> {
    // Each proxy may append to a list, so the first entry is the client's.
    let first = |name: &str| Some(headers.get(name)?.to_str().ok()?.split(',').next()?.trim());
    let scheme = match &*first("x-forwarded-proto")?.to_ascii_lowercase() {
        "https" | "wss" => "wss",
        "http" | "ws" => "ws",
        _ => return None,
    };
    let host = first("x-forwarded-host").or_else(|| first("host"))?;
    let prefix = first("x-forwarded-prefix").unwrap_or_default().trim_end_matches('/');
    let url = format!("{scheme}://{host}{prefix}");
    let is_valid = url.len() <= URL_BYTES_MAX
        && !url.contains(['@', '?', '#'])
        && url.parse::<Uri>().is_ok_and(|uri| uri.authority().is_some_and(|parsed| parsed == host));
    is_valid.then_some(url)
}
