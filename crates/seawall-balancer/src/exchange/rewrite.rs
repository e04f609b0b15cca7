//! What a route's configuration does to a request or a response: redirects, rewriting and header changes.

use std::borrow::Cow;

use http::StatusCode;
use seawall_proxy::fields::is_look_alike;
use seawall_proxy::handler::Client;
use seawall_proxy::{Fields, Reply, Request, path};

use super::edits::ResponseEdits;
use super::forwarded::Origin;
use super::outcome::Refusal;
use super::routed::Routed;
use super::target;
use super::variables::{Variables, keep_on_site, split_target};
use crate::config::{Config, HeaderChanges, ListenerProtocol, Redirect, Template, Variable};
use crate::metrics::RequestOutcome;
use crate::table::RouteEntry;

pub(super) fn redirect_to(status: StatusCode, location: &str) -> Reply {
    let mut reply = Reply { status, ..Reply::default() };
    reply.fields.push("location", location);
    reply
}

/// Answers with a redirect if the client's listener has `redirect_to_https`. 308 keeps the method and the body.
pub(super) fn redirect_to_https(
    config: &Config,
    request: &Request,
    client: &Client,
    origin: &Origin,
) -> Result<(), Refusal> {
    let redirects = config
        .listener
        .iter()
        .any(|listener| listener.redirect_to_https && listener.name == *client.listener);
    let https = || config.listener.iter().find(|listener| listener.protocol == ListenerProtocol::Https);
    let Some(https) = (redirects && !origin.is_https).then(https).flatten() else { return Ok(()) };
    if request.host().is_empty() {
        return Err(Refusal::bad("bad_host", "a redirect to HTTPS needs a Host header"));
    }
    let port = if https.listen.port() == 443 { String::new() } else { format!(":{}", https.listen.port()) };
    let target = if request.target == "*" { "" } else { &request.target };
    let location = format!("https://{}{port}{target}", request.host());
    Err(Refusal::with(RequestOutcome::Responded, redirect_to(StatusCode::PERMANENT_REDIRECT, &location)))
}

pub(super) fn redirect(
    routed: &Routed<'_>,
    redirect: &Redirect,
    request: &Request,
) -> Result<Reply, Refusal> {
    let variables = routed.variables(request);
    let target = target::rewritten(&routed.route.config, &variables)?;
    let (path, query) = split_target(&target);
    // Browsers read a backslash as a slash.
    let target = path::strip_segments(path, 0).replace('\\', "%5C") + query;

    let location = Variables { target: &target, ..variables }.render(&redirect.to);
    let status = StatusCode::from_u16(redirect.status).unwrap_or(StatusCode::FOUND);
    Ok(redirect_to(status, &keep_on_site(redirect.to.as_str(), location)))
}

/// Applies the authenticated identity, the new path and `request_headers`. Returns what to change in the response.
#[inline(never)]
pub(super) fn request(
    routed: &Routed<'_>,
    request: &mut Request,
) -> Result<Option<Box<ResponseEdits>>, Refusal> {
    let route = &routed.route.config;
    if let Some(auth) = &route.forward_auth {
        // Also if the service did not return the header, or was not called.
        request.fields.retain(|name| !auth.copied_headers().any(|(_, copied)| is_look_alike(name, copied)));
    }
    if let Some(identity) = routed.identity() {
        identity.headers.iter().for_each(|(name, value)| request.fields.push(name, value));
    }

    let variables = routed.variables(request);
    let target = target::rewritten(route, &variables)?;
    let variables = Variables { target: &target, ..variables };
    let edits = ResponseEdits::new(route, &variables, routed.identity());
    let templates = route.request_headers.iter().flat_map(HeaderChanges::values);
    let values = templates.map(|template| variables.render(template)).collect();

    if let Cow::Owned(mut target) = target {
        // WHATWG URL parsers read `//x/admin` as `/admin`.
        if target.starts_with("//")
            && routed.view.table.has_rules_under(route, request, &routed.client.listener)
        {
            target = format!("/{}", target.trim_start_matches(['/', '\\']));
        }
        request.target = target;
    }
    if route.strip_prefix {
        request.fields.set("x-forwarded-prefix", route.path_pattern().trim_end_matches('/'));
    }
    if let Some(changes) = &route.request_headers {
        request_headers(changes, values, request);
    }
    Ok(edits)
}

/// `values` are the rendered [`HeaderChanges::values`].
pub(super) fn request_headers(changes: &HeaderChanges, mut values: Vec<String>, request: &mut Request) {
    // The client must not supply, in another spelling, what the route removes or sets.
    for controlled in changes.remove.iter().chain(changes.set.keys()) {
        request.fields.retain(|name| !is_look_alike(name, controlled));
    }

    apply(changes, values.iter().map(String::as_str), &mut request.fields);
    if let Some(at) = changes.set.keys().position(|name| name.eq_ignore_ascii_case("host")) {
        request.fields.remove("host");
        request.authority = values.swap_remove(at);
    }
}

/// Applies `response_headers` and `success_headers`.
pub(super) fn response(route: &RouteEntry, status: StatusCode, fields: &mut Fields) {
    if !route.has_response_headers {
        return;
    }

    let on_success = route.config.success_headers.as_ref().filter(|_| matches!(status.as_u16(), 200..=399));
    for changes in route.config.response_headers.iter().chain(on_success) {
        apply(changes, changes.values().map(Template::as_str), fields);
    }
}

fn apply<'a>(changes: &HeaderChanges, values: impl Iterator<Item = &'a str>, fields: &mut Fields) {
    changes.remove.iter().chain(changes.set.keys()).for_each(|name| fields.remove(name));
    for ((name, template), value) in changes.set.iter().chain(&changes.add).zip(values) {
        let is_absent = value.is_empty() && template.variables().any(Variable::is_optional);
        if !is_absent {
            fields.push(name, value.trim());
        }
    }
}
