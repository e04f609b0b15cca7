//! What a token may do: `SYSTEM:LEVEL`. In the registry, a scope may be limited to names (`:key:PREFIX`,
//! `:exact-service:NAME`) or to one area of the API (`:acl`).

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::systems::{self, SHARDED};

/// The systems that a scope can name. `all` stands for each of them.
pub const SYSTEMS: [&str; SHARDED.len() + 3] = systems::names(&["registry", "balancer"], &["operator"]);
const ALL: &str = "all";

/// Each level includes the ones before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Level {
    /// Read `/metrics`, and no data.
    Metrics,
    /// Read data and status.
    Read,
    /// Create, change and delete data.
    Write,
    /// Operate the system: configuration, snapshots, schemas, degradation levels and accounts.
    Admin,
}

impl Level {
    const ALL: [Level; 4] = [Level::Metrics, Level::Read, Level::Write, Level::Admin];

    /// The level as written in a scope.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Level::Metrics => "metrics",
            Level::Read => "read",
            Level::Write => "write",
            Level::Admin => "admin",
        }
    }
}

/// The part of a system that a request touches or a scope covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Resource<'a> {
    /// Everything in the system.
    Whole,
    /// One registry key.
    Key(&'a str),
    /// All registry keys with this prefix.
    Tree(&'a str),
    /// One registry service.
    Service(&'a str),
    /// One node of the registry's catalog, with its node checks.
    Node(&'a str),
    /// The registry's events with this name.
    Event(&'a str),
    /// The registry's prepared query with this name.
    Query(&'a str),
    /// The registry's ACL tokens and policies.
    Acl,
    /// The membership and health of the registry's own cluster.
    Operator,
    /// The registry's sessions on this node. Only a rule can name them.
    Session(&'a str),
    /// The registry's server or agent with this node name. Only a rule can name it.
    Agent(&'a str),
}

/// The kinds of name to which a scope can be limited.
const KINDS: [&str; 5] = ["key", "service", "node", "event", "query"];
const EXACT: &str = "exact-";

/// An alias, because serde would try to borrow a field of type `&str` from its input.
type SystemName = &'static str;

/// One permission of a token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Hash)]
#[serde(try_from = "String", into = "String")]
pub struct Scope {
    system: SystemName,
    level: Level,
    limit: Limit,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Limit {
    None,
    /// `kind` is one of [`KINDS`]. Unless `is_exact`, `name` is a prefix.
    Names {
        kind: &'static str,
        name: String,
        is_exact: bool,
    },
    Acl,
    Operator,
    /// Only what the registry shows to every valid token.
    Own,
}

impl Limit {
    fn parse(level: Level, word: &str, name: Option<&str>) -> Option<Limit> {
        match (level, word, name) {
            (Level::Read | Level::Admin, "acl", None) => Some(Limit::Acl),
            (Level::Read | Level::Admin, "operator", None) => Some(Limit::Operator),
            (Level::Read, "self", None) => Some(Limit::Own),
            (Level::Read | Level::Write, _, Some(name)) => {
                let exact = word.strip_prefix(EXACT);
                let kind = KINDS.into_iter().find(|kind| *kind == exact.unwrap_or(word))?;
                Some(Limit::Names { kind, name: name.to_owned(), is_exact: exact.is_some() })
            }
            _ => None,
        }
    }

    /// Whether this covers the name `other` or, unless `is_one`, every name with that prefix.
    fn covers(&self, other_kind: &str, other: &str, is_one: bool) -> bool {
        match self {
            Limit::Names { kind, name, is_exact } if *kind == other_kind => {
                if *is_exact {
                    is_one && other == name
                } else {
                    other.starts_with(name)
                }
            }
            limit => *limit == Limit::None,
        }
    }
}

impl Scope {
    /// `all:admin`.
    pub const EVERYTHING: Scope = Scope { system: ALL, level: Level::Admin, limit: Limit::None };

    /// Whether this scope grants `level` on all of `resource`.
    #[must_use]
    pub fn allows(&self, system: &str, level: Level, resource: Resource<'_>) -> bool {
        self.allows_some(system, level)
            && match resource {
                Resource::Whole | Resource::Session(_) | Resource::Agent(_) => self.limit == Limit::None,
                Resource::Key(name) => self.limit.covers("key", name, true),
                Resource::Tree(prefix) => self.limit.covers("key", prefix, false),
                Resource::Service(name) => self.limit.covers("service", name, true),
                Resource::Node(name) => self.limit.covers("node", name, true),
                Resource::Event(name) => self.limit.covers("event", name, true),
                Resource::Query(name) => self.limit.covers("query", name, true),
                Resource::Acl => matches!(self.limit, Limit::None | Limit::Acl),
                Resource::Operator => matches!(self.limit, Limit::None | Limit::Operator),
            }
    }

    /// Whether this scope grants everything that `other` does.
    #[must_use]
    pub fn includes(&self, other: &Scope) -> bool {
        self.allows_some(other.system, other.level)
            && match &other.limit {
                Limit::Names { kind, name, is_exact } => self.limit.covers(kind, name, *is_exact),
                Limit::Own => true,
                limit => self.limit == Limit::None || self.limit == *limit,
            }
    }

    /// Whether this scope grants `level` on any key of `system`.
    #[must_use]
    pub fn allows_some_key(&self, system: &str, level: Level) -> bool {
        self.allows_some(system, level)
            && matches!(self.limit, Limit::None | Limit::Names { kind: "key", .. })
    }

    /// Whether this scope grants `level` on any node of `system`.
    #[must_use]
    pub fn allows_some_node(&self, system: &str, level: Level) -> bool {
        self.allows_some(system, level)
            && matches!(self.limit, Limit::None | Limit::Names { kind: "node", .. })
    }

    /// Whether this scope grants `level` on any part of `system`.
    #[must_use]
    pub fn allows_some(&self, system: &str, level: Level) -> bool {
        (self.system == ALL || self.system == system) && self.level >= level
    }
}

impl FromStr for Scope {
    type Err = String;

    fn from_str(text: &str) -> Result<Scope, String> {
        let invalid = |advice: &str| format!("invalid scope {text:?}: {advice}");
        let mut parts = text.splitn(4, ':');
        let (system, level) = (parts.next(), parts.next());
        let system =
            SYSTEMS.into_iter().chain([ALL]).find(|name| Some(*name) == system).ok_or_else(|| {
                invalid(&format!("use SYSTEM:LEVEL, where SYSTEM is {} or {ALL}", SYSTEMS.join(", ")))
            })?;
        let level = Level::ALL.into_iter().find(|known| Some(known.as_str()) == level);
        let level =
            level.ok_or_else(|| invalid("use SYSTEM:LEVEL, where LEVEL is metrics, read, write or admin"))?;
        let limit = match parts.next() {
            None => Some(Limit::None),
            Some(word) => Limit::parse(level, word, parts.next()).filter(|_| system == "registry"),
        };
        let limit = limit.ok_or_else(|| {
            invalid(&format!(
                "only registry:read and registry:write take :KIND:PREFIX or :{EXACT}KIND:NAME, where KIND is {}; \
                 registry:read and registry:admin take :acl or :operator",
                KINDS.join(", ")
            ))
        })?;
        Ok(Scope { system, level, limit })
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.system, self.level.as_str())?;
        match &self.limit {
            Limit::None => Ok(()),
            Limit::Names { kind, name, is_exact } => {
                write!(f, ":{}{kind}:{name}", if *is_exact { EXACT } else { "" })
            }
            Limit::Acl => f.write_str(":acl"),
            Limit::Operator => f.write_str(":operator"),
            Limit::Own => f.write_str(":self"),
        }
    }
}

impl TryFrom<String> for Scope {
    type Error = String;

    fn try_from(text: String) -> Result<Scope, String> {
        text.parse()
    }
}

impl From<Scope> for String {
    fn from(scope: Scope) -> String {
        scope.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::Level::{Admin, Metrics, Read, Write};
    use super::Resource::{Acl, Key, Node, Operator, Service, Tree, Whole};
    use super::*;

    #[test]
    fn scope_covers_its_system_lower_levels_and_prefix() {
        for (text, system, level, resource, expected) in [
            ("links:write", "links", Read, Whole, true),
            ("links:write", "links", Admin, Whole, false),
            ("links:admin", "graph", Metrics, Whole, false),
            ("all:metrics", "graph", Metrics, Whole, true),
            ("all:metrics", "graph", Read, Whole, false),
            ("registry:read", "registry", Read, Key("a"), true),
            ("registry:write:key:app:1/", "registry", Write, Key("app:1/a"), true),
            ("registry:write:key:app/", "registry", Read, Key("ap"), false),
            ("registry:write:key:app", "registry", Read, Service("app"), false),
            ("registry:write:key:", "registry", Read, Whole, false),
            ("registry:read:service:web", "registry", Read, Service("web-2"), true),
            ("registry:read:exact-service:web", "registry", Read, Service("web-2"), false),
            ("registry:read:exact-service:web", "registry", Read, Service("web"), true),
            ("registry:write:exact-key:app", "registry", Write, Key("app"), true),
            ("registry:write:exact-key:app", "registry", Write, Tree("app"), false),
            ("registry:write:key:app", "registry", Write, Tree("app/"), true),
            ("registry:write:node:", "registry", Write, Node("a"), true),
            ("registry:write:node:", "registry", Read, Service("a"), false),
            ("registry:admin:acl", "registry", Admin, Acl, true),
            ("registry:admin:acl", "registry", Read, Operator, false),
            ("registry:admin:operator", "registry", Read, Whole, false),
            ("registry:read:self", "registry", Read, Key(""), false),
        ] {
            let scope: Scope = text.parse().unwrap();
            assert_eq!(scope.to_string(), text);
            assert_eq!(scope.allows(system, level, resource), expected, "{text} {level:?} {resource:?}");
        }
    }

    #[test]
    fn scope_includes_only_narrower_scopes() {
        for (wide, narrow) in [
            ("all:admin", "registry:admin"),
            ("registry:admin", "registry:admin:acl"),
            ("registry:admin:acl", "registry:read:acl"),
            ("registry:write", "registry:write:key:"),
            ("registry:read:key:a", "registry:read:key:ab"),
            ("registry:read:key:a", "registry:read:exact-key:a"),
            ("registry:read:node:a", "registry:read:self"),
        ] {
            let (wide, narrow): (Scope, Scope) = (wide.parse().unwrap(), narrow.parse().unwrap());
            assert!(wide.includes(&narrow) && narrow.includes(&narrow), "{wide} {narrow}");
            assert!(!narrow.includes(&wide), "{wide} {narrow}");
        }
    }

    #[test]
    fn malformed_scopes_are_rejected() {
        for text in [
            "",
            "links",
            "link:read",
            "links:all",
            "links:read:key:a",
            "registry:admin:key:a",
            "registry:read:key",
            "registry:read:exact-acl:a",
            "registry:write:acl",
            "all:admin:acl",
        ] {
            assert!(text.parse::<Scope>().unwrap_err().starts_with("invalid scope"), "{text}");
        }
    }
}
