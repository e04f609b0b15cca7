//! `/v1/acl`: Consul's policies and tokens, as another way to manage the cluster's shared tokens.
//!
//! Requests are checked against scopes, not rules. A change derives the scopes of the tokens that it affects ([`rules`],
//! [`edit`]) and stores them in the same transaction ([`store`]).

mod edit;
mod encode;
mod hcl;
mod rules;
mod store;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use http::request::Parts;
use http::{Method, StatusCode};
use seawall_cluster::tokens::PREFIX;
use seawall_net::access::{Level, Resource, Token, Tokens};
use seawall_net::admission::Admitted;
use seawall_net::exchange::InlineResponse;
use serde_json::Value;

use super::Api;
use super::access::denial::{SYSTEM, denied, refused_token};
use super::error::ApiError;
use super::fields::Result;
use super::query::{Query, consistency};
use super::response::json_of;
use super::route::route;
use crate::machine::{Machine, Topic};
use edit::{Edit, Edited};
use rules::{Right, Rules};
use store::Store;

pub(super) const PATH: &str = "/v1/acl/";
/// Stands for a secret, as in Consul's responses to a caller that may not see it.
const HIDDEN: &str = "<hidden>";
const ANONYMOUS_ID: &str = "00000000-0000-0000-0000-000000000002";

/// Bytes of all tokens and policies. Every process reads them again after each change.
const STORED_BYTES_MAX: usize = 4 << 20;
/// Attempts at a change that others overtake. Each server makes one change at a time.
const ATTEMPTS_MAX: u32 = 64;
/// How long a write waits for this process to accept the result, which arrives through its watch.
const VISIBLE_TIMEOUT: Duration = Duration::from_secs(5);
const VISIBLE_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A write, with the id in its path.
#[derive(Clone, Copy)]
enum Change<'a> {
    Bootstrap,
    SetPolicy(Option<&'a str>),
    DeletePolicy(&'a str),
    CreateToken,
    UpdateToken(&'a str),
    CloneToken(&'a str),
    DeleteToken(&'a str),
}

impl Api {
    pub(super) async fn acl(&self, head: &Parts, body: &[u8], tokens: &Tokens) -> Result<InlineResponse> {
        let (_, rest) = route(head.method.as_str(), head.uri.path())?;
        if tokens.is_empty() || !self.registry.is_server {
            return Err(ApiError::new(StatusCode::UNAUTHORIZED, "ACL support disabled"));
        }
        let query = Query::parse(head.uri.query().unwrap_or_default())?;
        self.options.check_datacenter(query.non_empty("dc").unwrap_or_default())?;
        let is_set = |name: &&str| query.non_empty(name).is_some_and(|value| value != "default");
        if let Some(name) = ["ns", "partition", "filter"].into_iter().find(is_set) {
            return Err(ApiError::bad_request(format!("Invalid query parameter: {name:?} is not supported")));
        }
        let (path, rest) = (&head.uri.path()[PATH.len()..], rest.to_ascii_lowercase());
        let level = if head.method == Method::GET { Level::Read } else { Level::Admin };
        let caller = authorize(head, tokens, (path != "token/self").then_some(level))?;
        if head.method == Method::GET {
            let (topic, consistency) = (Topic::Prefix(PREFIX.to_owned()), consistency(&query)?);
            self.prepare_read(consistency).await?;
            if let Some((index, wait)) = query.blocking()? {
                let permit = head.extensions.get::<Admitted>();
                self.wait(&topic, index, wait, consistency != "stale", permit).await?;
                authorize(head, tokens, (path != "token/self").then_some(level))?;
            }
            let index = self.registry.index_of(&topic).0;
            let found = read(&self.acl_store(tokens), path, &rest, &query, &caller)?;
            return Ok(self.read_headers(json_of(&found, query.flag("pretty")), index, consistency));
        }
        let change = Change::parse(&head.method, path, &rest)?;
        Ok(json_of(&self.change_acl(change, body, &caller, tokens).await?, query.flag("pretty")))
    }

    fn acl_store(&self, tokens: &Tokens) -> Store {
        let machine = self.registry.state.machine().clone();
        Store::new(machine, tokens.local().0)
    }

    async fn change_acl(
        &self,
        change: Change<'_>,
        body: &[u8],
        caller: &Token,
        tokens: &Tokens,
    ) -> Result<Value> {
        if !tokens.local().1 {
            return Err(ApiError::bad_request(
                "This server ignores tokens in the registry; set exposure.shared_tokens = true on every host",
            ));
        }
        // An older server would not understand the scopes.
        self.registry.require_feature("ACL tokens and policies").await?;
        let turn = self.acl_writes.lock().await;
        for _ in 0..ATTEMPTS_MAX {
            self.registry.catch_up().await?;
            let mut store = self.acl_store(tokens);
            let (datacenter, now) = (self.options.datacenter.as_str(), self.registry.wall());
            let edited = change
                .apply(Edit { store: &mut store, caller, datacenter, now, rules: BTreeMap::new() }, body)?;
            let (before, after) = store.size();
            // Deleting a token from a file adds a record, and must stay possible.
            if after > before.max(STORED_BYTES_MAX) && !matches!(edited, Edited::Deleted) {
                return Err(full());
            }
            if self.registry.transact(store.transaction()).await?.is_err() {
                continue;
            }
            drop(turn);
            self.wait_until_accepted(&store.changed, tokens).await;
            return Ok(respond(&self.acl_store(tokens), edited));
        }
        Err(ApiError::new(StatusCode::TOO_MANY_REQUESTS, "Too many concurrent ACL changes; try again"))
    }

    /// Waits for the watch instead of updating `tokens` here, which a response already in flight would undo.
    async fn wait_until_accepted(&self, changed: &[(Token, bool)], tokens: &Tokens) {
        let is_current = |(token, is_valid): &(Token, bool)| match tokens.refresh(token) {
            Ok(known) => *is_valid && known.scopes == token.scopes,
            Err(_) => !is_valid,
        };
        // A later change may have replaced this one before the watch reported it.
        let is_replaced = |token: &Token| {
            let stored = self.registry.state.machine().key(&format!("{PREFIX}{}", token.sha256));
            let stored = stored.and_then(|entry| serde_json::from_slice::<Token>(&entry.value).ok());
            let stored = stored.filter(|stored| !stored.revoked);
            stored.as_ref() != Some(token) && stored.as_ref() == tokens.refresh(token).ok().as_deref()
        };
        let deadline = self.registry.now() + VISIBLE_TIMEOUT;
        while !changed.iter().all(|change| is_current(change) || (change.1 && is_replaced(&change.0))) {
            if self.registry.now() >= deadline || !self.registry.tasks.sleep(VISIBLE_POLL_INTERVAL).await {
                tracing::warn!("changed tokens have not reached this process yet; check discovery.registry");
                return;
            }
        }
    }
}

/// Whether the token's policies allow writing the sessions on `node`. No scope expresses that.
pub(super) fn writes_sessions(machine: &Machine, token: &Token, node: &str) -> bool {
    let Some(node) = machine.node(node) else { return false };
    let store = Store::new(machine.clone(), Vec::new());
    let info = store.info(token).unwrap_or_default();

    let mut rules = Rules::default();
    for policy in info.policies.iter().filter_map(|id| store.policy(id)) {
        if policy.datacenters.is_empty() || policy.datacenters.contains(&node.datacenter) {
            rules.merge(&Rules::parse(&policy.rules).unwrap_or_default());
        }
    }
    rules.right("session", &node.name) == Some(Right::Write)
}

/// The presented token that has `level` on the ACLs. Even callers that may do everything else without a token need one.
fn authorize(head: &Parts, tokens: &Tokens, level: Option<Level>) -> Result<Arc<Token>> {
    let mut refusal = denied("this request needs a token");
    for presented in tokens.presented(&head.headers, &head.uri) {
        refusal = match (presented, level) {
            (Ok(token), Some(level)) if !token.allows(SYSTEM, level, Resource::Acl) => {
                denied(token.lacks(&format!("{SYSTEM}:{}:acl", level.as_str())).message)
            }
            (Ok(token), _) => return Ok(token),
            (Err(error), _) => refused_token(error),
        };
    }
    Err(refusal)
}

fn read(store: &Store, path: &str, rest: &str, query: &Query, caller: &Token) -> Result<Value> {
    let missing = |kind| not_found(&format!("Requested {kind} does not exist: ACL not found"));
    if query.flag("expanded") {
        return Err(unsupported("Expanded tokens"));
    }
    Ok(match (path, path.split_once('/')) {
        ("policies", _) => store
            .policies()
            .iter()
            .map(|policy| encode::without(encode::policy(store, policy), "Rules"))
            .collect(),
        ("tokens", _) => list_tokens(store, query)?,
        ("token/self", _) => encode::token(store, caller),
        (_, Some(("policy", tail))) => {
            let policy = match tail.starts_with("name/") {
                true => store.policy_named(rest),
                false => check_uuid("policy ID", rest).map(|()| store.policy(rest))?,
            };
            encode::policy(store, &policy.ok_or_else(|| missing("policy"))?)
        }
        (_, Some(("token", _))) => {
            encode::token(store, &find_token(store, accessor(rest)?).ok_or_else(|| missing("token"))?)
        }
        _ => return Err(unsupported_endpoint()),
    })
}

fn list_tokens(store: &Store, query: &Query) -> Result<Value> {
    if query.non_empty("role").or(query.non_empty("authmethod")).is_some() {
        return Err(unsupported_endpoint());
    }
    let has = |token: &Value, list: &str, field: &str, parameter| {
        let entries = token[list].as_array().map(Vec::as_slice).unwrap_or_default();
        query.non_empty(parameter).is_none_or(|wanted| entries.iter().any(|entry| entry[field] == wanted))
    };
    let valid = store.tokens().into_iter().filter(|token| !token.revoked);
    let mut tokens: Vec<Value> =
        valid.map(|token| encode::without(encode::token(store, &token), "SecretID")).collect();
    tokens.retain(|token| {
        has(token, "Policies", "ID", "policy")
            && has(token, "ServiceIdentities", "ServiceName", "servicename")
    });
    tokens.sort_by(|a, b| a["AccessorID"].as_str().cmp(&b["AccessorID"].as_str()));
    Ok(tokens.into())
}

impl<'a> Change<'a> {
    fn parse(method: &Method, path: &str, rest: &'a str) -> Result<Change<'a>> {
        let policy = || check_uuid("policy ID", rest).map(|()| rest);
        Ok(match (method.as_str(), path, path.split_once('/').map(|(kind, _)| kind)) {
            ("PUT", "bootstrap", _) => Change::Bootstrap,
            ("PUT", "policy", _) => Change::SetPolicy(None),
            ("PUT", "token", _) => Change::CreateToken,
            ("PUT", _, Some("policy")) => Change::SetPolicy(Some(policy()?)),
            ("DELETE", _, Some("policy")) => Change::DeletePolicy(policy()?),
            ("PUT", _, Some("token")) => match rest.strip_suffix("/clone") {
                Some(original) => Change::CloneToken(accessor(original)?),
                None => Change::UpdateToken(accessor(rest)?),
            },
            ("DELETE", _, Some("token")) => Change::DeleteToken(accessor(rest)?),
            _ => return Err(unsupported_endpoint()),
        })
    }

    fn apply(self, mut edit: Edit<'_>, body: &[u8]) -> Result<Edited> {
        match self {
            Change::Bootstrap => edit.bootstrap(body),
            Change::SetPolicy(id) => edit.set_policy(id, body),
            Change::DeletePolicy(id) => edit.delete_policy(id),
            Change::CreateToken => edit.create_token(body),
            Change::UpdateToken(accessor) => edit.update_token(accessor, body),
            Change::CloneToken(accessor) => edit.clone_token(accessor, body),
            Change::DeleteToken(accessor) => edit.delete_token(accessor),
        }
    }
}

fn respond(store: &Store, edited: Edited) -> Value {
    match edited {
        Edited::Policy(policy) => encode::policy(store, &policy),
        Edited::Token(token, secret) => {
            let mut encoded = encode::token(store, &token);
            encoded["SecretID"] = secret.as_deref().unwrap_or(HIDDEN).into();
            encoded
        }
        Edited::Deleted => true.into(),
    }
}

/// The valid token with this accessor id.
fn find_token(store: &Store, accessor: &str) -> Option<Token> {
    let has_id = |token: &Token| {
        let has_info = store.indexes(&store::info_key(token)).is_some();
        !token.revoked && encode::accessor(token, has_info) == accessor
    };
    store.tokens().into_iter().find(has_id)
}

fn accessor(id: &str) -> Result<&str> {
    if id == ANONYMOUS_ID {
        let message = "There is no anonymous token; exposure.anonymous_reads decides what needs no token";
        return Err(ApiError::bad_request(message));
    }
    check_uuid("token ID", id).map(|()| id)
}

fn check_uuid(field: &str, text: &str) -> Result<()> {
    let is_hex = text.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-');
    if !is_hex || !text.split('-').map(str::len).eq([8, 4, 4, 4, 12]) {
        return Err(ApiError::bad_request(format!("{field} is not a valid UUID")));
    }
    Ok(())
}

/// From the operating system's generator, because it may become a secret. Consul's clients expect this form.
fn new_uuid() -> Result<String> {
    let bytes = seawall_net::random::bytes().map_err(|error| ApiError::internal(error.to_string()))?;
    Ok(format_uuid(u128::from_be_bytes(bytes)))
}

fn format_uuid(bits: u128) -> String {
    let hex = format!("{bits:032x}");
    format!("{}-{}-{}-{}-{}", &hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..])
}

fn full() -> ApiError {
    let message = format!("Tokens and policies may total {STORED_BYTES_MAX} bytes; delete some first");
    ApiError::new(StatusCode::SERVICE_UNAVAILABLE, message)
}

fn not_found(message: &str) -> ApiError {
    ApiError::new(StatusCode::NOT_FOUND, message)
}

fn unsupported(features: &str) -> ApiError {
    ApiError::bad_request(format!("{features} are not supported"))
}

fn unsupported_endpoint() -> ApiError {
    ApiError::bad_request("Only policies and tokens are supported, not roles, auth methods or binding rules")
}
