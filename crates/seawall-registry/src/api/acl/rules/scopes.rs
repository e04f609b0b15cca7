//! Relates rules to scopes, for the tokens and servers of release 0.2.0, and for callers that have only scopes.

use seawall_net::access::{Right, Rule, RuleKind, Scope};

use crate::api::access::denial::{SESSION_LIST, SYSTEM};

pub(super) fn named(rest: &str) -> Option<Scope> {
    format!("{SYSTEM}:{rest}").parse().ok()
}

/// The scopes that release 0.2.0 gives for these merged rules, or the first rule that they would not enforce.
pub(super) fn translate(rules: &[Rule]) -> Result<Vec<Scope>, &Rule> {
    let mut scopes = Vec::new();
    let mut around: Vec<&Rule> = Vec::new();
    for rule in rules {
        if rule.right == Right::Deny && is_implied(rule.kind, rules) {
            return Err(rule);
        }

        around.retain(|outer| outer.kind == rule.kind && outer.matches(&rule.name));
        match around.last() {
            Some(outer) if outer.right == rule.right => continue,
            Some(outer) if rule.right == Right::Deny || outer.right == Right::Write => return Err(rule),
            _ if rule.right == Right::Deny => continue,
            _ if rule.kind == RuleKind::Query && rule.right == Right::Write && !is_all(rule) => {
                return Err(rule);
            }
            _ => scopes.extend(equivalent(rule)),
        }
        around.extend((!rule.is_exact).then_some(rule));
    }

    // The metrics scope alone admits no request to the API.
    if scopes.iter().all(|scope| Some(scope) == named("metrics").as_ref()) {
        scopes.extend(named("read:self"));
    }
    Ok(scopes)
}

/// A scope that allows at least as much as the rule.
pub(super) fn covering(rule: &Rule) -> Option<Scope> {
    match (rule.kind, rule.right) {
        (_, Right::Deny) => None,
        (RuleKind::Acl | RuleKind::Agent, Right::Write) => named("admin"),
        (RuleKind::Session, Right::Write) => named("write"),
        (RuleKind::Query, Right::Write) => named("write:query:"),
        (RuleKind::Agent, _) => named("metrics"),
        (RuleKind::Session | RuleKind::Query, _) => named("read"),
        _ => equivalent(rule),
    }
}

fn equivalent(rule: &Rule) -> Option<Scope> {
    let Rule { kind, name, is_exact, right, .. } = rule;
    let level = |write| if *right == Right::Write { write } else { "read" };
    match kind {
        RuleKind::Acl | RuleKind::Operator => named(&format!("{}:{kind}", level("admin"))),
        RuleKind::Agent => named("metrics").filter(|_| is_all(rule)),
        RuleKind::Session => None,
        RuleKind::Query if *right == Right::Read => None,
        _ => named(&format!("{}:{}{kind}:{name}", level("write"), if *is_exact { "exact-" } else { "" })),
    }
}

/// Whether the scopes of the other rules give some access to this kind.
fn is_implied(kind: RuleKind, rules: &[Rule]) -> bool {
    let granting =
        |kind: RuleKind| rules.iter().filter(move |rule| rule.kind == kind && rule.right != Right::Deny);
    match kind {
        RuleKind::Agent => true,
        RuleKind::Node | RuleKind::Query => granting(RuleKind::Service).next().is_some(),
        RuleKind::Session => {
            granting(RuleKind::Key).any(|rule| rule.right == Right::Write)
                || SESSION_LIST.into_iter().all(|kind| granting(kind).any(is_all))
        }
        _ => false,
    }
}

fn is_all(rule: &Rule) -> bool {
    !rule.is_exact && rule.name.is_empty()
}
