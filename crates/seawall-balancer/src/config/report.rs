//! Collects the errors of a validation.

use std::fmt::Display;

use super::units::Timeout;

/// The length of a DNS label, since the registry also serves services' names by DNS.
const NAME_LEN_MAX: usize = 63;

/// Collects the errors below one key.
pub(super) struct Report<'a> {
    prefix: String,
    errors: &'a mut Vec<String>,
}

impl<'a> Report<'a> {
    pub(super) fn new(prefix: &str, errors: &'a mut Vec<String>) -> Report<'a> {
        Report { prefix: prefix.to_owned(), errors }
    }

    pub(super) fn within(&mut self, key: &str) -> Report<'_> {
        Report { prefix: format!("{}.{key}", self.prefix), errors: self.errors }
    }

    /// Adds `KEY: advice`.
    pub(super) fn error(&mut self, message: impl Display) {
        self.errors.push(format!("{}.{message}", self.prefix));
    }

    pub(super) fn require(&mut self, is_valid: bool, message: impl Display) {
        if !is_valid {
            self.error(message);
        }
    }

    /// Adds the problems of the policy at `key`.
    pub(super) fn policy(&mut self, key: &str, problems: impl IntoIterator<Item = String>) {
        problems.into_iter().for_each(|problem| self.error(format!("{key}.{problem}")));
    }

    pub(super) fn positive(&mut self, key: &str, timeout: Option<Timeout>) {
        self.require(
            timeout.is_none_or(|timeout| !timeout.0.is_zero()),
            format_args!("{key}: use a positive duration, such as \"1s\"; with 0 it would pass at once"),
        );
    }

    pub(super) fn check_name(&mut self, key: &str, name: &str) {
        let is_valid = (1..=NAME_LEN_MAX).contains(&name.len())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
        self.require(
            is_valid,
            format_args!("{key}: invalid name {name:?}; use at most 63 letters, digits, '-', '_' or '.'"),
        );
    }
}
