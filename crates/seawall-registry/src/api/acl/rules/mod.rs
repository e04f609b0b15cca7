//! Parses and merges the rules of policies and identities, and gives them to a token.

mod scopes;
#[cfg(test)]
mod tests;

pub(super) use seawall_net::access::Right;
use seawall_net::access::{self, Level, Resource, Rule, RuleKind, Scope, Token};
use serde_json::{Map, Value};

use crate::api::access::denial::{SYSTEM, denied};
use crate::api::error::ApiError;
use crate::hcl::{self, HclError};

/// Rules per token. A request may have to pass over all those of one kind.
const RULES_MAX: usize = 1024;
/// Bytes of a rule's name, as for keys and services.
const NAME_MAX: usize = 2048;

#[derive(Debug, thiserror::Error)]
pub(super) enum RulesError {
    #[error(transparent)]
    Syntax(#[from] HclError),
    #[error("unsupported rule {0:?}")]
    Unsupported(String),
    #[error("the rule {0:?} has no policy")]
    NoPolicy(String),
    #[error("invalid policy {0}: use read, write or deny")]
    InvalidRight(String),
    #[error("a rule's name may have at most {NAME_MAX} bytes")]
    LongName,
    #[error("there are {0} rules; the maximum is {RULES_MAX}")]
    TooMany(usize),
    #[error("servers of release 0.2.0 cannot enforce the rule {0}; upgrade all servers first")]
    OlderServers(Rule),
}

/// The rules of a policy, or of all policies and identities of a token.
#[derive(Debug, Clone, Default)]
pub(super) struct Rules {
    list: Vec<Rule>,
    /// Whether `global-management` is among the policies.
    pub(super) is_management: bool,
}

impl Rules {
    pub(super) fn parse(text: &str) -> Result<Rules, RulesError> {
        let mut rules = Rules::default();
        for (word, value) in &hcl::parse(text)? {
            rules.read(&word.to_ascii_lowercase(), value)?;
        }
        Ok(rules)
    }

    fn read(&mut self, word: &str, value: &Value) -> Result<(), RulesError> {
        let stem = word.strip_suffix("_prefix").unwrap_or(word);
        let is_exact = stem == word;
        match (kind_of(stem), value) {
            // Of a repeated attribute, the last counts.
            (Some(kind), Value::Array(items)) if !kind.is_named() => {
                items.last().map_or(Ok(()), |item| self.read(word, item))?;
            }
            (_, Value::Array(items)) => items.iter().try_for_each(|item| self.read(word, item))?,
            (Some(kind), Value::Object(names)) if kind.is_named() => {
                for (name, body) in names {
                    self.read_named(kind, name, is_exact, body)?;
                }
            }
            (Some(kind), _) if is_exact && !kind.is_named() => {
                if value != "" {
                    self.list.push(Rule::prefix(kind, "", right_of(value, false)?));
                }
            }
            // These guard features that do not exist here.
            _ if matches!(word, "keyring" | "mesh" | "peering") => _ = right_of(value, false)?,
            (_, Value::Object(names)) if matches!(stem, "namespace" | "partition") => {
                self.read_namespaces(word, is_exact, names)?;
            }
            _ => return Err(RulesError::Unsupported(word.to_owned())),
        }
        Ok(())
    }

    fn read_named(
        &mut self,
        kind: RuleKind,
        name: &str,
        is_exact: bool,
        body: &Value,
    ) -> Result<(), RulesError> {
        if name.len() > NAME_MAX {
            return Err(RulesError::LongName);
        }

        let fields = fields_of(body).filter(|fields| !fields.is_empty());
        for (field, value) in fields.ok_or_else(|| RulesError::NoPolicy(format!("{kind} {name}")))? {
            match field.as_str() {
                "policy" => {
                    let right = right_of(value, kind == RuleKind::Key)?;
                    self.list.push(if is_exact {
                        Rule::exact(kind, name, right)
                    } else {
                        Rule::prefix(kind, name, right)
                    });
                }
                // Intentions belong to the service mesh.
                "intentions" if kind == RuleKind::Service => {}
                _ => return Err(RulesError::Unsupported(format!("{kind} {name} {field}"))),
            }
        }
        Ok(())
    }

    /// Everything is in the namespace and the partition `default`.
    fn read_namespaces(
        &mut self,
        word: &str,
        is_exact: bool,
        names: &Map<String, Value>,
    ) -> Result<(), RulesError> {
        for (name, body) in names {
            let is_default = if is_exact { name == "default" } else { "default".starts_with(name.as_str()) };
            let fields = fields_of(body).filter(|_| is_default);
            let fields = fields.ok_or_else(|| RulesError::Unsupported(format!("{word} {name}")))?;
            // Its own `policy` is about managing the namespace.
            for (field, value) in fields.iter().filter(|(field, _)| field != "policy") {
                self.read(field, value)?;
            }
        }
        Ok(())
    }

    pub(super) fn add_service_identity(&mut self, name: &str) {
        self.list.extend([
            Rule::exact(RuleKind::Service, name, Right::Write),
            Rule::exact(RuleKind::Service, &format!("{name}-sidecar-proxy"), Right::Write),
            Rule::prefix(RuleKind::Service, "", Right::Read),
            Rule::prefix(RuleKind::Node, "", Right::Read),
        ]);
    }

    pub(super) fn add_node_identity(&mut self, name: &str) {
        self.list.push(Rule::exact(RuleKind::Node, name, Right::Write));
        self.list.push(Rule::prefix(RuleKind::Service, "", Right::Read));
    }

    pub(super) fn merge(&mut self, other: &Rules) {
        self.is_management |= other.is_management;
        self.list.extend_from_slice(&other.list);
    }

    fn merged(&self) -> access::Rules {
        self.list.iter().cloned().collect()
    }

    /// What the most specific rule gives on `name`.
    pub(super) fn right(&self, kind: &str, name: &str) -> Option<Right> {
        self.merged().find(kind_of(kind)?, name).map(|rule| rule.right)
    }

    /// Replaces the rights of `token`, which is the stored one, or a new one without scopes.
    ///
    /// Release 0.2.0 translated rules into scopes, which imply more. Its tokens keep that form as long as it can express
    /// their rules, so that editing a policy takes nothing else from them.
    pub(super) fn apply(&self, token: &mut Token, has_older_servers: bool) -> Result<(), RulesError> {
        let rules = self.merged();
        let list = rules.as_slice();
        if list.len() > RULES_MAX {
            return Err(RulesError::TooMany(list.len()));
        }

        if self.is_management && !token.is_anonymous() && list.iter().all(|rule| rule.right == Right::Write) {
            token.scopes = Vec::from_iter(scopes::named("admin"));
            token.rules = None;
            return Ok(());
        }

        let is_translated = !token.scopes.is_empty() && !token.allows(SYSTEM, Level::Admin, Resource::Whole);
        if token.rules.is_none() && (is_translated || has_older_servers) {
            match scopes::translate(list) {
                Ok(scopes) => {
                    token.scopes = scopes;
                    return Ok(());
                }
                Err(rule) if has_older_servers => return Err(RulesError::OlderServers(rule.clone())),
                Err(_) => {}
            }
        }

        // `/metrics` is outside Consul's API, and knows only scopes.
        let metrics = scopes::named("metrics").filter(|_| rules.allows_all(Level::Read, RuleKind::Agent, ""));
        token.scopes = scopes::named("read:self").into_iter().chain(metrics).collect();
        token.rules = Some(rules);
        Ok(())
    }
}

/// Refuses a caller that would give, take away or learn more than it has. As in Consul, the rule `acl = "write"` stands
/// for the whole registry. The scope `registry:admin:acl` does not.
pub(super) fn check_held(caller: &Token, token: &Token) -> Result<(), ApiError> {
    let manages = caller.rules.as_ref().is_some_and(|rules| rules.allows(Level::Admin, Resource::Acl));
    let implied = scopes::named("admin").filter(|_| manages);
    let is_held = |scope: &Scope| caller.scopes.iter().chain(&implied).any(|own| own.includes(scope));

    let rules = token.rules.iter().flat_map(access::Rules::as_slice);
    let mut needed = token.scopes.iter().cloned().chain(rules.filter_map(scopes::covering));
    match needed.find(|scope| !is_held(scope)) {
        Some(scope) => Err(denied(caller.lacks(&scope.to_string()).message)),
        None => Ok(()),
    }
}

fn kind_of(word: &str) -> Option<RuleKind> {
    serde_json::from_value(word.into()).ok()
}

fn right_of(value: &Value, is_key: bool) -> Result<Right, RulesError> {
    match value.as_str().unwrap_or_default().to_ascii_lowercase().as_str() {
        "read" => Ok(Right::Read),
        // As in Consul without `enable_key_list_policy`.
        "list" if is_key => Ok(Right::Read),
        "write" => Ok(Right::Write),
        "deny" => Ok(Right::Deny),
        _ => Err(RulesError::InvalidRight(value.to_string())),
    }
}

/// The fields of a block, or of a list of blocks, by their names in lower case.
fn fields_of(body: &Value) -> Option<Vec<(String, &Value)>> {
    let mut fields = Vec::new();
    for block in each(body) {
        for (name, values) in block.as_object()? {
            fields.extend(each(values).iter().map(|value| (name.to_ascii_lowercase(), value)));
        }
    }
    Some(fields)
}

fn each(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}
