//! The target that results from `strip_prefix`, `replace_prefix` or `rewrite`.

use std::borrow::Cow;

use percent_encoding::{percent_decode, utf8_percent_encode};
use seawall_proxy::path;

use super::outcome::Refusal;
use super::variables::{TARGET, Variables, split_target};
use crate::config::{Rewrite, Route};

/// Refuses a result with a dot segment: with `/files` replaced by `/public/`, `/files../x` would leave `/public`.
pub(super) fn rewritten<'a>(route: &Route, variables: &Variables<'a>) -> Result<Cow<'a, str>, Refusal> {
    let unchanged = Cow::Borrowed(variables.target);
    if !route.rewrites_path() {
        return Ok(unchanged);
    }

    let (path, query) = split_target(variables.target);
    let mut target = match &route.rewrite {
        Some(Rewrite { regex: Some(pattern), .. }) if !pattern.regex().is_match(&path::match_key(path)) => {
            return Ok(unchanged);
        }
        Some(rewrite) => substitute(rewrite, variables, query),
        None => replace_prefix(route, path) + query,
    };

    // WHATWG URL parsers would take the first segment for a host.
    if target.starts_with("/\\") {
        target.replace_range(1..2, "%5C");
    }

    let is_resolved = matches!(path::resolve(split_target(&target).0), Ok(Cow::Borrowed(_)));
    if !is_resolved {
        return Err(Refusal::bad("bad_target", "the rewritten path has a dot segment"));
    }
    Ok(Cow::Owned(target))
}

fn substitute(rewrite: &Rewrite, variables: &Variables<'_>, query: &str) -> String {
    let pattern = rewrite.regex.as_ref().or(variables.pattern);
    let rendered = Variables { pattern, ..*variables }.render(&rewrite.to);

    let mut target = String::from(if rendered.starts_with('/') { "" } else { "/" });
    target.extend(utf8_percent_encode(&rendered, TARGET));
    if rewrite.to.as_str().ends_with('?') {
        target.pop();
    } else if let Some(parameters) = query.strip_prefix('?').filter(|parameters| !parameters.is_empty()) {
        let separator = if target.contains('?') { "&" } else { "?" };
        target.extend([separator, parameters]);
    }
    target
}

fn replace_prefix(route: &Route, path: &str) -> String {
    let replacement = route.replace_prefix.as_deref().unwrap_or("/");
    let prefix = path::match_key(route.path_pattern());
    if route.path_starts_with.is_some() || route.path.is_some() {
        return format!("{replacement}{}", after_match(path, prefix.len()));
    }

    // Whole segments are joined by exactly one slash.
    match after_match(path, prefix.len() - usize::from(prefix.ends_with(b"/"))) {
        "" => replacement.to_owned(),
        rest => format!("{}{}", replacement.trim_end_matches('/'), path::strip_segments(rest, 0)),
    }
}

/// What follows the first `len` bytes of the path's [`path::match_key`], with its escapes.
fn after_match(path: &str, mut len: usize) -> &str {
    let mut rest = path.as_bytes();
    let mut previous = 0;
    while let Some(byte) = percent_decode(rest).next() {
        let is_merged = byte == b'/' && previous == b'/';
        if !is_merged {
            if len == 0 {
                break;
            }
            len -= 1;
        }

        previous = byte;
        rest = match rest {
            [b'%', high, low, after @ ..] if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() => after,
            _ => &rest[1..],
        };
    }
    str::from_utf8(rest).unwrap_or_default()
}
