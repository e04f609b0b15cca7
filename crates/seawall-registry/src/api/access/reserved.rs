//! Who may change Seawall's own records, and who may copy them in a snapshot.

use http::Method;
use http::request::Parts;
use seawall_net::access::{Level, Resource, RuleKind, Rules, Scope};

use super::denial::{SYSTEM, denied};
use super::{Access, Limited};
use crate::api::call::Call;
use crate::api::error::ApiError;
use crate::api::fields::Result;
use crate::api::route::SNAPSHOT;
use crate::machine::reserved::{self, ACL, TOKENS, TokenRecord};
use crate::machine::transaction::{Operation, WriteOp};
use crate::service::ReservedPut;

/// Deleting it allows another `consul acl bootstrap`.
const BOOTSTRAP: &str = "seawall/tokens/acl/bootstrap";
/// A scope that covers this prefix is meant for the user's keys, because it does not name `seawall`.
const USER_PREFIX: &str = "seawal";

impl Access<'_> {
    /// A snapshot holds the policies, which anonymous reads do not cover.
    pub(in crate::api) async fn check_snapshot(&self, head: &Parts) -> Result<()> {
        let is_download = head.method == Method::GET && head.uri.path() == SNAPSHOT;
        if !is_download || self.token.is_some() || !self.grant.has_tokens() {
            return Ok(());
        }
        let presented = || self.grant.tokens().presented(&head.headers, &head.uri).flatten();
        if presented().any(|token| Limited(&token).read_snapshot().is_ok()) {
            return Ok(());
        }

        if !self.registry.can_serve_stale() {
            self.registry.catch_up_briefly().await?;
        }
        // A caller that names the anonymous token gives up the rights of a local one.
        let is_anonymous = head.headers.get("x-consul-token").is_some_and(|token| token == "anonymous");
        if is_anonymous || self.registry.state.machine().keys(ACL).next().is_some() {
            return Err(denied("a snapshot holds the ACLs, so it needs the scope registry:admin"));
        }
        Ok(())
    }

    /// Writes a reserved key. A write that changes nothing needs no more rights than the rest of an import.
    pub(in crate::api) async fn put_reserved(
        &self,
        key: String,
        value: Vec<u8>,
        flags: u64,
        cas: Option<u64>,
    ) -> Result<bool> {
        if key.starts_with(TOKENS) && self.limited(Level::Write).is_some() {
            // The result would tell which tokens exist.
            self.need_every_scope()?;
        }

        self.registry.catch_up().await?;
        let plan = ReservedPut::plan(&self.registry.state.machine(), &key, &value, cas);
        match plan {
            ReservedPut::Unchanged => Ok(true),
            ReservedPut::Declined => {
                // Consul's command line prints "Success" for `false` too.
                tracing::warn!(key, "ignored a write to one of Seawall's own records");
                Ok(false)
            }
            ReservedPut::Write { cas } => {
                if key.starts_with(TOKENS) { self.need_every_scope() } else { self.change(&key) }?;
                Ok(self.registry.put(key, value, flags, cas).await?)
            }
        }
    }

    /// Deletes a key under [`TOKENS`], unless that would erase a token, a revocation or a policy.
    pub(in crate::api) async fn delete_token_key(&self, key: String, cas: Option<u64>) -> Result<bool> {
        self.need_every_scope()?;
        self.registry.catch_up().await?;

        let Some(stored) = self.registry.state.machine().key(&key) else { return Ok(true) };
        let is_record = key.starts_with(ACL) || TokenRecord::of(&stored.value) != TokenRecord::Other;
        if is_record && key != BOOTSTRAP {
            return Err(not_keys());
        }
        Ok(self.registry.delete(key, cas.or(Some(stored.modified))).await?)
    }

    /// Checks the writes that [`Access::put_reserved`] and [`Access::delete_token_key`] do not execute.
    pub(super) fn protect_reserved(&self, call: &Call) -> Result<()> {
        match call {
            Call::Delete { key, .. } if key.starts_with(TOKENS) => Ok(()),
            Call::Delete { key, .. } | Call::Acquire { key, .. } | Call::Release { key, .. } => {
                self.change(key)
            }
            Call::DeleteTree(prefix) => self.change_tree(prefix),
            Call::Restore(_) => self.need_every_scope(),
            Call::Transact { operations, .. } => operations.iter().try_for_each(|op| self.operation(op)),
            _ => Ok(()),
        }
    }

    fn operation(&self, operation: &Operation) -> Result<()> {
        let Operation::Write(write) = operation else { return Ok(()) };
        match write {
            WriteOp::Put { key, .. } | WriteOp::Lock { key, .. } | WriteOp::Delete { key, .. } => {
                self.change(key)
            }
            WriteOp::DeleteTree { prefix } | WriteOp::DeleteUserTree { prefix } => self.change_tree(prefix),
            WriteOp::Set { .. } | WriteOp::Remove { .. } => Ok(()),
        }
    }

    fn change(&self, key: &str) -> Result<()> {
        if key.starts_with(TOKENS) {
            return Err(not_keys());
        }
        if reserved::contains(key) { self.need_named(key, Resource::Key(key)) } else { Ok(()) }
    }

    fn change_tree(&self, prefix: &str) -> Result<()> {
        if reserved::names(prefix, TOKENS) {
            return Err(not_keys());
        }
        if reserved::names_any(prefix) { self.need_named(prefix, Resource::Tree(prefix)) } else { Ok(()) }
    }

    /// A scope for all of the user's keys does not cover Seawall's.
    fn need_named(&self, name: &str, resource: Resource<'_>) -> Result<()> {
        let Some(limited) = self.limited(Level::Write) else { return Ok(()) };
        // Where no token is needed, Seawall's own processes have none.
        if self.grant.is_open() && limited.has_rules() {
            return limited.need(Level::Write, resource);
        }

        let names_it = |scope: &Scope| {
            scope.allows(SYSTEM, Level::Write, resource)
                && !scope.allows(SYSTEM, Level::Write, Resource::Tree(USER_PREFIX))
        };
        let rule_names_it = |rules: &Rules| {
            rules.allows(Level::Write, resource)
                && rules.find(RuleKind::Key, name).is_some_and(|rule| rule.name.len() > USER_PREFIX.len())
        };
        if limited.0.scopes.iter().any(names_it) || limited.0.rules.as_ref().is_some_and(rule_names_it) {
            return Ok(());
        }
        Err(denied(limited.0.lacks(&format!("{SYSTEM}:write:key:{name}")).message))
    }

    /// A caller that can add a token can give it every scope.
    fn need_every_scope(&self) -> Result<()> {
        let is_allowed = match self.token {
            Some(token) => token.scopes.contains(&Scope::EVERYTHING),
            None => !self.grant.has_tokens(),
        };
        if is_allowed {
            return Ok(());
        }
        Err(denied("this request can change the cluster's tokens, which needs the scope all:admin"))
    }
}

fn not_keys() -> ApiError {
    denied(format!("the records under {TOKENS} are not keys; change them with `seawall token` or /v1/acl"))
}
