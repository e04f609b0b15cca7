//! `proxy_set_header`, `add_header` and `expires`.

use std::collections::BTreeMap;

use seawall_proxy::fields;

use super::access::service_header;
use super::directive::{Directive, Refused, duration};
use super::request::{Purpose, Request};
use super::variables::{header_of, template};
use crate::config::{HeaderChanges, Route, Template};

/// The balancer has values of its own for these.
const FORWARDED: [&str; 3] = ["x-forwarded-for", "x-forwarded-proto", "x-forwarded-host"];

/// `module` is `proxy` or `grpc`. `proxy_host` is the default `Host`.
pub(super) fn request(
    request: &Request<'_>,
    module: &str,
    proxy_host: &str,
    route: &mut Route,
) -> Result<(), Refused> {
    let mut changes = HeaderChanges::default();
    changes.set.insert("host".to_owned(), template(request.scope.block, proxy_host)?);

    for directive in request.scope.all(&[format!("{module}_set_header").as_str()]) {
        let name = directive.arg(0).to_ascii_lowercase();
        if let Some(auth) = &mut route.forward_auth
            && let Some(source) = service_header(&request.scope, directive.arg(1))
        {
            auth.copy_headers.push(if source == name { name } else { format!("{source}>{name}") });
        } else if is_automatic(directive, &name) {
            changes.set.remove(&name);
        } else if FORWARDED.contains(&name.as_str()) && request.variables.expand(directive.arg(1)).is_err() {
            directive.differs("the balancer's own value is sent; see trusted_proxies");
        } else {
            let value = request_value(request, directive)?;
            if !value.is_empty() {
                changes.set.insert(name, template(directive, &value)?);
            } else if name != "host" {
                changes.remove.push(name);
            }
        }
    }

    route.request_headers = Some(changes).filter(|changes| *changes != HeaderChanges::default());
    Ok(())
}

/// Whether the balancer sends this by itself.
fn is_automatic(directive: &Directive, name: &str) -> bool {
    let value = directive.arg(1);
    let is_copy = header_of(value, "$http_").as_deref() == Some(name);
    if is_copy && (name.starts_with("x-forwarded-") || name == "x-real-ip") {
        directive.differs("it is passed on only from trusted_proxies");
    }

    is_copy
        || (name != "host" && fields::is_managed(name))
        || matches!(
            (name, value),
            ("x-forwarded-for", "$proxy_add_x_forwarded_for") | ("x-forwarded-proto", "$scheme")
        )
}

/// Empty if it cannot be expressed, so that the client cannot supply the header instead.
fn request_value(request: &Request<'_>, directive: &Directive) -> Result<String, Refused> {
    match request.variables.expand(directive.arg(1)) {
        Ok(value) => Ok(value),
        Err(error) if request.purpose == Purpose::Authentication => Err(directive.refuse(error)),
        Err(error) => {
            directive.differs(format!("{error}, so it is not sent"));
            Ok(String::new())
        }
    }
}

pub(super) fn response(request: &Request<'_>, route: &mut Route) {
    let mut always = HeaderChanges::default();
    let mut on_success = HeaderChanges::default();
    if let Some(directive) = request.scope.enabled("expires") {
        match cache_control(directive.arg(0)).and_then(|value| Template::try_from(value).ok()) {
            Some(value) => {
                on_success.remove.push("expires".to_owned());
                on_success.set.insert("cache-control".to_owned(), value);
            }
            None => directive.differs("only a fixed lifetime is carried over"),
        }
    }

    for directive in request.scope.all(&["add_header"]) {
        let name = directive.arg(0).to_ascii_lowercase();
        if let Some(auth) = &mut route.forward_auth
            && name == "set-cookie"
            && service_header(&request.scope, directive.arg(1)).as_ref() == Some(&name)
        {
            auth.copy_cookies = true;
            continue;
        }

        // `expires` replaces the header after `response_headers` have been applied.
        let is_always = directive.arg(2) == "always" && !on_success.set.contains_key(&name);
        let changes = if is_always { &mut always } else { &mut on_success };
        let values = if name == "content-type" { &mut changes.set } else { &mut changes.add };
        if add(request, directive, name, values).is_none() {
            directive.differs(
                "not sent: only constant values can be added, and no framing header or second cookie",
            );
        }
    }

    route.response_headers = Some(always).filter(|changes| *changes != HeaderChanges::default());
    route.success_headers = Some(on_success).filter(|changes| *changes != HeaderChanges::default());
}

fn add(
    request: &Request<'_>,
    directive: &Directive,
    name: String,
    values: &mut BTreeMap<String, Template>,
) -> Option<()> {
    let value =
        request.site.fill_in(&request.variables.expand(directive.arg(1)).ok()?).replace(['\r', '\n'], " ");
    let value = match values.get(&name) {
        _ if value.is_empty() => return Some(()),
        _ if fields::is_managed(&name) || !fields::is_token(name.as_bytes()) => return None,
        Some(_) if name == "set-cookie" => return None,
        Some(earlier) => format!("{}, {value}", earlier.as_str()),
        None => value,
    };

    let value = Template::try_from(value.trim().to_owned()).ok().filter(|value| value.literal().is_some())?;
    values.insert(name, value);
    Some(())
}

fn cache_control(expires: &str) -> Option<String> {
    if expires == "epoch" || expires.starts_with('-') {
        return Some("no-cache".to_owned());
    }
    let lifetime = duration(if expires == "max" { "10y" } else { expires.trim_start_matches('+') })?;
    Some(format!("max-age={}", lifetime.as_secs()))
}
