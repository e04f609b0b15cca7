//! Maps Consul's ACL rules onto scopes.
//!
//! In Consul the most specific rule decides, so a rule can take away what a wider one gives. Scopes only add up.
//! The two agree exactly when no rule is lower than a prefix rule around it; any other set of rules is refused.

use std::collections::BTreeMap;
use std::fmt;

use seawall_net::access::Scope;

use super::hcl::{self, Assignment};
use crate::api::access::denial::SESSION_LIST;

/// Rules that take a name, also as `KIND_prefix`.
const NAMED: [&str; 7] = ["agent", "event", "key", "node", "query", "service", "session"];
/// Rules without a name. The last three guard features that do not exist here.
const UNNAMED: [&str; 5] = ["acl", "operator", "keyring", "mesh", "peering"];
/// What `agent_prefix ""` gives. It admits no request to the API by itself.
const METRICS: &str = "registry:metrics";
/// Rules per token. Each request checks the token's scopes one by one.
const RULES_MAX: usize = 1024;

/// In order of precedence among rules for the same name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Right {
    Read,
    Write,
    Deny,
}

/// What a rule applies to. A prefix sorts before everything that it covers.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Selector {
    kind: &'static str,
    name: String,
    is_exact: bool,
}

impl Selector {
    fn is_all(&self) -> bool {
        !self.is_exact && self.name.is_empty()
    }
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{} {:?}", self.kind, if self.is_exact { "" } else { "_prefix" }, self.name)
    }
}

/// The rules of a policy, or of all policies and identities of a token.
#[derive(Debug, Clone, Default)]
pub(super) struct Rules {
    rights: BTreeMap<Selector, Right>,
    /// Whether `global-management` is among the policies.
    pub(super) is_management: bool,
}

impl Rules {
    pub(super) fn parse(text: &str) -> Result<Rules, String> {
        let mut rules = Rules::default();
        for Assignment { path, value } in hcl::parse(text)? {
            let path: Vec<&str> = path.iter().map(String::as_str).collect();
            let unknown = || format!("unsupported rule {:?}", path.join(" "));
            let (kinds, word, name, is_exact) = match path[..] {
                [word] => (&UNNAMED[..], word, "", true),
                // Intentions belong to the service mesh.
                ["service" | "service_prefix", _, "intentions"] => continue,
                [word, name, "policy"] => {
                    let prefixed = word.strip_suffix("_prefix");
                    (&NAMED[..], prefixed.unwrap_or(word), name, prefixed.is_none())
                }
                _ => return Err(unknown()),
            };
            let kind = kinds.iter().find(|kind| **kind == word).ok_or_else(unknown)?;
            let right = match value.to_ascii_lowercase().as_str() {
                "read" => Right::Read,
                "list" if *kind == "key" => Right::Read,
                "write" => Right::Write,
                "deny" => Right::Deny,
                _ => return Err(format!("invalid {kind} policy {value:?}: use read, write or deny")),
            };
            rules.add(kind, name, is_exact, right);
        }
        Ok(rules)
    }

    pub(super) fn add(&mut self, kind: &'static str, name: &str, is_exact: bool, right: Right) {
        let merged = self.rights.entry(Selector { kind, name: name.to_owned(), is_exact }).or_insert(right);
        *merged = right.max(*merged);
    }

    pub(super) fn merge(&mut self, other: &Rules) {
        self.is_management |= other.is_management;
        for (selector, right) in &other.rights {
            self.add(selector.kind, &selector.name, selector.is_exact, *right);
        }
    }

    /// What the most specific rule gives on `name`.
    pub(super) fn right(&self, kind: &str, name: &str) -> Option<Right> {
        let covers = |selector: &Selector| {
            if selector.is_exact { selector.name == name } else { name.starts_with(&selector.name) }
        };
        let found = self.rights.iter().rfind(|(selector, _)| selector.kind == kind && covers(selector));
        found.map(|(_, right)| *right)
    }

    /// The scopes that grant the same, or why there are none.
    pub(super) fn scopes(&self) -> Result<Vec<Scope>, String> {
        if self.rights.len() > RULES_MAX {
            return Err(format!("there are {} rules; the maximum is {RULES_MAX}", self.rights.len()));
        }
        self.check_implied()?;
        let (mut scopes, mut around) = (Vec::new(), Vec::<(&Selector, Right)>::new());
        for (selector, &right) in &self.rights {
            around.retain(|(outer, _)| outer.kind == selector.kind && selector.name.starts_with(&outer.name));
            match around.last() {
                Some((_, outer_right)) if *outer_right == right => continue,
                Some((outer, outer_right)) if right == Right::Deny || *outer_right == Right::Write => {
                    return Err(format!(
                        "`{selector}` allows less than `{outer}`, which contains it. Scopes only add \
                         permissions: list what is allowed instead"
                    ));
                }
                _ if right == Right::Deny => continue,
                _ => scopes.extend(scope(selector, right)?),
            }
            around.extend((!selector.is_exact).then_some((selector, right)));
        }
        if self.is_management && self.rights.values().all(|right| *right != Right::Deny) {
            scopes = vec!["registry:admin".to_owned()];
        } else if scopes.iter().all(|scope| scope == METRICS) {
            scopes.push("registry:read:self".to_owned());
        }
        scopes.iter().map(|scope| scope.parse()).collect()
    }

    /// Refuses to deny what other scopes include.
    fn check_implied(&self) -> Result<(), String> {
        let grants = |kind, least: Right| {
            let mut rights = self.rights.iter().filter(|(selector, _)| selector.kind == kind);
            rights.any(|(_, right)| (least..Right::Deny).contains(right))
        };
        let (has_keys, has_services) = (grants("key", Right::Write), grants("service", Right::Read));
        let reads_all =
            |kind| self.rights.iter().any(|(s, right)| s.kind == kind && s.is_all() && *right != Right::Deny);
        for (selector, _) in self.rights.iter().filter(|(_, right)| **right == Right::Deny) {
            let reason = match selector.kind {
                "agent" => "every token may read /v1/agent/self",
                "session" if has_keys => "a token that may write a key may also create sessions",
                "session" if SESSION_LIST.into_iter().all(reads_all) => {
                    "a token that may read all keys, services and nodes may also list sessions"
                }
                "node" if has_services => "a token that may read a service also sees its nodes",
                "query" if has_services => "a token that may read a service also sees its queries",
                _ => continue,
            };
            return Err(format!("`{selector}` cannot be denied: {reason}"));
        }
        Ok(())
    }
}

fn scope(selector: &Selector, right: Right) -> Result<Option<String>, String> {
    let Selector { kind, name, is_exact } = selector;
    let level = |write| if right == Right::Write { write } else { "read" };
    Ok(match *kind {
        "acl" | "operator" => Some(format!("registry:{}:{kind}", level("admin"))),
        "agent" if selector.is_all() => Some(METRICS.to_owned()),
        // Reading a query needs its service.
        "query" if right != Right::Write => None,
        "query" if !selector.is_all() => {
            return Err(format!(
                "`{selector}` cannot allow writes, because a query can give any name to any service; use \
                 `query_prefix \"\"`"
            ));
        }
        "key" | "service" | "node" | "event" | "query" => Some(format!(
            "registry:{}:{}{kind}:{name}",
            level("write"),
            if *is_exact { "exact-" } else { "" }
        )),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use seawall_net::access::{Level, Resource};

    use super::*;

    fn scopes(text: &str) -> Result<String, String> {
        let scopes: Vec<String> = Rules::parse(text)?.scopes()?.iter().map(Scope::to_string).collect();
        Ok(scopes.join(" ").replace("registry:", ""))
    }

    #[test]
    fn common_policies_become_scopes() {
        for (rules, expected) in [
            ("", "read:self"),
            (
                r#"service_prefix "pg" { policy = "write" } key_prefix "service/pg" { policy = "write" }
                   session_prefix "" { policy = "write" }"#,
                "write:key:service/pg write:service:pg",
            ),
            (
                r#"{"key_prefix": {"vault/": {"policy": "write"}}, "service": {"vault": {"policy": "write"}},
                    "agent_prefix": {"": {"policy": "read"}}, "session_prefix": {"": {"policy": "write"}}}"#,
                "metrics write:key:vault/ write:exact-service:vault",
            ),
            (
                r#"service_prefix "" { policy = "read", intentions = "read" } service "a" { policy = "read" }
                   node_prefix "" { policy = "read" } query_prefix "" { policy = "read" }"#,
                "read:node: read:service:",
            ),
            (r#"key_prefix "" { policy = "deny" } key_prefix "a" { policy = "list" }"#, "read:key:a"),
            (r#"key "a" { policy = "write" } key "a" { policy = "deny" }"#, "read:self"),
            (r#"acl = "write" operator = "read" mesh = "write""#, "admin:acl read:operator"),
        ] {
            assert_eq!(scopes(rules).unwrap(), expected);
        }
    }

    #[test]
    fn what_scopes_cannot_express_is_refused() {
        for (rules, reason) in [
            (r#"key_prefix "" { policy = "read" } key_prefix "a" { policy = "deny" }"#, "allows less"),
            (r#"service_prefix "a" { policy = "write" } service "a" { policy = "read" }"#, "allows less"),
            (r#"key "a" { policy = "write" } session_prefix "" { policy = "deny" }"#, "create sessions"),
            (r#"service "a" { policy = "read" } node "b" { policy = "deny" }"#, "sees its nodes"),
            (r#"namespace "a" { key "b" { policy = "read" } }"#, "unsupported rule"),
            (r#"query_prefix "a" { policy = "write" }"#, "cannot allow writes"),
            (
                r#"key_prefix "" { policy = "read" } service_prefix "" { policy = "read" }
                   node_prefix "" { policy = "read" } session "a" { policy = "deny" }"#,
                "list sessions",
            ),
            (r#"keys "a" { policy = "read" }"#, "unsupported rule"),
            (r#"node "a" { policy = "list" }"#, "invalid node policy"),
        ] {
            assert!(scopes(rules).unwrap_err().contains(reason), "{rules}");
        }
    }

    proptest! {
        #[test]
        fn scopes_allow_what_the_most_specific_rule_does(
            list in prop::collection::vec(("[ab]{0,3}", any::<bool>(), 0..3_usize), 0..6),
            key in "[ab]{0,4}",
        ) {
            let (mut rules, rights) = (Rules::default(), [Right::Read, Right::Write, Right::Deny]);
            list.iter().for_each(|(name, is_exact, right)| rules.add("key", name, *is_exact, rights[*right]));
            let Ok(scopes) = rules.scopes() else { return Ok(()) };
            let matching =
                list.iter().filter(|(name, is_exact, _)| if *is_exact { *name == key } else { key.starts_with(name) });
            let decisive = matching.map(|(name, is_exact, right)| (*is_exact, name.len(), *right)).max();
            let right = decisive.map_or(Right::Deny, |(.., right)| rights[right]);
            let allows = |level| scopes.iter().any(|scope| scope.allows("registry", level, Resource::Key(&key)));
            prop_assert_eq!((allows(Level::Read), allows(Level::Write)), (right != Right::Deny, right == Right::Write));
        }
    }
}
