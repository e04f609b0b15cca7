//! `allow`, `deny`, `auth_basic`, `auth_request` and `satisfy`.

use serde_json::{Value, json};

use super::directive::{Directive, Refused};
use super::real_ip;
use super::request::{Purpose, Request};
use super::scope::Scope;
use super::variables::{header_of, template};
use crate::config::{AccessRules, BasicAuth, ForwardAuth, Network, Route, Satisfy, Template};

pub(super) fn apply(request: &mut Request<'_>, route: &mut Route) -> Result<(), Refused> {
    route.basic_auth = basic(request)?;
    if let Some(directive) = request.scope.enabled("auth_request") {
        route.forward_auth = Some(forward(request, directive)?);
    }

    let any_suffices = request.scope.value("satisfy").is_some_and(|value| value.eq_ignore_ascii_case("any"))
        && route.authenticates();
    route.satisfy = any_suffices.then_some(Satisfy::Any);
    route.access = addresses(&request.scope, any_suffices)?;
    real_ip::require_same_address(&request.scope, request.site.context, request.site.listener)
}

pub(super) fn addresses(scope: &Scope<'_>, any_suffices: bool) -> Result<AccessRules, Refused> {
    let mut rules: Vec<Value> = Vec::new();
    for directive in scope.all(&["allow", "deny"]) {
        let action = directive.name.as_str();
        match directive.words()[..] {
            ["unix:"] => directive.differs("there are no listeners on Unix sockets"),
            [network] if network == "all" || Network::try_from(network.to_owned()).is_ok() => {
                rules.push(json!({ action: network }))
            }
            _ => return Err(directive.invalid()),
        }
    }

    // The balancer wants the default spelt out. Under `satisfy any`, a denied client may still authenticate.
    if !rules.is_empty() && rules.iter().all(|rule| rule.get("deny").is_none()) {
        if any_suffices {
            rules.push(json!({ "deny": "all" }));
        } else {
            for allow in scope.all(&["allow"]).into_iter().filter(|allow| !allow.has("all")) {
                allow.differs("no deny follows, so every address is allowed, as in nginx");
            }
            rules.clear();
        }
    }
    serde_json::from_value(Value::Array(rules)).map_err(|error| scope.block.refuse(error))
}

fn basic(request: &Request<'_>) -> Result<Option<BasicAuth>, Refused> {
    let Some(directive) = request.scope.get("auth_basic") else { return Ok(None) };
    let realm = request.variables.constant(directive, directive.arg(0))?;
    if realm == "off" {
        return Ok(None);
    }

    let file = request
        .scope
        .get("auth_basic_user_file")
        .ok_or_else(|| directive.refuse("auth_basic_user_file is missing"))?;
    let user_file = request.site.context.config_dir.join(request.variables.constant(file, file.arg(0))?);
    Ok(Some(BasicAuth { user_file, realm }))
}

fn forward(request: &mut Request<'_>, directive: &Directive) -> Result<ForwardAuth, Refused> {
    let unsupported = || directive.refuse("its location must do no more than proxy to a fixed URL");
    let service = request
        .internal(directive, directive.arg(0), Purpose::Authentication)
        .map_err(|Refused| unsupported())?;
    let path = service.rewrite.as_ref().and_then(|rewrite| rewrite.to.literal()).ok_or_else(unsupported)?;
    let path = path.trim_end_matches('?').to_owned();
    let pool = service.pool.ok_or_else(unsupported)?;

    for set in request.scope.all(&["auth_request_set"]) {
        let value = match set.arg(1) {
            "$upstream_http_location" => Some("{auth_location}".to_owned()),
            other => request.variables.expand(other).ok(),
        };
        request.variables.set(set.arg(0), value);
    }

    Ok(ForwardAuth {
        pool,
        path,
        copy_headers: Vec::new(),
        copy_cookies: false,
        login: login(request),
        request_headers: service.request_headers,
        timeout: service.idle_timeout,
    })
}

/// Where `error_page 401` redirects to. Without it the client gets the 401 itself.
fn login(request: &Request<'_>) -> Option<Template> {
    let block = request.scope.owner(&["error_page"])?;
    let page = block.block.iter().find(|child| child.name == "error_page" && child.has("401"))?;
    let to = request.variables.expand(page.args.last()?).ok()?;

    let login = if to.starts_with(['/', '@']) {
        // As a subrequest, so that its own `auth_request` is not followed.
        request.internal(page, &to, Purpose::Authentication).ok()?.redirect?.to
    } else {
        template(page, &to).ok()?
    };
    page.is_read.set(page.args.iter().filter(|arg| arg.parse::<u16>().is_ok()).count() == 1);
    Some(login)
}

/// The header of the authentication service's response that `variable` holds.
pub(super) fn service_header(scope: &Scope<'_>, variable: &str) -> Option<String> {
    let set = scope.all(&["auth_request_set"]).into_iter().rfind(|set| set.arg(0) == variable)?;
    header_of(set.arg(1), "$upstream_http_")
}
