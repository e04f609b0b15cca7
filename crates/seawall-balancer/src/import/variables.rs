//! nginx's variables, as the text of templates.

use std::collections::BTreeMap;

use super::directive::{Directive, Refused};
use super::pattern;
use crate::config::{Pattern, Template};

/// Each `set` can double a value.
const VALUE_BYTES_MAX: usize = 64 << 10;
const PLACEHOLDERS: [(&str, &str); 10] = [
    ("scheme", "{scheme}"),
    ("host", "{host}"),
    ("http_host", "{authority}"),
    ("server_port", "{port}"),
    ("request_method", "{method}"),
    ("request_uri", "{uri}"),
    ("remote_addr", "{client_ip}"),
    ("remote_user", "{user}"),
    ("ssl_client_escaped_cert", "{client_cert}"),
    ("request_id", "{header.x-request-id}"),
];

/// What is known of the current path and query.
#[derive(Clone, Default)]
pub(super) struct Target {
    /// A template.
    pub(super) path: String,
    /// What the path is certain to start with.
    pub(super) start: String,
    /// What follows the path in `rewrite.to`.
    pub(super) query: String,
    pub(super) is_rewritten: bool,
}

impl Target {
    pub(super) fn exact(path: &str) -> Target {
        Target { path: path.to_owned(), start: path.to_owned(), ..Target::default() }
    }

    pub(super) fn starting_with(start: &str) -> Target {
        Target { path: "{path}".to_owned(), start: start.to_owned(), ..Target::default() }
    }

    pub(super) fn rewritten(to: &str) -> Target {
        let (path, query) = to.split_at(to.find("{query}").or(to.find('?')).unwrap_or(to.len()));
        let start = path.split('{').next().unwrap_or_default();
        Target { path: path.to_owned(), start: start.to_owned(), query: query.to_owned(), is_rewritten: true }
    }

    pub(super) fn is_exact(&self) -> bool {
        self.path == self.start
    }

    /// `None` if that depends on the request.
    pub(super) fn matches(&self, regex: &Pattern) -> Option<bool> {
        if self.is_exact() {
            return Some(regex.regex().is_match(self.path.as_bytes()));
        }
        (!pattern::may_match(regex, &self.start)).then_some(false)
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the value of ${0} cannot be expressed")]
pub(super) struct UnknownVariable(String);

#[derive(Clone)]
pub(super) struct Variables {
    pub(super) target: Target,
    /// `None` stands for a value that is not known.
    assigned: BTreeMap<String, Option<String>>,
}

impl Variables {
    pub(super) fn new(target: Target) -> Variables {
        Variables { target, assigned: BTreeMap::new() }
    }

    pub(super) fn set(&mut self, name: &str, value: Option<String>) {
        self.assigned.insert(name.trim_start_matches('$').to_ascii_lowercase(), value);
    }

    /// Gives each group of `regex` the value that `value` returns for its number.
    pub(super) fn set_groups(&mut self, regex: &Pattern, value: impl Fn(usize) -> Option<String>) {
        for number in 1..=9_usize {
            self.set(&number.to_string(), Some(String::new()));
        }
        for (number, name) in regex.regex().capture_names().enumerate().skip(1) {
            self.set(&number.to_string(), value(number));
            if let Some(name) = name {
                self.set(name, value(number));
            }
        }
    }

    pub(super) fn set_group_placeholders(&mut self, regex: &Pattern) {
        self.set_groups(regex, |number| Some(format!("{{re.{number}}}")));
    }

    /// Whether `text` matches. If so, sets the groups.
    pub(super) fn capture(&mut self, regex: &Pattern, text: &str) -> bool {
        let Some(groups) = regex.regex().captures(text.as_bytes()) else { return false };
        self.set_groups(regex, |number| {
            let bytes = groups.get(number).map(|group| group.as_bytes()).unwrap_or_default();
            String::from_utf8(bytes.to_vec()).ok()
        });
        true
    }

    fn value(&self, name: &str) -> Option<String> {
        if let Some(value) = self.assigned.get(name) {
            return value.clone();
        }
        if matches!(name, "uri" | "document_uri") {
            return Some(self.target.path.clone());
        }

        match PLACEHOLDERS.iter().find(|(known, _)| *known == name) {
            Some((_, placeholder)) => Some((*placeholder).to_owned()),
            None => header_of(name, "http_").map(|header| format!("{{header.{header}}}")),
        }
    }

    pub(super) fn expand(&self, text: &str) -> Result<String, UnknownVariable> {
        let mut text = text.to_owned();
        for query in ["$is_args$args", "$is_args$query_string", "?$args", "?$query_string"] {
            if let Some(before) = text.strip_suffix(query) {
                text = format!("{before}{{query}}");
            }
        }

        let mut pieces = text.split('$');
        let mut expanded = pieces.next().unwrap_or_default().to_owned();
        for piece in pieces {
            let (name, rest) = split_name(piece);
            let value = self.value(&name.to_ascii_lowercase()).filter(|_| expanded.len() <= VALUE_BYTES_MAX);
            let value = value.filter(|value| value.len() <= VALUE_BYTES_MAX);
            expanded.push_str(&value.ok_or_else(|| UnknownVariable(name.to_owned()))?);
            expanded.push_str(rest);
        }
        Ok(expanded)
    }

    /// Expands an argument that the request cannot be served without.
    pub(super) fn require(&self, directive: &Directive, text: &str) -> Result<String, Refused> {
        self.expand(text).map_err(|error| directive.refuse(error))
    }

    /// The same for one that must not depend on the request.
    pub(super) fn constant(&self, directive: &Directive, text: &str) -> Result<String, Refused> {
        let value = self.require(directive, text)?;
        if value.matches('{').count() > text.replace("${", "").matches('{').count() {
            return Err(directive.refuse("the value depends on the request"));
        }
        Ok(value)
    }
}

fn split_name(text: &str) -> (&str, &str) {
    if let Some(braced) = text.strip_prefix('{').and_then(|rest| rest.split_once('}')) {
        return braced;
    }
    if text.starts_with(|c: char| c.is_ascii_digit()) {
        return text.split_at(1);
    }
    text.split_at(text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(text.len()))
}

/// The header that a variable such as `$http_x_user` reads.
pub(super) fn header_of(variable: &str, prefix: &str) -> Option<String> {
    let (name, rest) = split_name(variable.strip_prefix(prefix)?);
    rest.is_empty().then(|| name.to_ascii_lowercase().replace('_', "-"))
}

pub(super) fn template(directive: &Directive, text: &str) -> Result<Template, Refused> {
    Template::try_from(text.trim().to_owned()).map_err(|_| directive.invalid())
}
