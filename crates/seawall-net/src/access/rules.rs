//! Consul's ACL rules, which a registry token can have beside its scopes.
//!
//! Scopes only add up. Among rules the most specific one decides: that for the exact name, else the longest prefix. So
//! a rule can take away what a wider one gives.

use std::cmp::Reverse;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use ring::digest::{Context, SHA256, SHA256_OUTPUT_LEN};
use serde::{Deserialize, Serialize};

use super::{Level, Resource};

/// The only system that rules apply to.
pub(super) const SYSTEM: &str = "registry";

/// What a rule gives, in order of precedence among rules for the same name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Right {
    /// Reading.
    Read,
    /// Reading and writing.
    Write,
    /// Nothing.
    Deny,
}

impl Right {
    fn allows(self, level: Level) -> bool {
        self == Right::Write || (self == Right::Read && level <= Level::Read)
    }
}

/// The kind of resource that a rule is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum RuleKind {
    /// [`Resource::Acl`].
    Acl,
    /// [`Resource::Agent`].
    Agent,
    /// [`Resource::Event`].
    Event,
    /// [`Resource::Key`] and [`Resource::Tree`].
    Key,
    /// [`Resource::Node`].
    Node,
    /// [`Resource::Operator`].
    Operator,
    /// [`Resource::Query`].
    Query,
    /// [`Resource::Service`].
    Service,
    /// [`Resource::Session`].
    Session,
}

impl RuleKind {
    /// The kind and the name of `resource`. No rule is about [`Resource::Whole`].
    #[must_use]
    pub fn of(resource: Resource<'_>) -> Option<(RuleKind, &str)> {
        Some(match resource {
            Resource::Whole => return None,
            Resource::Acl => (RuleKind::Acl, ""),
            Resource::Agent(node) => (RuleKind::Agent, node),
            Resource::Event(name) => (RuleKind::Event, name),
            Resource::Key(key) | Resource::Tree(key) => (RuleKind::Key, key),
            Resource::Node(name) => (RuleKind::Node, name),
            Resource::Operator => (RuleKind::Operator, ""),
            Resource::Query(name) => (RuleKind::Query, name),
            Resource::Service(name) => (RuleKind::Service, name),
            Resource::Session(node) => (RuleKind::Session, node),
        })
    }

    /// Whether its rules take a name or a prefix.
    #[must_use]
    pub fn is_named(self) -> bool {
        !matches!(self, RuleKind::Acl | RuleKind::Operator)
    }
}

impl fmt::Display for RuleKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// One rule.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Rule {
    /// What it is about.
    pub kind: RuleKind,
    /// A name or a prefix.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// If not, `name` is a prefix.
    #[serde(default, rename = "exact", skip_serializing_if = "std::ops::Not::not")]
    pub is_exact: bool,
    /// What it gives.
    pub right: Right,
}

impl Rule {
    /// A rule for one name.
    #[must_use]
    pub fn exact(kind: RuleKind, name: &str, right: Right) -> Rule {
        Rule { kind, name: name.to_owned(), is_exact: true, right }
    }

    /// A rule for all names with a prefix, which is empty for a kind without names.
    #[must_use]
    pub fn prefix(kind: RuleKind, prefix: &str, right: Right) -> Rule {
        Rule { kind, name: prefix.to_owned(), is_exact: false, right }
    }

    /// Whether it applies to `name`.
    #[must_use]
    pub fn matches(&self, name: &str) -> bool {
        if self.is_exact { self.name == name } else { name.starts_with(&self.name) }
    }

    /// In this order, a prefix comes before every rule inside it.
    fn selector(&self) -> (RuleKind, &str, bool) {
        (self.kind, &self.name, self.is_exact)
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.kind)?;
        if self.kind.is_named() {
            write!(f, "{}:{:?}", if self.is_exact { "" } else { "_prefix" }, self.name)?;
        }
        f.write_str("=")?;
        self.right.serialize(f)
    }
}

/// The merged rules of a token. Cloning, comparing and hashing take constant time, so they can key a cache.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(from = "Unsorted")]
pub struct Rules {
    /// Sorted by selector, with one rule for each.
    list: Arc<[Rule]>,
    /// The right where no rule matches. Never stored: it depends on the port and on the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    default: Option<Right>,
    /// Of `list`.
    #[serde(skip)]
    sha256: [u8; SHA256_OUTPUT_LEN],
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Unsorted {
    list: Vec<Rule>,
    default: Option<Right>,
}

impl From<Unsorted> for Rules {
    fn from(Unsorted { list, default }: Unsorted) -> Rules {
        Rules { default, ..Rules::from_iter(list) }
    }
}

impl Default for Rules {
    fn default() -> Rules {
        Rules::from_iter(Vec::<Rule>::new())
    }
}

impl PartialEq for Rules {
    fn eq(&self, other: &Rules) -> bool {
        self.sha256 == other.sha256 && self.default == other.default
    }
}

impl Eq for Rules {}

impl Hash for Rules {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write(&self.sha256);
        self.default.hash(state);
    }
}

impl FromIterator<Rule> for Rules {
    fn from_iter<I: IntoIterator<Item = Rule>>(rules: I) -> Rules {
        let mut list = Vec::from_iter(rules);
        list.sort_by(|a, b| (a.selector(), Reverse(a.right)).cmp(&(b.selector(), Reverse(b.right))));
        list.dedup_by(|a, b| a.selector() == b.selector());

        let mut context = Context::new(&SHA256);
        for Rule { kind, name, is_exact, right } in &list {
            context.update(&[*kind as u8, u8::from(*is_exact), *right as u8]);
            context.update(&name.len().to_le_bytes());
            context.update(name.as_bytes());
        }
        let mut sha256 = [0; SHA256_OUTPUT_LEN];
        sha256.copy_from_slice(context.finish().as_ref());

        Rules { list: list.into(), default: None, sha256 }
    }
}

impl Rules {
    /// The rules by kind and name. A prefix comes before every rule inside it.
    #[must_use]
    pub fn as_slice(&self) -> &[Rule] {
        &self.list
    }

    /// These rules with `right` where none matches, except on the ACLs: Consul's default policy `allow`.
    #[must_use]
    pub fn with_default(&self, right: Right) -> Rules {
        Rules { default: Some(right), ..self.clone() }
    }

    /// The rule that decides about `name`.
    #[must_use]
    pub fn find(&self, kind: RuleKind, name: &str) -> Option<&Rule> {
        let end = self.list.partition_point(|rule| rule.selector() <= (kind, name, true));
        most_specific(&self.list[..end], kind, name)
    }

    /// Whether they grant `level` on all of `resource`.
    #[must_use]
    pub fn allows(&self, level: Level, resource: Resource<'_>) -> bool {
        if let Resource::Tree(prefix) = resource {
            return self.allows_all(level, RuleKind::Key, prefix);
        }
        RuleKind::of(resource).is_some_and(|(kind, name)| self.decide(self.find(kind, name), kind, level))
    }

    /// Whether they grant `level` on every name with this prefix.
    #[must_use]
    pub fn allows_all(&self, level: Level, kind: RuleKind, prefix: &str) -> bool {
        let end = self.list.partition_point(|rule| rule.selector() <= (kind, prefix, false));
        let (before, after) = self.list.split_at(end);
        let mut inside = after.iter().take_while(|rule| rule.kind == kind && rule.name.starts_with(prefix));

        self.decide(most_specific(before, kind, prefix), kind, level)
            && inside.all(|rule| rule.right.allows(level))
    }

    /// Whether a request of this level can succeed. A read always can, if only with an empty result.
    pub(super) fn allows_some(&self, level: Level) -> bool {
        let mut rights = self.list.iter().map(|rule| rule.right).chain(self.default);
        level <= Level::Read || rights.any(|right| right == Right::Write)
    }

    /// Whether some rule gives less than `right`.
    pub(crate) fn restricts(&self, right: Right) -> bool {
        self.list.iter().any(|rule| rule.right != Right::Write && rule.right != right)
    }

    /// Whether these grant everything that `other` does.
    #[must_use]
    pub fn includes(&self, other: &Rules) -> bool {
        // A decision changes only at a rule's name, or directly inside it.
        let is_included_at = |rule: &Rule| {
            let inside = format!("{}{}", rule.name, char::MAX);
            [&rule.name, &inside].into_iter().all(|name| {
                let allows =
                    |rules: &Rules, level| rules.decide(rules.find(rule.kind, name), rule.kind, level);
                [Level::Read, Level::Write]
                    .into_iter()
                    .all(|level| allows(self, level) || !allows(other, level))
            })
        };
        self == other
            || (self.default == other.default && self.list.iter().chain(other.as_slice()).all(is_included_at))
    }

    fn decide(&self, rule: Option<&Rule>, kind: RuleKind, level: Level) -> bool {
        let default = self.default.filter(|_| kind != RuleKind::Acl);
        rule.map(|rule| rule.right).or(default).is_some_and(|right| right.allows(level))
    }
}

/// `rules` ends where `name` would be sorted in.
fn most_specific<'a>(rules: &'a [Rule], kind: RuleKind, name: &str) -> Option<&'a Rule> {
    rules.iter().rev().take_while(|rule| rule.kind == kind).find(|rule| rule.matches(name))
}
