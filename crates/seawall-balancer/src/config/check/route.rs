//! Validation of routes.

use std::collections::HashSet;
use std::net::SocketAddr;

use seawall_policy::{inflight, rate};
use seawall_proxy::{fields, path};

use super::pool::check_source;
use crate::config::host::HostPattern;
use crate::config::listener::DEFAULT_LISTENER;
use crate::config::pool::WEIGHT_MAX;
use crate::config::report::Report;
use crate::config::route::{HeaderChanges, Redirect, Route};
use crate::config::{Compress, Config, StaticFiles};

/// Maximum number of routes, each counted once per host. Building a table visits all of them; a request visits only a few.
const ROUTES_MAX: usize = 10_000;
const BUFFERED_BODY_MAX: u64 = 64 << 20;

impl Route {
    fn check_path(&self, report: &mut Report<'_>) {
        let paths = [
            ("path_prefix", &self.path_prefix),
            ("path", &self.path),
            ("path_starts_with", &self.path_starts_with),
        ];
        for (key, path) in paths {
            let Some(path) = path else { continue };
            // The last segment of such a prefix is incomplete, so `/.` is no dot segment.
            let sample = if key == "path_starts_with" { format!("{path}x") } else { path.clone() };
            let is_normal = path::resolve(&sample).is_ok_and(|resolved| resolved == sample);
            report.require(
                path.starts_with('/')
                    && !path.contains(['?', '#', ' '])
                    && fields::is_value(path.as_bytes())
                    && is_normal,
                format_args!(
                    "{key}: invalid path {path:?}; start with /, and omit the query, spaces and dot segments"
                ),
            );
        }

        let count = paths.iter().filter(|(_, path)| path.is_some()).count();
        report.require(
            count + usize::from(self.path_regex.is_some()) <= 1,
            "path: set either path or path_prefix or path_starts_with or path_regex, not several",
        );
        report.require(
            !self.before_regex || self.path_regex.is_none(),
            "before_regex: regular expressions are tried in the order of the file; remove the key",
        );
        report.require(self.within.is_none() || self.path_regex.is_some(), "within: also set path_regex");

        // Released versions accept such a prefix, so on other routes it is only a warning.
        if let Some(problem) = self.wildcard_problem().filter(|_| self.is_restricted()) {
            report.error(problem);
        }
        if let Some(path) = self.path.as_ref().filter(|path| path.contains('*')) {
            report.error(format!("path: {path:?} has no wildcards; use path_prefix, or %2A for an asterisk"));
        }
    }

    fn wildcard_problem(&self) -> Option<String> {
        let prefixes = [("path_prefix", &self.path_prefix), ("path_starts_with", &self.path_starts_with)];
        prefixes.into_iter().find_map(|(key, prefix)| {
            let prefix = prefix.as_ref().filter(|prefix| prefix.contains('*'))?;
            Some(format!("{key}: the * in {prefix:?} is no wildcard; remove it, or use path_regex, or %2A for an asterisk"))
        })
    }

    fn check_match(&self, config: &Config, report: &mut Report<'_>) {
        report
            .require(self.hosts.is_empty() || self.host == "*", "hosts: set either host or hosts, not both");
        self.check_path(report);
        for name in &self.listeners {
            report.require(
                (name == DEFAULT_LISTENER && config.main.listen.is_some())
                    || config.listener.iter().any(|listener| listener.name == *name),
                format_args!("listeners: no listener is named {name:?}; add it as a [[balancer.listener]]"),
            );
        }
        for method in &self.methods {
            report.require(
                fields::is_token(method.as_bytes()) && !method.bytes().any(|byte| byte.is_ascii_lowercase()),
                format_args!("methods: invalid method {method:?}; use upper case, such as \"GET\""),
            );
        }
        for name in self.headers.keys().filter(|name| !name.eq_ignore_ascii_case("upgrade")) {
            check_header_name("headers", name, report);
        }
    }

    fn check_destination(&self, config: &Config, listening: &[SocketAddr], report: &mut Report<'_>) {
        let is_inline = self.service.is_some() || !self.backends.is_empty();
        match [
            is_inline,
            self.pool.is_some(),
            !self.split.is_empty(),
            self.redirect.is_some(),
            self.respond.is_some(),
        ] {
            [true, false, false, false, false] => {
                check_source(self.service.as_deref(), &self.backends, listening, report)
            }
            [false, false, false, false, false] if self.files.is_some() => {}
            set if set.iter().filter(|is_set| **is_set).count() == 1 => {}
            _ => report.error(
                "service: set exactly one of service, backends, pool, split, redirect and respond, or files",
            ),
        }
        let named = self
            .pool
            .iter()
            .map(|name| ("pool", name))
            .chain(self.split.iter().map(|split| ("split", &split.pool)));
        for (key, name) in named.filter(|(_, name)| !config.pool.contains_key(*name)) {
            report.error(format!("{key}: no pool is named {name:?}; add a [balancer.pool.{name}] section"));
        }
        let weights = || self.split.iter().map(|split| split.weight);
        report.require(
            weights().max().is_none_or(|max| (1..=WEIGHT_MAX).contains(&max)),
            format_args!(
                "split: use weights from 0 to {WEIGHT_MAX}, at least one above 0; got {:?}",
                Vec::from_iter(weights())
            ),
        );
        if let Some(Redirect { status, to }) = &self.redirect {
            report.require(
                matches!(status, 301..=303 | 307 | 308),
                format_args!("redirect.status: use 301, 302, 303, 307 or 308; got {status}"),
            );
            report.require(
                ["/", "{path}", "{uri}", "{re."].iter().any(|start| to.as_str().starts_with(start))
                    || to.as_str().contains("://"),
                "redirect.to: start with a scheme or a slash, such as \"https://{host}{path}{query}\"",
            );
        }
    }

    fn check_options(&self, report: &mut Report<'_>) {
        report
            .require(!self.strip_prefix || self.path_prefix.is_some(), "strip_prefix: also set path_prefix");
        for (key, changes) in [
            ("request_headers", &self.request_headers),
            ("response_headers", &self.response_headers),
            ("success_headers", &self.success_headers),
        ] {
            if let Some(changes) = changes {
                check_header_changes(key, changes, report);
            }
        }
        report.require(
            !self.buffer_body || self.body_max.is_some_and(|max| max.0 <= BUFFERED_BODY_MAX),
            "buffer_body: also set body_max, to at most \"64MiB\"; bodies are buffered in memory",
        );
        report.require(
            self.files.is_none() || (self.redirect.is_none() && self.respond.is_none()),
            "files: only backends can be the fallback; remove redirect or respond",
        );
        let has_backends = self.service.is_some()
            || !self.backends.is_empty()
            || self.pool.is_some()
            || !self.split.is_empty();
        report.require(
            !has_backends || self.files.as_ref().is_none_or(|files| files.not_found.is_none()),
            "files.not_found: the backends answer for missing files; remove it",
        );
        self.files.iter().flat_map(StaticFiles::check).for_each(|problem| report.error(problem));
        self.compress.iter().flat_map(Compress::check).for_each(|problem| report.error(problem));
        report.positive("idle_timeout", self.idle_timeout);
        report.policy("bulkhead", self.bulkhead.iter().flat_map(inflight::Policy::check));
        report.policy("rate", self.rate.iter().flat_map(rate::Policy::check));
    }
}

pub(super) fn check_header_changes(key: &str, changes: &HeaderChanges, report: &mut Report<'_>) {
    let is_request = key == "request_headers";
    let set = changes.set.keys().filter(|name| !(is_request && name.eq_ignore_ascii_case("host")));
    set.chain(changes.add.keys())
        .chain(&changes.remove)
        .for_each(|name| check_header_name(key, name, report));
    for (name, value) in changes.set.iter().chain(&changes.add) {
        report.require(
            is_request || value.literal().is_some(),
            format_args!("{key}: {name} has a placeholder; only request headers and redirects may"),
        );
    }
}

pub(super) fn check_header_name(key: &str, name: &str, report: &mut Report<'_>) {
    if !fields::is_token(name.as_bytes()) {
        report.error(format!("{key}: invalid header name {name:?}; use letters, digits and '-'"));
    } else if fields::is_managed(name) {
        report.error(format!("{key}: the balancer handles {name} itself; remove it"));
    }
}

impl Config {
    /// Describes the routes that are valid but probably do not match what was meant.
    #[must_use]
    pub fn route_warnings(&self) -> Vec<String> {
        let prefixes: HashSet<&str> = self.route.iter().filter_map(Route::prefix).collect();
        let never_tried = |route: &Route| {
            let prefix = route.within.as_deref().filter(|prefix| !prefixes.contains(*prefix))?;
            Some(format!("within: no route has the prefix {prefix:?}, so this one never matches; add one"))
        };

        let problems = self
            .route
            .iter()
            .map(|route| route.wildcard_problem().or_else(|| never_tried(route)))
            .enumerate();
        problems.filter_map(|(i, problem)| Some(format!("balancer.route[{i}].{}", problem?))).collect()
    }

    pub(super) fn check_routes(&self, listening: &[SocketAddr], report: &mut Report<'_>) {
        let count: usize = self.route.iter().map(|route| route.hosts().len()).sum();
        if count > ROUTES_MAX {
            return report.error(format!("route: use at most {ROUTES_MAX}; there are {count}"));
        }

        let mut seen = HashSet::new();
        for (i, route) in self.route.iter().enumerate() {
            let mut report = report.within(&format!("route[{i}]"));
            let key = if route.hosts.is_empty() { "host" } else { "hosts" };
            let path = route.path_pattern();
            for host in route.hosts() {
                match HostPattern::parse(host) {
                    Some(pattern) => report.require(
                        seen.insert((pattern, path::match_key(path), route.conditions())),
                        format_args!("{key}: an earlier route also matches {host}{path}; remove one of them"),
                    ),
                    None => report.error(format!(
                        "{key}: invalid host {host:?}; use a form like \"links.localhost\", \"*.example.org\" or \"*\", without a port"
                    )),
                }
            }

            route.check_match(self, &mut report);
            route.check_destination(self, listening, &mut report);
            route.check_options(&mut report);
            route.check_rules(self, &mut report);
        }
    }
}
