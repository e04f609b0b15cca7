//! The environment of a process that the local driver starts.
//!
//! Seawall's own environment can hold its database password and storage keys, under any name. So a user's program gets
//! a short list of variables, as under systemd, and not all but the known secrets.

use std::ffi::OsString;

/// What programs expect of a login. A final `*` stands for any ending.
const ALWAYS: &[&str] =
    &["PATH", "HOME", "USER", "LOGNAME", "SHELL", "LANG", "LANGUAGE", "LC_*", "TZ", "TMPDIR"];

pub(in crate::scaling) type Environment = Vec<(OsString, OsString)>;

/// The operator's variables that every application gets.
pub(super) fn login() -> Environment {
    matching(ALWAYS)
}

/// The operator's variables that one of `patterns` names.
pub(super) fn matching(patterns: &[impl AsRef<str>]) -> Environment {
    std::env::vars_os().filter(|(name, _)| matches_any(patterns, &name.to_string_lossy())).collect()
}

fn matches_any(patterns: &[impl AsRef<str>], name: &str) -> bool {
    patterns.iter().any(|pattern| matches(pattern.as_ref(), name))
}

fn matches(pattern: &str, name: &str) -> bool {
    pattern.strip_suffix('*').map_or(pattern == name, |prefix| name.starts_with(prefix))
}
