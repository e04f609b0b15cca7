//! Validation of a route's access rules, fixed response and rewriting.

use seawall_proxy::{fields, path};

use super::route::{check_header_changes, check_header_name};
use crate::config::report::Report;
use crate::config::{Config, ForwardAuth, HeaderChanges, Pattern, Respond, Route, Template, Variable};

/// A larger body belongs in a file.
const RESPONSE_BYTES_MAX: usize = 64 << 10;
const LOCATION_RULES_MAX: usize = 32;
const LOGIN_KEY: &str = "forward_auth.login";

/// Whether `text` can stand in a request line.
fn is_target(text: &str) -> bool {
    text.starts_with('/') && text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'#')
}

impl Route {
    pub(super) fn check_rules(&self, config: &Config, report: &mut Report<'_>) {
        self.access.check(report);
        if let Some(basic) = &self.basic_auth {
            report.require(
                fields::is_value(basic.realm.as_bytes()),
                "basic_auth.realm: remove control characters",
            );
        }
        if let Some(forward) = &self.forward_auth {
            forward.check(config, &mut report.within("forward_auth"));
        }
        if let Some(respond) = &self.respond {
            respond.check(&mut report.within("respond"));
        }

        self.check_rewriting(report);
        self.check_placeholders(report);
    }

    fn check_rewriting(&self, report: &mut Report<'_>) {
        let rewrites = [self.strip_prefix, self.replace_prefix.is_some(), self.rewrite.is_some()];
        report.require(
            rewrites.into_iter().filter(|is_set| *is_set).count() <= 1,
            "rewrite: set only one of strip_prefix, replace_prefix and rewrite",
        );
        report.require(
            self.preserve_path != Some(true) || !self.interprets_path(),
            "preserve_path: this route needs the resolved path itself; remove the key",
        );
        report.require(
            self.rewrite_location.len() <= LOCATION_RULES_MAX,
            format_args!("rewrite_location: use at most {LOCATION_RULES_MAX} rules"),
        );

        if let Some(prefix) = &self.replace_prefix {
            let is_normal = path::resolve(prefix).is_ok_and(|resolved| resolved == *prefix);
            report.require(
                is_target(prefix) && is_normal && !prefix.contains('?'),
                format_args!(
                    "replace_prefix: invalid path {prefix:?}; start with /, percent-encode it, and omit the query and dot segments"
                ),
            );
            report
                .require(self.path_regex.is_none(), "replace_prefix: path_regex has no prefix; use rewrite");
        }

        if let Some(rewrite) = &self.rewrite {
            let to = rewrite.to.as_str();
            report.require(to.starts_with(['/', '{']), "rewrite.to: start with / or a placeholder");
            report.require(
                !to.split('$').skip(1).any(|rest| rest.starts_with(|c: char| c.is_ascii_digit())),
                "rewrite.to: write {re.1} for $1, or %24 for a dollar sign",
            );
            report.require(
                to.ends_with('?') || !(to.contains("{query}") || to.contains("{uri}")),
                "rewrite.to: the query would be appended a second time; end with ? to prevent that",
            );
        }
    }

    fn check_placeholders(&self, report: &mut Report<'_>) {
        let mut templates = Vec::new();
        templates.extend(self.redirect.iter().map(|redirect| ("redirect.to", &redirect.to)));
        let headers = self.request_headers.iter().flat_map(HeaderChanges::values);
        templates.extend(headers.map(|value| ("request_headers", value)));
        for rule in &self.rewrite_location {
            templates.extend([("rewrite_location", &rule.from), ("rewrite_location", &rule.to)]);
        }
        if let Some(forward) = &self.forward_auth {
            let headers = forward.request_headers.iter().flat_map(HeaderChanges::values);
            templates.extend(headers.map(|value| ("forward_auth.request_headers", value)));
            templates.extend(forward.login.iter().map(|login| (LOGIN_KEY, login)));
        }

        let pattern = self.path_regex.as_ref();
        for (key, template) in templates {
            check_template(key, template, pattern, report);
        }
        if let Some(rewrite) = &self.rewrite {
            check_template("rewrite.to", &rewrite.to, rewrite.regex.as_ref().or(pattern), report);
        }
    }
}

fn check_template(key: &str, template: &Template, pattern: Option<&Pattern>, report: &mut Report<'_>) {
    for variable in template.variables() {
        match variable {
            Variable::Group(group) => report.require(
                pattern.is_some_and(|pattern| pattern.has_group(group)),
                format_args!("{key}: {{re.{group}}} names no group; add it to the regular expression"),
            ),
            Variable::Header(name) => check_header_name(key, name, report),
            Variable::AuthLocation => report
                .require(key == LOGIN_KEY, format_args!("{key}: use {{auth_location}} only in {LOGIN_KEY}")),
            _ => {}
        }
    }
}

impl ForwardAuth {
    fn check(&self, config: &Config, report: &mut Report<'_>) {
        let ForwardAuth { pool, path, .. } = self;
        report.require(
            config.pool.contains_key(pool),
            format_args!("pool: no pool is named {pool:?}; add a [balancer.pool.{pool}] section"),
        );
        report.require(
            is_target(path),
            format_args!("path: invalid path {path:?}; start with /, and percent-encode it"),
        );
        report.positive("timeout", self.timeout);

        for (from, to) in self.copied_headers() {
            check_header_name("copy_headers", from, report);
            if to != from {
                check_header_name("copy_headers", to, report);
            }
        }
        if let Some(changes) = &self.request_headers {
            check_header_changes("request_headers", changes, report);
        }
    }
}

impl Respond {
    fn check(&self, report: &mut Report<'_>) {
        let Respond { status, body, content_type } = self;
        report.require((200..=599).contains(status), format_args!("status: use 200 to 599; got {status}"));
        report.require(
            body.is_empty() || !matches!(status, 204 | 205 | 304),
            format_args!("body: a {status} response has no body; remove it"),
        );
        report.require(
            body.len() <= RESPONSE_BYTES_MAX,
            format_args!("body: use at most {RESPONSE_BYTES_MAX} bytes, or serve a file"),
        );
        report.require(fields::is_value(content_type.as_bytes()), "content_type: remove control characters");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(keys: &str) -> Result<Config, toml::de::Error> {
        toml::from_str(&format!("pool.app.service = 'app'\n[[route]]\npool = 'app'\n{keys}"))
    }

    #[test]
    fn rules_that_would_not_do_what_they_say_are_errors() {
        for (keys, expected) in [
            ("access = [{ allow = '10.0.0.0/8' }]", "end the list with"),
            ("access = [{ allow = '10.0.0.1', deny = 'all' }]", "either allow or deny"),
            ("access = [{ deny = 'any' }]", "invalid network"),
            ("access = [{ deny = '::ffff:10.0.0.1' }]", "write 10.0.0.1"),
            ("access = [{ deny = 'all' }]\npath_prefix = '/admin/*'", "is no wildcard"),
            ("host = 'a'\nhosts = ['b']", "either host or hosts"),
            ("hosts = ['a', 'b:80']", "hosts: invalid host"),
            ("path_regex = '/(?!a)'", "look-around"),
            ("path_regex = '(a)'\nrewrite.to = '/{re.2}'", "{re.2} names no group"),
            ("rewrite = { regex = '(a)', to = '/$1' }", "write {re.1}"),
            ("rewrite.to = '/a{uri}'", "a second time"),
            ("replace_prefix = '/a/../b'", "replace_prefix: invalid path"),
            ("replace_prefix = '/a'\npreserve_path = true", "needs the resolved path"),
            ("forward_auth = { pool = 'sso', path = '/' }", "forward_auth.pool: no pool"),
            ("forward_auth = { pool = 'app', path = '/', copy_headers = ['a>host'] }", "handles host"),
            ("respond = { status = 204, body = 'a' }", "has no body"),
        ] {
            let problems =
                parse(keys).map_or_else(|error| error.to_string(), |config| config.check().concat());
            assert!(problems.contains(expected), "{keys}: {problems}");
        }
    }

    #[test]
    fn an_asterisk_in_an_unrestricted_prefix_is_a_warning() {
        let config = parse("path_prefix = '/api/*'").unwrap();
        assert_eq!(config.check(), [""; 0]);
        assert!(config.route_warnings().concat().starts_with("balancer.route[0].path_prefix: the *"));
    }

    #[test]
    fn rules_survive_being_written_and_read_again() {
        let keys = "access = [{ allow = ['::1', '10.0.0.0/8'] }, { deny = 'all' }]
            path_regex = '(?i)^/a/(.*)'
            rewrite.to = '/{re.1}'
            satisfy = 'any'
            basic_auth.user_file = 'users'
            forward_auth = { pool = 'app', path = '/', login = '{auth_location}' }";
        let config = parse(keys).unwrap();
        let again: Config = toml::from_str(&toml::to_string(&config).unwrap()).unwrap();
        assert_eq!(again.route, config.route);
    }
}
