//! The routes of one host on one listener.

use std::collections::HashSet;

use super::cases::{self, Case, OTHER};
use super::classes::{self, Class, Entry};
use super::directive::Refused;
use super::location::Match;
use super::request::Request;
use super::server::Server;
use super::variables::Variables;
use super::{Context, empty_config, initial};
use crate::config::{Listener, ListenerProtocol, Respond, Route};

pub(super) struct Site<'a> {
    pub(super) context: &'a Context<'a>,
    pub(super) server: &'a Server<'a>,
    pub(super) listener: &'a Listener,
    /// A name, or a pattern with `*`.
    pub(super) host: &'a str,
}

/// What stands in for a route that cannot be translated.
pub(super) fn refusal() -> Route {
    let respond = Respond { status: 403, body: "not imported".to_owned(), ..Respond::default() };
    Route { respond: Some(respond), ..Route::default() }
}

impl Site<'_> {
    pub(super) fn is_https(&self) -> bool {
        self.listener.protocol == ListenerProtocol::Https
    }

    /// Replaces the placeholders that are the same for all its requests.
    pub(super) fn fill_in(&self, template: &str) -> String {
        let text = template
            .replace("{scheme}", if self.is_https() { "https" } else { "http" })
            .replace("{port}", &self.listener.listen.port().to_string());
        if self.host.contains('*') { text } else { text.replace("{host}", self.host) }
    }

    /// Without hosts and listeners.
    pub(super) fn routes(&self) -> Vec<Route> {
        let classes = classes::of(&self.server.root);
        let variables = initial::variables(self);
        let mut routes: Vec<Route> =
            classes.iter().flat_map(|class| self.class_routes(class, &variables)).collect();

        // Of two equal regular expressions, the first gets the requests.
        let mut seen = HashSet::new();
        routes.retain(|route| seen.insert((route.path_pattern().to_owned(), route.conditions())));

        // A route without a path is cheaper to find, but replaces a prefix only by whole segments.
        let is_root = |route: &Route| route.path_starts_with.as_deref() == Some("/");
        if !routes.iter().any(|route| is_root(route) && route.replace_prefix.is_some()) {
            for route in routes.iter_mut().filter(|route| is_root(route)) {
                route.path_starts_with = None;
            }
        }
        routes
    }

    fn cases(&self, class: &Class<'_>) -> Vec<Case> {
        let root = &self.server.root;
        let named = root.nested.iter().filter(|location| matches!(location.matches, Match::Named(_)));
        let mut blocks = vec![root.scope.block];
        blocks.extend(named.map(|location| location.scope.block));
        if let Entry::Location(location) = class.entry {
            blocks.push(location.scope.block);
        }
        cases::all(&blocks)
    }

    fn class_routes(&self, class: &Class<'_>, variables: &Variables) -> Vec<Route> {
        let cases = self.cases(class);
        let mut outcomes = Vec::new();
        let mut is_needed = class.test.is_none();
        for case in &cases {
            let mut request = Request::new(self, class, case, variables.clone());
            let route = request.run().and_then(|route| validate(&request, with_path(route, class)));
            is_needed |= request.has_tested_regex;
            outcomes.push((case, route.unwrap_or_else(|Refused| with_path(refusal(), class))));
        }

        if is_needed { with_conditions(outcomes) } else { Vec::new() }
    }
}

fn with_path(route: Route, class: &Class<'_>) -> Route {
    let Route { path, path_starts_with, path_regex, within, before_regex, .. } = class.matcher.clone();
    Route { path, path_starts_with, path_regex, within, before_regex, ..route }
}

/// One invalid route must not make the whole file unusable.
fn validate(request: &Request<'_>, route: Route) -> Result<Route, Refused> {
    let mut config = empty_config();
    config.route.push(route.clone());
    config.pool = request.site.context.pools.used_by(&config);
    match config.check().first() {
        Some(problem) => Err(request.scope.block.refuse(problem.trim_start_matches("balancer.route[0]."))),
        None => Ok(route),
    }
}

/// Gives each route the conditions of its case, and merges those that differ only in the method.
fn with_conditions(mut outcomes: Vec<(&Case, Route)>) -> Vec<Route> {
    let Some((_, default)) = outcomes.pop() else { return Vec::new() };
    if outcomes.iter().all(|(_, route)| *route == default) {
        return vec![default];
    }

    let mut merged: Vec<(Route, Vec<String>)> = Vec::new();
    for (case, mut route) in outcomes {
        let headers = case.headers.iter().filter(|(_, choice)| choice.value != OTHER);
        route.headers = headers.map(|(name, choice)| (name.clone(), choice.value.clone())).collect();

        let method = case.method.value.clone();
        if method == OTHER {
            merged.push((route, Vec::new()));
        } else if let Some((_, methods)) = merged.iter_mut().find(|(other, _)| *other == route) {
            methods.push(method);
        } else {
            merged.push((route, vec![method]));
        }
    }

    // Routes with a regular expression are tried in order, so the most specific must be first.
    merged.sort_by_key(|(route, methods)| (methods.is_empty(), std::cmp::Reverse(route.headers.len())));
    merged.into_iter().map(|(route, methods)| Route { methods, ..route }).chain([default]).collect()
}
