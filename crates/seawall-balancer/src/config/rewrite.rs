//! Regular expressions over paths, and the rules that rewrite a path or a `Location`.

use regex::bytes::{Regex, RegexBuilder};
use serde::{Deserialize, Serialize};

use super::Template;

/// Bounds the work per byte of a path.
const COMPILED_BYTES_MAX: usize = 256 << 10;

/// A regular expression over the bytes of a decoded path. Matching takes time linear in the path.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Pattern(Regex);

impl Pattern {
    #[must_use]
    pub fn as_str(&self) -> &str {
        self.0.as_str()
    }

    pub(crate) fn regex(&self) -> &Regex {
        &self.0
    }

    /// Whether there is a group with this number or name.
    pub(super) fn has_group(&self, group: &str) -> bool {
        match group.parse::<usize>() {
            Ok(number) => number < self.0.captures_len(),
            Err(_) => self.0.capture_names().any(|name| name == Some(group)),
        }
    }
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Pattern) -> bool {
        self.as_str() == other.as_str()
    }
}

impl TryFrom<String> for Pattern {
    type Error = regex::Error;

    fn try_from(source: String) -> Result<Pattern, regex::Error> {
        // `.` matches every byte; otherwise `%0A` or `%FF` in a path would evade a rule with `.*`.
        let mut builder = RegexBuilder::new(&source);
        builder.unicode(false).dot_matches_new_line(true).size_limit(COMPILED_BYTES_MAX);
        builder.build().map(Pattern)
    }
}

impl From<Pattern> for String {
    fn from(pattern: Pattern) -> String {
        pattern.as_str().to_owned()
    }
}

/// Replaces the whole path.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rewrite {
    /// The paths to replace; by default all. Its groups take the place of `path_regex`'s in `to`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub regex: Option<Pattern>,
    /// The request's query is appended, unless this ends with `?`.
    pub to: Template,
}

/// Replaces the start of a backend's `Location`, or of the URL in its `Refresh`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LocationRewrite {
    pub from: Template,
    pub to: Template,
}
