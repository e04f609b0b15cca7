//! Validation of routes.

use std::collections::HashSet;
use std::net::SocketAddr;

use seawall_policy::{inflight, rate};
use seawall_proxy::{fields, path};

use super::pool::check_source;
use crate::config::Config;
use crate::config::host::HostPattern;
use crate::config::listener::DEFAULT_LISTENER;
use crate::config::pool::WEIGHT_MAX;
use crate::config::report::Report;
use crate::config::route::{Redirect, Route};

/// Maximum number of routes. Building a table visits all of them; a request visits only a few.
const ROUTES_MAX: usize = 10_000;
const BUFFERED_BODY_MAX: u64 = 64 << 20;

impl Route {
    fn check_match(&self, config: &Config, report: &mut Report<'_>) {
        for (key, path) in [("path_prefix", &self.path_prefix), ("path", &self.path)] {
            let Some(path) = path else { continue };
            let is_normal = path::resolve(path).is_ok_and(|resolved| resolved == *path);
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
        report.require(
            self.path.is_none() || self.path_prefix.is_none(),
            "path: set either path or path_prefix, not both",
        );
        if let Some(path) = self.path.as_ref().filter(|path| path.contains('*')) {
            report.error(format!("path: {path:?} has no wildcards; use path_prefix, or %2A for an asterisk"));
        }
        for name in &self.listeners {
            report.require(
                name == DEFAULT_LISTENER || config.listener.iter().any(|listener| listener.name == *name),
                format_args!("listeners: no listener is named {name:?}; add it as a [[balancer.listener]]"),
            );
        }
        for method in &self.methods {
            report.require(
                fields::is_token(method.as_bytes()) && !method.bytes().any(|byte| byte.is_ascii_lowercase()),
                format_args!("methods: invalid method {method:?}; use upper case, such as \"GET\""),
            );
        }
        self.headers.keys().for_each(|name| check_header_name("headers", name, report));
    }

    fn check_destination(&self, config: &Config, listening: &[SocketAddr], report: &mut Report<'_>) {
        let is_inline = self.service.is_some() || !self.backends.is_empty();
        match [is_inline, self.pool.is_some(), !self.split.is_empty(), self.redirect.is_some()] {
            [true, false, false, false] => {
                check_source(self.service.as_deref(), &self.backends, listening, report)
            }
            set if set.iter().filter(|is_set| **is_set).count() == 1 => {}
            _ => report.error("service: set exactly one of service, backends, pool, split and redirect"),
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
                to.as_str().starts_with('/')
                    || to.as_str().starts_with("{path}")
                    || to.as_str().contains("://"),
                "redirect.to: start with a scheme or a slash, such as \"https://{host}{path}{query}\"",
            );
        }
    }

    fn check_options(&self, report: &mut Report<'_>) {
        report
            .require(!self.strip_prefix || self.path_prefix.is_some(), "strip_prefix: also set path_prefix");
        for (key, changes) in
            [("request_headers", &self.request_headers), ("response_headers", &self.response_headers)]
        {
            let Some(changes) = changes else { continue };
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
        report.require(
            !self.buffer_body || self.body_max.is_some_and(|max| max.0 <= BUFFERED_BODY_MAX),
            "buffer_body: also set body_max, to at most \"64MiB\"; bodies are buffered in memory",
        );
        report.positive("idle_timeout", self.idle_timeout);
        report.policy("bulkhead", self.bulkhead.iter().flat_map(inflight::Policy::check));
        report.policy("rate", self.rate.iter().flat_map(rate::Policy::check));
    }
}

fn check_header_name(key: &str, name: &str, report: &mut Report<'_>) {
    if !fields::is_token(name.as_bytes()) {
        report.error(format!("{key}: invalid header name {name:?}; use letters, digits and '-'"));
    } else if fields::is_managed(name) {
        report.error(format!("{key}: the balancer handles {name} itself; remove it"));
    }
}

impl Config {
    pub(super) fn check_routes(&self, listening: &[SocketAddr], report: &mut Report<'_>) {
        if self.route.len() > ROUTES_MAX {
            return report.error(format!("route: use at most {ROUTES_MAX}; there are {}", self.route.len()));
        }
        let mut seen = HashSet::new();
        for (i, route) in self.route.iter().enumerate() {
            let mut report = report.within(&format!("route[{i}]"));
            match HostPattern::parse(&route.host) {
                Some(host) => report.require(
                    seen.insert((host, path::match_key(route.path_pattern()), route.conditions())),
                    format_args!(
                        "host: an earlier route also matches {}{}; remove one of them",
                        route.host,
                        route.path_pattern()
                    ),
                ),
                None => report.error(format!(
                    "host: invalid host {:?}; use a form like \"links.localhost\", \"*.example.org\" or \"*\", without a port",
                    route.host
                )),
            }
            route.check_match(self, &mut report);
            route.check_destination(self, listening, &mut report);
            route.check_options(&mut report);
        }
    }
}
