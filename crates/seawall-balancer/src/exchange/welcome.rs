//! The page that a new user's browser gets at `http://127.0.0.1:8080/`, in place of the JSON error `no_route`.
//!
//! It only links to the console. Routing to it would expose the console wherever the balancer is reachable.

use std::net::Ipv4Addr;

use http::{Method, StatusCode};
use seawall_net::listeners::Listeners;
use seawall_net::page::Escaped;
use seawall_proxy::handler::Client;
use seawall_proxy::{Fields, Reply, Request};

use super::forwarded::FORWARDED_FOR;
use crate::config::Config;
use crate::error_page::accepts_html;

/// `None` unless a browser on this machine asks for `/`, the routes are the default ones, and this process runs the
/// console.
pub(super) fn page(
    config: &Config,
    listeners: &Listeners,
    request: &Request,
    client: &Client,
) -> Option<Reply> {
    let is_local = client.peer.ip().is_loopback()
        && matches!(request.host(), "127.0.0.1" | "localhost" | "[::1]")
        && ![FORWARDED_FOR, "x-real-ip", "forwarded", "via"].iter().any(|name| request.fields.contains(name));
    let is_visit = request.method == Method::GET && request.path() == "/" && accepts_html(request);
    if !is_local || !is_visit || client.is_tls || config.route != Config::default().route {
        return None;
    }
    let mut console = listeners.bound("operator.listen")?;
    if console.ip().is_unspecified() {
        console.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    let port = client.local.port();
    let routes = config.route.iter().map(|route| {
        let (host, service) = (Escaped(&route.host), Escaped(route.service.as_deref().unwrap_or_default()));
        format!(r#"<li><a href="http://{host}:{port}/">{host}:{port}</a> goes to {service}</li>"#)
    });
    let body = include_str!("welcome.html")
        .replace("{console}", &format!("{}://{console}/", listeners.node().scheme()))
        .replace("{routes}", &routes.collect::<String>());
    let mut fields = Fields::default();
    fields.push("content-type", "text/html; charset=utf-8");
    fields.push("content-security-policy", "default-src 'none'; style-src 'unsafe-inline'; img-src data:");
    fields.push("cache-control", "no-store");
    // Still 404: a health check that sends a browser's headers must not take this for an application.
    Some(Reply { status: StatusCode::NOT_FOUND, fields, body: body.into() })
}
