//! Validates a change to the records, and derives the rules of every token that it affects.

pub(super) mod login;
pub(super) mod policies;
pub(super) mod tokens;

use std::collections::BTreeMap;

use http::StatusCode;
use seawall_net::access::Token;

use super::ids::{check_uuid, new_uuid};
use super::records::{AuthMethod, BindingRule, Links, MANAGEMENT_ID, Policy, Record, Role, TokenInfo};
use super::rules::{self, Rules};
use super::secrets::{Key, Keys};
use super::service::Acls;
use super::store::Store;
use crate::api::error::ApiError;
use crate::api::fields::{Fields, Result};

/// Bytes of all records. Every process reads the tokens again after each change.
pub(super) const STORED_BYTES_MAX: usize = 4 << 20;

/// Which record a write sets.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Target<'a> {
    New,
    Existing(&'a str),
    /// The one with the id in the body, whether or not it exists.
    Imported,
}

/// What a write responds with.
pub(super) enum Edited {
    Policy(Policy),
    Role(Role),
    AuthMethod(AuthMethod),
    BindingRule(BindingRule),
    /// With its secret, if that is known.
    Token(Token, Option<String>),
    Deleted,
}

/// One attempt at a change.
pub(super) struct Edit<'a> {
    pub(super) store: Store,
    /// `None` for a login and for replication, which no token limits.
    caller: Option<&'a Token>,
    datacenter: &'a str,
    is_secondary: bool,
    has_older_servers: bool,
    pub(super) keys: Keys,
    /// Set if a new secret gets a copy for the caller.
    pub(super) caller_key: Option<&'a Key>,
    /// Parsed rules by policy id, so policies must be changed before any token is derived.
    rules: BTreeMap<String, Rules>,
}

impl<'a> Edit<'a> {
    pub(super) async fn begin(acls: &'a Acls, caller: Option<&'a Token>) -> Result<Edit<'a>> {
        acls.registry.catch_up().await?;
        let has_older_servers = acls.has_older_servers().await?;
        Ok(Edit {
            store: acls.store(),
            caller,
            datacenter: &acls.registry.me.datacenter,
            is_secondary: acls.primary().is_some(),
            has_older_servers,
            keys: acls.keys(),
            caller_key: None,
            rules: BTreeMap::new(),
        })
    }

    /// An older server would rewrite a token without the fields that it does not know.
    pub(super) fn require_upgrade(&self, features: &str) -> Result<()> {
        if self.has_older_servers {
            return Err(ApiError::bad_request(format!(
                "{features} need every server upgraded from release 0.2.0"
            )));
        }
        Ok(())
    }

    /// The id of the record to write.
    fn id<R: Record>(&self, target: Target<'_>, fields: &mut Fields) -> Result<String> {
        let given = fields.string("id")?.to_ascii_lowercase();
        match target {
            Target::New if given.is_empty() => new_uuid(),
            Target::New => {
                Err(ApiError::bad_request(format!("Cannot specify the ID when creating a new {}", R::KIND)))
            }
            Target::Existing(id) if given.is_empty() || given == id => {
                self.existing::<R>(id, "update").map(|_| id.to_owned())
            }
            Target::Existing(_) => {
                Err(ApiError::bad_request(format!("The {} ID in URL and payload do not match", R::KIND)))
            }
            Target::Imported => {
                check_uuid("ID", &given)?;
                check_not_builtin::<R>(&given)?;
                Ok(given)
            }
        }
    }

    fn existing<R: Record>(&self, id: &str, action: &str) -> Result<R> {
        check_not_builtin::<R>(id)?;
        self.store.get(id).ok_or_else(|| not_found(format!("Cannot find {} to {action}", R::KIND)))
    }

    /// Stores the token with the rules that `info` gives it.
    fn save(&mut self, mut token: Token, info: &TokenInfo) -> Result<Token> {
        self.check_held(&token)?;
        self.derive(&mut token, &info.links)?;
        self.check_held(&token)?;
        self.store.set_token(&token, info);

        // Stops early: a large policy is copied into each of its tokens.
        if self.store.written > STORED_BYTES_MAX { Err(full()) } else { Ok(token) }
    }

    /// Gives the token the rules that `links` has in this datacenter.
    pub(super) fn derive(&mut self, token: &mut Token, links: &Links) -> Result<()> {
        let mut rules = Rules::default();
        self.add_rules(&mut rules, links)?;
        for id in &links.roles {
            if let Some(role) = self.store.get::<Role>(id) {
                self.add_rules(&mut rules, &role.links)?;
            }
        }

        let applied = rules.apply(token, self.has_older_servers);
        applied.map_err(|error| {
            ApiError::bad_request(format!("Cannot apply the rules to {}: {error}", token.name))
        })
    }

    fn add_rules(&mut self, rules: &mut Rules, links: &Links) -> Result<()> {
        for id in &links.policies {
            if !self.rules.contains_key(id) {
                let parsed = self.store.get::<Policy>(id).map(|policy| self.parse(&policy)).transpose()?;
                self.rules.insert(id.clone(), parsed.unwrap_or_default());
            }
            rules.merge(&self.rules[id]);
        }

        for service in links.services.iter().filter(|service| self.applies(&service.datacenters)) {
            rules.add_service_identity(&service.name);
        }
        for node in links.nodes.iter().filter(|node| self.applies(&node.datacenters)) {
            rules.add_node_identity(&node.name);
        }
        Ok(())
    }

    fn parse(&self, policy: &Policy) -> Result<Rules> {
        let invalid = |error| ApiError::bad_request(format!("Failed to parse ACL rules: {error}"));
        let mut rules = Rules::parse(&policy.rules).map_err(invalid)?;
        rules.is_management = policy.id == MANAGEMENT_ID;
        Ok(if self.applies(&policy.datacenters) { rules } else { Rules::default() })
    }

    fn applies(&self, datacenters: &[String]) -> bool {
        datacenters.is_empty() || datacenters.iter().any(|name| name == self.datacenter)
    }

    /// A caller can neither give nor take away what it lacks.
    fn check_held(&self, token: &Token) -> Result<()> {
        self.caller.map_or(Ok(()), |caller| rules::check_held(caller, token))
    }

    /// Checks what a token with these links would get.
    fn check_links(&mut self, links: &Links) -> Result<()> {
        let mut token = Token::new("a token", "", Vec::new());
        self.derive(&mut token, links)?;
        self.check_held(&token)
    }
}

fn check_not_builtin<R: Record>(id: &str) -> Result<()> {
    if R::builtin().iter().any(|record| record.id() == id) {
        return Err(ApiError::bad_request(format!("A builtin {} cannot be changed", R::KIND)));
    }
    Ok(())
}

pub(super) fn full() -> ApiError {
    let message = format!("Tokens and policies may total {STORED_BYTES_MAX} bytes; delete some first");
    ApiError::new(StatusCode::SERVICE_UNAVAILABLE, message)
}

fn not_found(message: impl Into<String>) -> ApiError {
    ApiError::new(StatusCode::NOT_FOUND, message)
}
