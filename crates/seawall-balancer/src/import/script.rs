//! The rewrite module: `if`, `set`, `rewrite`, `break` and `return`, which run in order before any access rule.

use super::cases::{Condition, OTHER};
use super::catalog::{self, Kind};
use super::directive::{Directive, Refused};
use super::pattern;
use super::request::{Request, respond};
use super::variables::{Target, header_of, template};
use crate::config::{Pattern, Redirect, Respond, Route};

const CHALLENGES: &str = "/.well-known/acme-challenge/";

pub(super) enum Flow {
    Continue,
    /// Stay in the location.
    Break,
    /// Search for the location of the new path.
    Last,
    Reply(Box<Route>),
}

/// The regular expression that a `rewrite` or an `if` applies to the path.
pub(super) fn path_test(directive: &Directive) -> Option<Pattern> {
    if directive.name == "rewrite" {
        return pattern::translate(directive.arg(0), false);
    }

    // Nginx Proxy Manager exempts a challenge from its redirect to HTTPS. Elsewhere, a query or an escape may matter.
    let condition = Condition::of(directive)?;
    let is_challenge = condition.left == "$request_uri"
        && condition.constant().is_some_and(|uri| uri.starts_with(CHALLENGES) && !uri.contains(['?', '%']));
    if condition.left != "$uri" && !is_challenge {
        return None;
    }

    match condition.operator {
        "~" | "~*" => pattern::translate(condition.right, condition.operator == "~*"),
        _ => pattern::translate(&format!("^{}$", regex::escape(condition.constant()?)), false),
    }
}

/// Whether it matches every path, with the whole path as its group if it has one.
pub(super) fn is_catch_all(regex: &Pattern) -> bool {
    let source = regex.as_str();
    matches!(source, "^" | "^/")
        || matches!(source.trim_start_matches('^').trim_end_matches('$'), ".*" | "(.*)" | "(.+)" | "(/.*)")
}

pub(super) fn is_url(text: &str) -> bool {
    ["http://", "https://", "$scheme"].iter().any(|start| text.starts_with(*start))
}

pub(super) fn run<'a>(request: &mut Request<'a>, block: &'a Directive) -> Result<Flow, Refused> {
    for directive in &block.block {
        let flow = match directive.name.as_str() {
            "if" => branch(request, directive),
            "set" | "set_escape_uri" => assign(request, directive),
            "rewrite" => rewrite(request, directive),
            "return" => reply(request, directive).map(|route| Flow::Reply(Box::new(route))),
            "break" => Ok(Flow::Break),
            _ => continue,
        };

        directive.is_read.set(true);
        if !matches!(flow, Ok(Flow::Continue)) {
            return flow;
        }
    }
    Ok(Flow::Continue)
}

fn assign(request: &mut Request<'_>, directive: &Directive) -> Result<Flow, Refused> {
    match directive.arg(0) {
        "$args" => return Err(directive.refuse("the query cannot be assigned; use rewrite")),
        "$limit_rate" => directive.differs("bandwidth is not limited"),
        _ => {}
    }

    let mut value = request.variables.expand(directive.arg(1)).ok();
    if directive.name == "set_escape_uri" {
        let is_own_url =
            matches!(value.as_deref(), Some("{scheme}://{authority}{uri}" | "{scheme}://{host}{uri}"));
        value = is_own_url.then(|| "{escaped_url}".to_owned());
    }
    request.variables.set(directive.arg(0), value);
    Ok(Flow::Continue)
}

fn branch<'a>(request: &mut Request<'a>, directive: &'a Directive) -> Result<Flow, Refused> {
    match holds(request, directive) {
        Some(true) => {
            request.scope = request.location.scope.enter(directive);
            request.scope.require_known()?;
            run(request, directive)
        }
        Some(false) => Ok(Flow::Continue),
        None => skip(request, directive),
    }
}

/// Leaves out an `if` that cannot be decided, provided that it cannot change who is served, or with what.
fn skip(request: &mut Request<'_>, directive: &Directive) -> Result<Flow, Refused> {
    const REASON: &str = "a route cannot match this condition";

    for child in &directive.block {
        match child.name.as_str() {
            "set" if child.arg(0) != "$args" => request.variables.set(child.arg(0), None),
            "add_header" | "expires" | "access_log" | "gzip" => {}
            name if matches!(catalog::kind(name), Kind::Tuning | Kind::Omitted(_)) => {}
            _ => {
                return Err(
                    directive.refuse(format!("{REASON}; to serve without it, remove it and import again"))
                );
            }
        }
        child.differs("its condition was not carried over");
    }
    directive.differs(REASON);
    Ok(Flow::Continue)
}

/// `None` if it holds for only some requests of the class.
fn holds(request: &mut Request<'_>, directive: &Directive) -> Option<bool> {
    let condition = Condition::of(directive)?;
    if let Some(regex) = path_test(directive) {
        return Some(path_matches(request, directive, &regex)? != condition.is_negated);
    }

    let left = subject(request, &condition)?;
    let is_match = match condition.operator {
        "" => !matches!(left.as_str(), "" | "0"),
        "=" => left == known_value(request, condition.right)?,
        "~" | "~*" => request
            .variables
            .capture(&pattern::translate(condition.right, condition.operator == "~*")?, &left),
        _ => return None,
    };
    Some(is_match != condition.is_negated)
}

fn subject(request: &Request<'_>, condition: &Condition<'_>) -> Option<String> {
    if let Some(methods) = condition.methods() {
        return request.case.method.among(&methods).map(str::to_owned);
    }
    if let Some(name) = header_of(condition.left, "$http_") {
        let value = condition.constant()?.to_owned();
        return request.case.headers.get(&name)?.among(&[value]).map(str::to_owned);
    }

    // Each host that is compared with has routes of its own, so a wildcard stands for the others.
    let names_host = condition.constant().is_some() || condition.right == "$server_name";
    if condition.left == "$host" && names_host && request.site.host.contains('*') {
        return Some(OTHER.to_owned());
    }
    known_value(request, condition.left)
}

fn known_value(request: &Request<'_>, text: &str) -> Option<String> {
    let value = request.site.fill_in(&request.variables.expand(text).ok()?);
    (!value.contains('{')).then_some(value)
}

/// Sets the groups if it matches.
fn path_matches(request: &mut Request<'_>, directive: &Directive, regex: &Pattern) -> Option<bool> {
    let target = request.variables.target.clone();
    if target.is_exact() {
        return Some(request.variables.capture(regex, &target.path));
    }
    if is_catch_all(regex) {
        request.variables.set_groups(regex, |_| Some(target.path.clone()));
        return Some(true);
    }

    if !target.is_rewritten {
        if request.class.matcher.path_regex.as_ref() == Some(regex) {
            request.variables.set_group_placeholders(regex);
            request.has_tested_regex = true;
            return Some(true);
        }
        if request.class.failed_tests.iter().any(|test| test.is(directive)) {
            return Some(false);
        }
    }
    target.matches(regex)
}

fn rewrite(request: &mut Request<'_>, directive: &Directive) -> Result<Flow, Refused> {
    if directive.words() == ["^", "$request_uri"] && !request.variables.target.is_rewritten {
        directive.differs("a later rewrite decodes %2F; replace_prefix keeps it");
        return Ok(Flow::Continue);
    }

    let regex = path_test(directive).ok_or_else(|| directive.refuse(pattern::UNSUPPORTED))?;
    match path_matches(request, directive, &regex) {
        Some(true) => {}
        Some(false) => return Ok(Flow::Continue),
        None => defer_match(request, directive, regex)?,
    }

    let to = request.variables.require(directive, directive.arg(1))?;
    let flag = directive.arg(2);
    if !request.variables.target.query.is_empty() {
        return Err(directive.refuse("an earlier rewrite has changed the query"));
    }
    if is_url(directive.arg(1)) || matches!(flag, "redirect" | "permanent") {
        let status = if flag == "permanent" { 301 } else { 302 };
        return Ok(Flow::Reply(Box::new(redirect(directive, status, &with_query(directive, &to))?)));
    }

    request.variables.target = Target::rewritten(&to);
    request.pending_rewrite = true;
    match flag {
        "" => Ok(Flow::Continue),
        "break" => Ok(Flow::Break),
        "last" => Ok(Flow::Last),
        _ => Err(directive.invalid()),
    }
}

/// Leaves the match to the route's `rewrite.regex`, which is right if nothing but the path depends on it.
fn defer_match(request: &mut Request<'_>, directive: &Directive, regex: Pattern) -> Result<(), Refused> {
    let location = request.location;
    let is_step = |child: &&Directive| matches!(child.name.as_str(), "if" | "set" | "rewrite" | "return");
    let is_last = location.scope.block.block.iter().rfind(is_step).is_some_and(|last| last.is(directive));
    let stays = directive.arg(2) == "break" && !is_url(directive.arg(1));
    if !is_last || !stays || location.path().is_some() || request.variables.target.is_rewritten {
        return Err(directive
            .refuse("a route cannot test a second regular expression; give it a location of its own"));
    }

    if let Some(own) = &request.class.matcher.path_regex {
        request.variables.set_groups(own, |_| None);
    }
    request.variables.set_group_placeholders(&regex);
    request.rewrite_regex = Some(regex);
    Ok(())
}

fn with_query(directive: &Directive, to: &str) -> String {
    match to.strip_suffix('?') {
        Some(bare) => bare.to_owned(),
        None if to.contains('?') => {
            directive.differs("the request's query is not appended");
            to.to_owned()
        }
        None => format!("{to}{{query}}"),
    }
}

pub(super) fn redirect(directive: &Directive, status: u16, to: &str) -> Result<Route, Refused> {
    Ok(Route { redirect: Some(Redirect { status, to: template(directive, to)? }), ..Route::default() })
}

fn reply(request: &Request<'_>, directive: &Directive) -> Result<Route, Refused> {
    let (status, text) = match directive.arg(0).parse::<u16>() {
        Ok(status) => (status, directive.arg(1)),
        Err(_) => (302, directive.arg(0)),
    };

    match status {
        301..=303 | 307 | 308 => redirect(directive, status, &request.variables.require(directive, text)?),
        204 | 205 | 304 => Ok(respond(status)),
        444 => {
            directive.differs("the client gets 403 instead of a closed connection");
            Ok(respond(403))
        }
        _ => {
            let body = request.variables.constant(directive, text)?;
            let by_extension = mime_guess::from_path(&request.variables.target.start).first_raw();
            let content_type =
                by_extension.or(request.scope.value("default_type")).unwrap_or("text/plain").to_owned();
            Ok(Route { respond: Some(Respond { status, body, content_type }), ..Route::default() })
        }
    }
}
