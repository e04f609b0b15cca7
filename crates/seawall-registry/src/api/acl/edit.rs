//! Validates a change to a policy or a token, and derives the scopes of every token that it affects.

use std::collections::BTreeMap;

use seawall_net::access::{Scope, Token};
use seawall_policy::Wall;

use super::rules::{Right, Rules};
use super::store::{BOOTSTRAP, Identity, MANAGEMENT_ID, Policy, Store, TokenInfo};
use super::{HIDDEN, STORED_BYTES_MAX, check_uuid, find_token, full, new_uuid, not_found, unsupported};
use crate::api::access::denial::denied;
use crate::api::error::ApiError;
use crate::api::fields::{Fields, Result};

/// Characters of a policy's rules.
const RULES_CHARS_MAX: usize = 64 * 1024;
const DESCRIPTION_CHARS_MAX: usize = 1024;
/// Bytes of a policy's name (Consul's limit).
const POLICY_NAME_MAX: usize = 128;
/// Bytes of an identity's name (Consul's limit).
const IDENTITY_NAME_MAX: usize = 256;
/// Policies of one token.
const LINKS_MAX: usize = 64;

/// What a write responds with.
pub(super) enum Edited {
    Policy(Policy),
    /// With its secret, if it is new.
    Token(Token, Option<String>),
    Deleted,
}

/// One attempt at a change.
pub(super) struct Edit<'a> {
    pub(super) store: &'a mut Store,
    pub(super) caller: &'a Token,
    pub(super) datacenter: &'a str,
    pub(super) now: Wall,
    /// Parsed rules by policy id. They take precedence over the stored policies.
    pub(super) rules: BTreeMap<String, Rules>,
}

impl Edit<'_> {
    /// Creates a policy, or replaces the one with this id.
    pub(super) fn set_policy(&mut self, id: Option<&str>, body: &[u8]) -> Result<Edited> {
        let mut fields = Fields::parse(body)?;
        let id = match (id, fields.string("id")?) {
            (None, given) if given.is_empty() => new_uuid()?,
            (None, _) => {
                return Err(ApiError::bad_request("Cannot specify the ID when creating a new policy"));
            }
            (Some(id), given) if given.is_empty() || given == id => self.changeable_policy(id)?.id,
            _ => return Err(ApiError::bad_request("Policy ID in URL and payload do not match")),
        };
        let policy = Policy {
            id,
            name: name("policy name", fields.string("name")?, POLICY_NAME_MAX)?,
            description: limited("Description", fields.string("description")?, DESCRIPTION_CHARS_MAX)?,
            rules: limited("Rules", fields.string("rules")?, RULES_CHARS_MAX)?,
            datacenters: fields.strings("datacenters")?,
        };
        fields.finish(&["hash"])?;
        if self.store.policy_named(&policy.name).is_some_and(|other| other.id != policy.id) {
            let message = format!("Invalid Policy: A Policy with Name {:?} already exists", policy.name);
            return Err(ApiError::bad_request(message));
        }
        let rules = self.parse(&policy)?;
        self.check_held(&rules.scopes().map_err(|reason| inexpressible("this policy", &reason))?)?;
        self.replace_rules(&policy.id, Some(rules))?;
        self.store.set_policy(&policy.id, Some(&policy));
        Ok(Edited::Policy(policy))
    }

    pub(super) fn delete_policy(&mut self, id: &str) -> Result<Edited> {
        self.store.policy(id).ok_or_else(|| not_found("Cannot find policy to delete"))?;
        self.changeable_policy(id)?;
        self.replace_rules(id, None)?;
        self.store.set_policy(id, None);
        Ok(Edited::Deleted)
    }

    fn changeable_policy(&self, id: &str) -> Result<Policy> {
        if id == MANAGEMENT_ID {
            return Err(ApiError::bad_request("The builtin global-management policy cannot be changed"));
        }
        self.store.policy(id).ok_or_else(|| not_found("Cannot find policy to update"))
    }

    /// Rewrites the tokens that have the policy. Without rules, they lose it.
    fn replace_rules(&mut self, id: &str, rules: Option<Rules>) -> Result<()> {
        let is_deleted = rules.is_none();
        self.rules.insert(id.to_owned(), rules.unwrap_or_default());
        for token in self.store.tokens().into_iter().filter(|token| !token.revoked) {
            let has_policy = |info: &TokenInfo| info.policies.iter().any(|link| link == id);
            let Some(mut info) = self.store.info(&token).filter(has_policy) else { continue };
            info.policies.retain(|link| !is_deleted || link != id);
            self.save(token, &info)?;
        }
        Ok(())
    }

    pub(super) fn create_token(&mut self, body: &[u8]) -> Result<Edited> {
        let mut fields = Fields::parse(body)?;
        let (accessor, secret) = (fields.string("accessorid")?, fields.string("secretid")?);
        let info = self.token_info(fields)?;
        self.add_token(accessor, secret, info)
    }

    pub(super) fn update_token(&mut self, accessor: &str, body: &[u8]) -> Result<Edited> {
        let mut fields = Fields::parse(body)?;
        let (given, secret) = (fields.string("accessorid")?, fields.string("secretid")?);
        if !given.is_empty() && given != accessor {
            return Err(ApiError::bad_request("Token Accessor ID in URL and payload do not match"));
        }
        let (token, old) = self.changeable_token(accessor)?;
        let info = TokenInfo { created_ms: old.created_ms, ..self.token_info(fields)? };
        let is_same_secret = Token::new("", &secret, Vec::new()).sha256 == token.sha256;
        if !(secret.is_empty() || secret == HIDDEN || is_same_secret) {
            return Err(ApiError::bad_request("Changing a token's SecretID is not permitted"));
        }
        if info.local != old.local {
            return Err(ApiError::bad_request(format!("cannot toggle local mode of {accessor}")));
        }
        Ok(Edited::Token(self.save(token, &info)?, None))
    }

    pub(super) fn clone_token(&mut self, accessor: &str, body: &[u8]) -> Result<Edited> {
        let description = self.token_info(optional(body)?)?.description;
        let (_, mut info) = self.changeable_token(accessor)?;
        if !description.is_empty() {
            info.description = description;
        }
        self.add_token(String::new(), String::new(), info)
    }

    pub(super) fn delete_token(&mut self, accessor: &str) -> Result<Edited> {
        let token =
            find_token(self.store, accessor).ok_or_else(|| not_found("Cannot find token to delete"))?;
        if token.sha256 == self.caller.sha256 {
            return Err(ApiError::bad_request(
                "Deletion of the request's authorization token is not permitted",
            ));
        }
        self.check_held(&token.scopes)?;
        self.store.delete_token(token);
        Ok(Edited::Deleted)
    }

    /// Creates the first management token. Unlike in Consul, the caller must hold as much already, so a running
    /// cluster cannot be taken over.
    pub(super) fn bootstrap(&mut self, body: &[u8]) -> Result<Edited> {
        let mut fields = optional(body)?;
        let secret = fields.string("bootstrapsecret")?;
        fields.finish(&[])?;
        if let Some((index, _)) = self.store.indexes(BOOTSTRAP) {
            return Err(denied(format!("ACL bootstrap no longer allowed (reset index: {index})")));
        }
        self.store.set_bootstrapped();
        let description = "Bootstrap Token (Global Management)".to_owned();
        let info =
            TokenInfo { description, policies: vec![MANAGEMENT_ID.to_owned()], ..TokenInfo::default() };
        self.add_token(String::new(), secret, info)
    }

    fn changeable_token(&self, accessor: &str) -> Result<(Token, TokenInfo)> {
        let token = find_token(self.store, accessor).ok_or_else(|| not_found("Cannot find token"))?;
        let has_scopes = "This token has scopes instead of policies; use `seawall token` to replace it";
        let info = self.store.info(&token).ok_or_else(|| ApiError::bad_request(has_scopes))?;
        Ok((token, info))
    }

    /// An empty id or secret is generated.
    fn add_token(&mut self, accessor: String, secret: String, info: TokenInfo) -> Result<Edited> {
        let or_new =
            |field, id: String| if id.is_empty() { new_uuid() } else { check_uuid(field, &id).map(|()| id) };
        let accessor = or_new("AccessorID", accessor)?.to_ascii_lowercase();
        let secret = or_new("SecretID", secret)?;
        let token = Token::new(&accessor, &secret, Vec::new());
        let in_use = |field| Err(ApiError::bad_request(format!("Invalid Token: {field} is already in use")));
        if find_token(self.store, &accessor).is_some() {
            return in_use("AccessorID");
        }
        // The accessor id is public.
        if secret.eq_ignore_ascii_case(&accessor)
            || self.store.tokens().iter().any(|old| old.sha256 == token.sha256)
        {
            return in_use("SecretID");
        }
        let token = self.save(token, &TokenInfo { created_ms: self.now.0, ..info })?;
        Ok(Edited::Token(token, Some(secret)))
    }

    fn token_info(&self, mut fields: Fields) -> Result<TokenInfo> {
        let expires = fields.duration("expirationttl")?.is_some_and(|ttl| !ttl.is_zero());
        // Go writes an unset time as the year 1.
        let expires_at = fields.string("expirationtime")?;
        if expires || !(expires_at.is_empty() || expires_at.starts_with("0001-")) {
            return Err(unsupported("Tokens that expire"));
        }
        if fields.has("roles") {
            return Err(unsupported("Roles"));
        }
        let description = limited("Description", fields.string("description")?, DESCRIPTION_CHARS_MAX)?;
        let mut info = TokenInfo { description, local: fields.flag("local")?, ..TokenInfo::default() };
        let links = fields.objects("policies")?;
        if links.len() > LINKS_MAX {
            return Err(ApiError::bad_request(format!("A token may have at most {LINKS_MAX} policies")));
        }
        let policies = self.store.policies();
        for mut link in links {
            let (id, name) = (link.string("id")?, link.string("name")?);
            link.finish(&[])?;
            let (field, value) = if id.is_empty() { ("name", &name) } else { ("ID", &id) };
            let is_linked = |policy: &&Policy| {
                if id.is_empty() { &policy.name } else { &policy.id }.eq_ignore_ascii_case(value)
            };
            let unknown = || ApiError::bad_request(format!("No such ACL policy with {field} {value:?}"));
            let policy = policies.iter().find(is_linked).ok_or_else(unknown)?;
            if !info.policies.contains(&policy.id) {
                info.policies.push(policy.id.clone());
            }
        }
        for mut service in fields.objects("serviceidentities")? {
            let name = name("service identity", service.string("servicename")?, IDENTITY_NAME_MAX)?;
            info.services.push(Identity { name, datacenters: service.strings("datacenters")? });
            service.finish(&[])?;
        }
        for mut node in fields.objects("nodeidentities")? {
            let name = name("node identity", node.string("nodename")?, IDENTITY_NAME_MAX)?;
            let datacenter = node.string("datacenter")?;
            if datacenter.is_empty() {
                return Err(ApiError::bad_request(
                    "Node identity is missing the datacenter field on this token",
                ));
            }
            info.nodes.push(Identity { name, datacenters: vec![datacenter] });
            node.finish(&[])?;
        }
        fields.finish(&["hash", "createtime"])?;
        Ok(info)
    }

    /// Stores the token with the scopes that `info` gives it.
    fn save(&mut self, mut token: Token, info: &TokenInfo) -> Result<Token> {
        let mut rules = Rules::default();
        for id in &info.policies {
            if !self.rules.contains_key(id) {
                let parsed = self.store.policy(id).map(|policy| self.parse(&policy)).transpose()?;
                self.rules.insert(id.clone(), parsed.unwrap_or_default());
            }
            rules.merge(&self.rules[id]);
        }
        for service in info.services.iter().filter(|service| self.is_here(&service.datacenters)) {
            rules.add("service", &service.name, true, Right::Write);
            rules.add("service", "", false, Right::Read);
            rules.add("node", "", false, Right::Read);
        }
        for node in info.nodes.iter().filter(|node| self.is_here(&node.datacenters)) {
            rules.add("node", &node.name, true, Right::Write);
            rules.add("service", "", false, Right::Read);
        }
        self.check_held(&token.scopes)?;
        token.scopes =
            rules.scopes().map_err(|reason| inexpressible(&format!("token {}", token.name), &reason))?;
        self.check_held(&token.scopes)?;
        self.store.set_token(&token, info);
        // Stops early: a large policy is copied into each of its tokens.
        if self.store.written > STORED_BYTES_MAX { Err(full()) } else { Ok(token) }
    }

    fn parse(&self, policy: &Policy) -> Result<Rules> {
        let invalid = |reason| ApiError::bad_request(format!("Failed to parse ACL rules: {reason}"));
        let mut rules = Rules::parse(&policy.rules).map_err(invalid)?;
        rules.is_management = policy.id == MANAGEMENT_ID;
        Ok(if self.is_here(&policy.datacenters) { rules } else { Rules::default() })
    }

    fn is_here(&self, datacenters: &[String]) -> bool {
        datacenters.is_empty() || datacenters.iter().any(|name| name == self.datacenter)
    }

    /// A caller can neither give nor take away a scope that it lacks.
    fn check_held(&self, scopes: &[Scope]) -> Result<()> {
        let is_held = |scope: &&Scope| self.caller.scopes.iter().any(|own| own.includes(scope));
        match scopes.iter().find(|scope| !is_held(scope)) {
            Some(scope) => Err(denied(self.caller.lacks(&scope.to_string()).message)),
            None => Ok(()),
        }
    }
}

fn optional(body: &[u8]) -> Result<Fields> {
    if matches!(body.trim_ascii(), b"" | b"null") { Ok(Fields::default()) } else { Fields::parse(body) }
}

fn inexpressible(subject: &str, reason: &str) -> ApiError {
    ApiError::bad_request(format!("The rules of {subject} cannot be expressed as scopes: {reason}"))
}

fn limited(field: &str, text: String, max: usize) -> Result<String> {
    if text.chars().count() > max {
        return Err(ApiError::bad_request(format!("{field} may be at most {max} characters")));
    }
    Ok(text)
}

fn name(subject: &str, text: String, max: usize) -> Result<String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    if !(1..=max).contains(&text.len()) || !text.bytes().all(is_allowed) {
        return Err(ApiError::bad_request(format!(
            "Invalid {subject}: use 1 to {max} letters, digits, '-' and '_'"
        )));
    }
    Ok(text)
}
