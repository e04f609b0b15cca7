//! Parses and validates policy files: named policies of every kind in one TOML schema.
//!
//! ```toml
//! [policy.breaker.ranking]             # [policy.KIND.NAME], [degradation.NAME]
//! preset = "failure-count-slow-close"  # base values; without it, the kind's defaults
//! open = { for = "20s" }               # overrides
//!
//! [policy.call.ranking]                # combines the policies for calls to one callee
//! timeout = "150ms"
//! breaker = "ranking"                  # defined in this file, or a preset
//! fallback = "chronological"
//! calls = ["graph"]
//! [policy.call.graph]
//!
//! [[degradation.feed.level]]
//! level = 1
//! name = "ranking degraded"
//! enter = "p95(ranking) > 100ms for 10s or breaker(ranking) != closed"
//! exit = "p95(ranking) < 60ms for 30s"
//! effects = ["ranking=light"]
//! ```
//! [`parse`] returns a [`Set`], or every problem in the text with its line number. `ladder` and `rung` are
//! accepted for `degradation` and `level`.
//!
//! ## Why calls have their own table
//!
//! One breaker policy can serve many callees, so timeouts, fallbacks and budgets do not belong in it.
//! Conflicts also arise *between* tables: a 50 ms timeout with a 100 ms latency trigger, a fallback to a
//! database without a concurrency limit, or three services whose retries multiply to 4 × 3 × 4 = 48 calls. A
//! call table gathers the settings for one callee, where such conflicts can be detected.
//!
//! ## Errors and warnings
//!
//! An on-call operator must be able to trust the file. A setting that **can never take effect**, or is
//! **always harmful** when it does, is an error and prevents start-up:
//!
//! - a degradation level triggered by a latency above the call's timeout;
//! - a degradation level without a gap between its enter and exit thresholds;
//! - a backoff schedule with fewer delays than retries;
//! - attempt timeouts that add up to more than the deadline;
//! - a fallback to another callee without its own bulkhead;
//! - retries on overload without a budget;
//! - retries or hedges of calls that are not idempotent;
//! - a hedge without a budget;
//! - a probe that may take longer than the breaker waits for it;
//! - a cycle of calls, or a reference to an undefined name.
//!
//! A problem that **depends on the request rate** is a warning, because the author may know the rate:
//! amplification above 3 (only if every attempt fails), a breaker window shorter than two attempts (one
//! caller never trips it, a hundred do), an open time shorter than the window (at high rates it trips at
//! once), unused backoff delays, and an unreachable alternative in a condition that has a reachable one.
//!
//! An unmodified preset is never reported. A policy based on one is checked for what it overrides.
//!
//! This module does no file I/O and resolves no includes. It does not know request rates, and does not judge
//! whether a valid number is a good choice.

mod call;
mod conflicts;
mod kind;
mod locations;
mod merge;
mod problem;
mod set;
mod spelling;
mod suggest;
mod worst_case;

use std::collections::BTreeSet;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

pub use self::call::{Call, Fallback, FallbackTarget};
pub use self::conflicts::CALLS_DEPTH_MAX;
use self::kind::{KINDS, Kind, Policy};
use self::locations::Locations;
use self::merge::{FieldError, one_line};
use self::problem::Finding;
pub use self::problem::{Problem, Severity};
pub use self::set::{Entry, Set};
use self::suggest::{did_you_mean, nearest};
use crate::alias;

/// Maximum size of the text in bytes. A typical policy takes about 300.
pub const TEXT_MAX: usize = 1 << 20;
/// Maximum number of policies in one text. All presets together are fewer than 100.
pub const POLICIES_MAX: usize = 1_000;
/// Maximum number of values in one policy. The largest preset, with five degradation levels, has 40.
pub const VALUES_MAX: usize = 1_000;
/// Maximum length of a name in characters.
pub const NAME_MAX: usize = 64;
/// Maximum number of problems reported at once.
pub const PROBLEMS_MAX: usize = 100;

/// A successfully parsed policy file.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Loaded {
    /// The policies.
    pub set: Set,
    /// Warnings, sorted by line.
    pub warnings: Vec<Problem>,
}

/// Parses a file that contains only policies. `file_name` is used in problem reports.
///
/// # Errors
/// Returns all problems, including warnings, sorted by line. Beyond [`PROBLEMS_MAX`], a final entry says that
/// the list was truncated.
pub fn parse(text: &str, file_name: &str) -> Result<Loaded, Vec<Problem>> {
    load(text, file_name, true)
}

/// Like [`parse`], for policies inside a configuration file. Other tables are ignored.
pub fn parse_within(text: &str, file_name: &str) -> Result<Loaded, Vec<Problem>> {
    load(text, file_name, false)
}

fn load(text: &str, file_name: &str, policies_only: bool) -> Result<Loaded, Vec<Problem>> {
    let problem = |line: usize, Finding { key, message, severity }: Finding| Problem {
        file: file_name.to_owned(),
        line,
        key,
        message,
        severity,
    };
    if text.len() > TEXT_MAX {
        let message = format!("the file must be at most {TEXT_MAX} bytes, but has {}", text.len());
        return Err(vec![problem(1, Finding::error("", message))]);
    }
    let mut root = match DeTable::parse(text) {
        Ok(root) => root.into_inner(),
        Err(error) => {
            let line = error.span().map_or(1, |span| Locations::lines_only(text).line_at(span.start));
            return Err(vec![problem(line, Finding::error("", one_line(error.message())))]);
        }
    };
    spelling::normalize(&mut root);
    let mut loader = Loader { locations: Locations::new(text, &root), ..Loader::default() };
    loader.load_file(&root, policies_only);
    let Loader { locations, mut set, mut findings, invalid, .. } = loader;
    let reported_keys: BTreeSet<String> = findings.iter().map(|finding| finding.key.clone()).collect();
    let contradictions = conflicts::find(&set, &invalid, |key| locations.contains(key));
    // Skip cross-policy findings for keys that already have an error.
    findings.extend(contradictions.into_iter().filter(|finding| !reported_keys.contains(&finding.key)));

    let has_errors = findings.iter().any(|finding| finding.severity == Severity::Error);
    if !has_errors {
        set.set_warnings(findings.clone());
    }
    let mut problems: Vec<Problem> =
        findings.into_iter().map(|finding| problem(locations.line_of(&finding.key), finding)).collect();
    problems.sort_by(|a, b| (a.line, &a.key, a.severity).cmp(&(b.line, &b.key, b.severity)));
    if problems.len() > PROBLEMS_MAX {
        problems.truncate(PROBLEMS_MAX);
        let line = problems[PROBLEMS_MAX - 1].line;
        problems.push(problem(line, Finding::error("", "too many problems to list; fix these first")));
    }
    if has_errors { Err(problems) } else { Ok(Loaded { set, warnings: problems }) }
}

#[derive(Default)]
struct Loader {
    locations: Locations,
    set: Set,
    findings: Vec<Finding>,
    /// Full names of the policies that failed to parse.
    invalid: BTreeSet<String>,
    policy_count: usize,
}

impl Loader {
    fn load_file(&mut self, root: &DeTable<'_>, policies_only: bool) {
        for (key, value) in root {
            match key.get_ref().as_ref() {
                "policy" => self.load_kinds(value),
                "degradation" => self.load_section("degradation", value),
                "ladder" => self.reject_duplicates(value),
                other if policies_only => {
                    self.error(other, "unknown table; use [policy.KIND.NAME] or [[degradation.NAME.level]]");
                }
                _ => {}
            }
        }
    }

    /// Reports what [`spelling::normalize`] had to leave under `ladder`.
    fn reject_duplicates(&mut self, value: &Spanned<DeValue<'_>>) {
        let DeValue::Table(policies) = value.get_ref() else {
            return self.error("ladder", "use a table with a name, such as [degradation.mine]");
        };
        for name in policies.keys().map(Spanned::get_ref) {
            let message =
                format!("this is the older spelling of [degradation.{name}]; keep only one of them");
            self.error(&format!("ladder.{name}"), message);
        }
    }

    /// Loads `[policy.KIND.NAME]` tables.
    fn load_kinds(&mut self, value: &Spanned<DeValue<'_>>) {
        let DeValue::Table(kinds) = value.get_ref() else {
            return self.error("policy", "use tables such as [policy.breaker.NAME]");
        };
        for (kind, value) in kinds {
            let section = format!("policy.{}", kind.get_ref());
            if KINDS.iter().any(|kind| kind.section() == section) {
                self.load_section(&section, value);
                continue;
            }
            let known =
                KINDS.iter().filter(|kind| kind.section().starts_with("policy.")).map(|kind| kind.name());
            let known: Vec<&str> = known.collect();
            let suggestion = did_you_mean(&nearest(kind.get_ref(), known.iter().copied()));
            self.error(&section, format!("use one of {}{suggestion}", known.join(", ")));
        }
    }

    /// Loads all policies of one kind.
    fn load_section(&mut self, section: &str, value: &Spanned<DeValue<'_>>) {
        let Some(kind) = KINDS.iter().copied().find(|kind| kind.section() == section) else { return };
        let DeValue::Table(tables) = value.get_ref() else {
            return self.error(section, format!("use a table with a name, such as [{section}.mine]"));
        };
        for (name, value) in tables {
            let name = name.get_ref().as_ref();
            let key = format!("{section}.{name}");
            self.policy_count += 1;
            if self.policy_count > POLICIES_MAX {
                return self.error(&key, format!("use at most {POLICIES_MAX} policies"));
            }
            self.load_policy(kind, name, &key, value);
        }
    }

    fn load_policy(&mut self, kind: &'static dyn Kind, name: &str, key: &str, value: &Spanned<DeValue<'_>>) {
        if !is_valid_name(name) {
            self.error(key, format!("use a name of 1 to {NAME_MAX} characters a-z, 0-9 and -"));
        }
        // Only older preset names are reserved. A policy may take a current one, and then hides that preset.
        if alias::resolve(kind.name(), name) != name {
            self.error(key, "this name is reserved for a preset; use another name");
        }
        let DeValue::Table(overrides) = value.get_ref() else {
            return self.error(key, format!("use a table, such as [{key}]"));
        };
        // Bound the size: the whole policy is deserialized again after each error.
        let is_too_large = count_values(value.get_ref()) > VALUES_MAX;
        if is_too_large {
            self.error(key, format!("use at most {VALUES_MAX} values in one policy"));
        }
        match (!is_too_large).then(|| self.read_policy(kind, key, overrides.clone())).flatten() {
            Some(policy) => self.set.insert(kind, name, policy),
            None => {
                self.invalid.insert(format!("{}.{name}", kind.name()));
            }
        }
    }

    /// Deserializes one policy; `None` if any field is invalid. The valid fields are still checked.
    fn read_policy(&mut self, kind: &dyn Kind, key: &str, mut overrides: DeTable<'_>) -> Option<Policy> {
        if overrides.contains_key("level")
            && kind.name() == "degradation"
            && overrides.remove("rung").is_some()
        {
            let message = "this is the older spelling of `level`; keep only one of them";
            self.error(&format!("{key}.rung"), message);
        }
        let base = overrides.remove("preset").map(|preset| self.preset(kind, key, &preset));
        let is_known = base.as_ref().is_none_or(Option::is_some);
        let base = base.flatten().unwrap_or_else(|| kind.default());
        // One more than is reported, to detect truncation.
        let max_errors = (PROBLEMS_MAX + 1).saturating_sub(self.findings.len());
        let (policy, errors) = merge::with_overrides(kind, &base, overrides, max_errors);
        let is_valid = is_known && errors.is_empty();
        let mut invalid_keys = Vec::new();
        for FieldError { span, message } in errors {
            let error_key = span.and_then(|span| self.locations.key_of(&span).map(str::to_owned));
            let error_key = error_key.unwrap_or_else(|| key.to_owned());
            self.error(&error_key, message.as_str());
            if !message.starts_with("unknown field") {
                invalid_keys.push(error_key);
            }
        }
        let policy = policy?;
        for problem in kind.check(&policy) {
            let (field, message) = problem.split_once(": ").unwrap_or(("", &problem));
            let error_key = if field.is_empty() { key.to_owned() } else { format!("{key}.{field}") };
            // Skip errors that may only result from an invalid sibling having been dropped or reset to its
            // base value.
            if !invalid_keys.iter().any(|invalid_key| {
                parent_key(invalid_key) == parent_key(&error_key) || invalid_key.starts_with(&error_key)
            }) {
                self.error(&error_key, message);
            }
        }
        is_valid.then_some(policy)
    }

    fn preset(&mut self, kind: &dyn Kind, key: &str, preset: &Spanned<DeValue<'_>>) -> Option<Policy> {
        let known = kind.presets();
        let name = preset.get_ref().as_str().unwrap_or_default();
        let policy = kind.preset(name);
        if policy.is_none() {
            let message = match nearest(name, known.iter().copied()).as_slice() {
                _ if known.is_empty() => format!("remove this key: {} policies have no presets", kind.name()),
                [] => format!("use one of {}", known.join(", ")),
                similar => format!("unknown preset {name:?}; use one of {}", similar.join(", ")),
            };
            self.error(&format!("{key}.preset"), message);
        }
        policy
    }

    fn error(&mut self, key: &str, message: impl Into<String>) {
        self.findings.push(Finding::error(key, message));
    }
}

fn is_valid_name(name: &str) -> bool {
    let is_allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
    (1..=NAME_MAX).contains(&name.len()) && name.bytes().all(is_allowed)
}

/// Counts values recursively.
fn count_values(value: &DeValue<'_>) -> usize {
    match value {
        DeValue::Array(array) => array.iter().map(|element| count_values(element.get_ref())).sum(),
        DeValue::Table(table) => table.values().map(|value| count_values(value.get_ref())).sum(),
        _ => 1,
    }
}

/// The key of the enclosing table or array.
fn parent_key(key: &str) -> &str {
    key.rfind(['.', '[']).map_or("", |end| &key[..end])
}

#[allow(deprecated, reason = "re-exports the deprecated names")]
pub use self::call::Elsewhere;
