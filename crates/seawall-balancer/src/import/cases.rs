//! The conditions of `if` and `limit_except`, and the combinations of method and headers that decide them.

use std::collections::{BTreeMap, BTreeSet};

use seawall_proxy::fields;

use super::directive::Directive;
use super::variables::header_of;

/// Each header at least doubles a location's routes. Conditions on further headers stay undecided.
const CASES_MAX: usize = 64;
const METHODS_MAX: usize = 32;
const KNOWN_METHODS: &str =
    "GET HEAD POST PUT DELETE OPTIONS PATCH TRACE MKCOL COPY MOVE PROPFIND PROPPATCH LOCK UNLOCK";
/// Stands for a method or a value that no condition names.
pub(super) const OTHER: &str = "\0";

/// `if (LEFT OPERATOR RIGHT)`. The parts that it lacks are empty.
pub(super) struct Condition<'a> {
    pub(super) left: &'a str,
    /// Without `!`.
    pub(super) operator: &'a str,
    pub(super) is_negated: bool,
    pub(super) right: &'a str,
}

impl<'a> Condition<'a> {
    /// `None` for a test of a file, and for other directives.
    pub(super) fn of(directive: &'a Directive) -> Option<Condition<'a>> {
        if directive.name != "if" {
            return None;
        }

        let mut words = directive.words();
        let last = words.pop()?.strip_suffix(')')?;
        if !last.is_empty() {
            words.push(last);
        }
        let first = words.first().copied()?.strip_prefix('(')?;
        if first.is_empty() {
            words.remove(0);
        } else {
            words[0] = first;
        }

        match words[..] {
            [left] => Some(Condition { left, operator: "", is_negated: false, right: "" }),
            [left, operator, right] => Some(Condition {
                left,
                operator: operator.trim_start_matches('!'),
                is_negated: operator.starts_with('!'),
                right,
            }),
            _ => None,
        }
    }

    /// The constant that it compares with, if a route can match that.
    pub(super) fn constant(&self) -> Option<&'a str> {
        Some(self.right)
            .filter(|right| self.operator == "=" && !right.is_empty() && !right.contains(['$', '*']))
    }

    /// The methods that it names, unless it may match others too.
    pub(super) fn methods(&self) -> Option<Vec<String>> {
        let text = self.right.replace("(?:", "(").to_ascii_uppercase();
        let words = text.split(['^', '$', '(', ')', '|']).filter(|word| !word.is_empty());
        let mut methods: Vec<String> = words.map(str::to_owned).collect();
        let is_list = methods
            .iter()
            .all(|method| method.len() >= 3 && method.bytes().all(|byte| byte.is_ascii_uppercase()));

        // Without anchors, a word also matches the methods that contain it.
        if self.operator.starts_with('~') {
            let contains_word = |known: &&str| methods.iter().any(|word| known.contains(word.as_str()));
            let longer: Vec<&str> = KNOWN_METHODS.split(' ').filter(contains_word).collect();
            methods.extend(longer.into_iter().map(str::to_owned));
        }
        (self.left == "$request_method" && is_list).then_some(methods)
    }
}

/// The methods that a `limit_except` does not apply to.
pub(super) fn excepted_methods(directive: &Directive) -> Vec<String> {
    let mut methods: Vec<String> = directive.args.iter().map(|method| method.to_ascii_uppercase()).collect();
    if methods.iter().any(|method| method == "GET") {
        methods.push("HEAD".to_owned());
    }
    methods
}

/// A method or a header's value: one of those that conditions name, or [`OTHER`].
#[derive(Clone)]
pub(super) struct Choice {
    pub(super) value: String,
    named: BTreeSet<String>,
}

impl Choice {
    fn all(named: &BTreeSet<String>) -> Vec<Choice> {
        let values = named.iter().map(String::as_str).chain([OTHER]);
        values.map(|value| Choice { value: value.to_owned(), named: named.clone() }).collect()
    }

    /// The value, if it is certain how it compares with each of `others`.
    pub(super) fn among(&self, others: &[String]) -> Option<&str> {
        let is_certain = self.value != OTHER || others.iter().all(|other| self.named.contains(other));
        is_certain.then_some(self.value.as_str())
    }
}

#[derive(Clone)]
pub(super) struct Case {
    pub(super) method: Choice,
    pub(super) headers: BTreeMap<String, Choice>,
}

impl Case {
    pub(super) fn is_only_one(&self) -> bool {
        self.method.named.is_empty() && self.headers.is_empty()
    }
}

/// Every combination, so that the most specific route that matches a request is the one for exactly its case. The
/// last has no conditions.
pub(super) fn all(blocks: &[&Directive]) -> Vec<Case> {
    let mut methods: BTreeSet<String> = BTreeSet::new();
    let mut headers: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for directive in blocks.iter().flat_map(|block| &block.block) {
        if directive.name == "limit_except" {
            methods.extend(excepted_methods(directive));
        }
        let Some(condition) = Condition::of(directive) else { continue };
        methods.extend(condition.methods().unwrap_or_default());

        let header =
            header_of(condition.left, "$http_").filter(|name| name == "upgrade" || !fields::is_managed(name));
        if let Some((name, value)) = header.zip(condition.constant()) {
            headers.entry(name).or_default().insert(value.to_owned());
        }
    }

    let methods: BTreeSet<String> = methods.into_iter().take(METHODS_MAX).collect();
    let mut cases: Vec<Case> =
        Choice::all(&methods).into_iter().map(|method| Case { method, headers: BTreeMap::new() }).collect();
    for (name, values) in headers {
        if cases.len() * (values.len() + 1) > CASES_MAX {
            continue;
        }
        for mut case in std::mem::take(&mut cases) {
            for choice in Choice::all(&values) {
                case.headers.insert(name.clone(), choice);
                cases.push(case.clone());
            }
        }
    }
    cases
}
