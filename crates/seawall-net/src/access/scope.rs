//! What a token may do: `SYSTEM:LEVEL`, and in the registry also `registry:LEVEL:key:PREFIX` and
//! `registry:LEVEL:service:PREFIX`.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The systems that a scope can name. `all` stands for each of them.
pub const SYSTEMS: [&str; 6] = ["registry", "balancer", "links", "chat", "graph", "feed"];
const ALL: &str = "all";

/// Each level includes the ones before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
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
    /// A registry key, or all keys with this prefix.
    Key(&'a str),
    /// A registry service, or all services with this prefix.
    Service(&'a str),
}

/// An alias, because serde would try to borrow a field of type `&str` from its input.
type SystemName = &'static str;

/// One permission of a token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Scope {
    system: SystemName,
    level: Level,
    limit: Limit,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Limit {
    None,
    Keys(String),
    Services(String),
}

impl Scope {
    /// `all:admin`.
    pub const EVERYTHING: Scope = Scope { system: ALL, level: Level::Admin, limit: Limit::None };

    /// Whether this scope grants `level` on all of `resource`.
    #[must_use]
    pub fn allows(&self, system: &str, level: Level, resource: Resource<'_>) -> bool {
        self.allows_some(system, level)
            && match (&self.limit, resource) {
                (Limit::None, _) => true,
                (Limit::Keys(prefix), Resource::Key(name))
                | (Limit::Services(prefix), Resource::Service(name)) => name.starts_with(prefix),
                _ => false,
            }
    }

    /// Whether this scope grants `level` on any key of `system`.
    #[must_use]
    pub fn allows_some_key(&self, system: &str, level: Level) -> bool {
        self.allows_some(system, level) && !matches!(self.limit, Limit::Services(_))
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
        let takes_prefix = system == "registry" && matches!(level, Level::Read | Level::Write);
        let limit = match (parts.next(), parts.next()) {
            (None, _) => Limit::None,
            (Some("key"), Some(prefix)) if takes_prefix => Limit::Keys(prefix.to_owned()),
            (Some("service"), Some(prefix)) if takes_prefix => Limit::Services(prefix.to_owned()),
            _ => {
                return Err(invalid(
                    "only registry:read and registry:write take :key:PREFIX or :service:PREFIX",
                ));
            }
        };
        Ok(Scope { system, level, limit })
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.system, self.level.as_str())?;
        match &self.limit {
            Limit::None => Ok(()),
            Limit::Keys(prefix) => write!(f, ":key:{prefix}"),
            Limit::Services(prefix) => write!(f, ":service:{prefix}"),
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
    use super::Resource::{Key, Service, Whole};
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
        ] {
            let scope: Scope = text.parse().unwrap();
            assert_eq!(scope.to_string(), text);
            assert_eq!(scope.allows(system, level, resource), expected, "{text} {level:?} {resource:?}");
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
        ] {
            assert!(text.parse::<Scope>().unwrap_err().starts_with("invalid scope"), "{text}");
        }
    }
}
