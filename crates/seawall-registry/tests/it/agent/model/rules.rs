//! The model: which rights exist, and which requests they allow.

use std::collections::BTreeSet;

/// A right's name, the right that it includes, its scope, and its rule in a Consul policy.
pub(super) const RIGHTS: [(&str, &str, &str, &str); 12] = [
    ("key-read", "", "read:key:app/", r#"key_prefix "app/" { policy = "read" }"#),
    ("key-write", "key-read", "write:key:app/", r#"key_prefix "app/" { policy = "write" }"#),
    ("web-read", "", "read:service:web", r#"service "web" { policy = "read" }"#),
    ("web-write", "web-read", "write:service:web", r#"service "web" { policy = "write" }"#),
    ("services", "web-read", "read:service:", r#"service_prefix "" { policy = "read" }"#),
    ("node-read", "", "read:node:", r#"node_prefix "" { policy = "read" }"#),
    ("node-write", "node-read", "write:node:", r#"node_prefix "" { policy = "write" }"#),
    ("events", "", "write:event:", r#"event_prefix "" { policy = "write" }"#),
    ("queries", "", "write:query:", r#"query_prefix "" { policy = "write" }"#),
    ("metrics", "", "metrics", r#"agent_prefix "" { policy = "read" }"#),
    ("acl-read", "", "read:acl", r#"acl = "read""#),
    ("operator", "", "read:operator", r#"operator = "read""#),
];

#[derive(Debug, Clone, Default)]
pub(super) struct Caller {
    pub(super) secret: String,
    /// `None` without a valid token.
    pub(super) rights: Option<BTreeSet<&'static str>>,
    /// Whether its token has a policy instead of scopes.
    pub(super) has_rules: bool,
}

impl Caller {
    pub(super) fn may_send(&self, rule: &Rule) -> bool {
        let (by_scopes, by_rules) = rule.needs.split_once('|').unwrap_or((rule.needs, rule.needs));
        match if self.has_rules { by_rules } else { by_scopes } {
            "all" => true,
            "open" => self.secret.is_empty() || self.has("any"),
            needs => needs.split('+').all(|right| self.has(right)),
        }
    }

    pub(super) fn has(&self, right: &str) -> bool {
        let Some(rights) = self.rights.as_ref().filter(|_| right != "nobody") else { return false };
        let is_included =
            RIGHTS.iter().any(|(name, included, ..)| *included == right && rights.contains(name));
        right == "any" || rights.contains("admin") || rights.contains(right) || is_included
    }

    /// A right that `text` needs and this caller lacks.
    pub(super) fn leak(&self, text: &str) -> Option<&'static str> {
        let mut all = RIGHTS.iter().map(|(name, ..)| *name).chain(["admin"]);
        all.find(|right| !self.has(right) && text.contains(&format!("needs-{right}")))
    }
}

/// A row of `rules.txt`.
#[derive(Debug)]
pub(super) struct Rule {
    pub(super) needs: &'static str,
    pub(super) is_destructive: bool,
    pub(super) method: &'static str,
    pub(super) target: &'static str,
    pub(super) body: &'static str,
}

pub(super) fn rules() -> Vec<Rule> {
    let parse = |line: &'static str| {
        let words: Vec<_> = line.trim_start_matches('!').split_whitespace().collect();
        Rule {
            needs: words[0],
            is_destructive: line.starts_with('!'),
            method: words[1],
            target: words[2],
            body: words.get(3).copied().unwrap_or_default(),
        }
    };
    include_str!("rules.txt")
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .map(parse)
        .collect()
}

#[test]
fn every_route_has_a_rule() {
    let covered: BTreeSet<_> =
        rules().iter().map(|rule| (rule.method, crate::harness::route_of(rule.target))).collect();

    let missing: Vec<_> =
        seawall_registry::api::route::routes().filter(|route| !covered.contains(route)).collect();
    assert!(missing.is_empty(), "add these routes to rules.txt: {missing:?}");
}
