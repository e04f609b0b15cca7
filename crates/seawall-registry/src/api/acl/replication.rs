//! Copies the primary datacenter's policies, roles and global tokens.
//!
//! The leader of each other datacenter follows one blocking query that returns all of them, and commits the difference
//! as one transaction. It derives each token's rules itself, because a policy may apply to some datacenters only.
//! Secrets stay encrypted with the primary's key, so the federation token needs no more than read access.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use async_trait::async_trait;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::request::Parts;
use seawall_net::access::{Level, Resource, Token};
use seawall_net::exchange::InlineResponse;
use seawall_net::telemetry::Gauge;
use seawall_policy::Wall;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::change::{ATTEMPTS_MAX, overtaken};
use super::edit::Edit;
use super::read::writes_acls;
use super::records::{Linked, Links, Policy, Role, TokenInfo};
use super::secrets::Keys;
use super::service::Acls;
use super::store::{REPLICATION, REVISION, Store, secret_key};
use crate::api::access::denial::{SYSTEM, denied};
use crate::api::error::ApiError;
use crate::api::fields::Result;
use crate::api::response::INDEX;

pub(super) const EXPORT: &str = "replication/records";
/// A query parameter that only the primary accepts, so that a wrong configuration cannot form a loop.
pub(super) const AT_PRIMARY: &str = "at-primary";
const WAIT: Duration = Duration::from_secs(30);
const REQUEST_INTERVAL_MIN: Duration = Duration::from_millis(200);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The primary datacenter, seen from another.
#[async_trait]
pub(crate) trait Primary: Send + Sync {
    fn name(&self) -> &str;

    /// The body of a blocking query with the federation token.
    async fn fetch(&self, target: &str, wait: Duration) -> Result<Bytes>;

    /// Passes on a request with its caller's token, and with one more query parameter.
    async fn pass_on(&self, head: &Parts, parameter: &str, body: Bytes) -> InlineResponse;
}

#[derive(Serialize, Deserialize)]
struct Export {
    index: u64,
    /// False for a cluster that never had ACLs, such as one that has lost its data.
    has_acls: bool,
    policies: Vec<Policy>,
    roles: Vec<Role>,
    /// By hash.
    tokens: BTreeMap<String, GlobalToken>,
}

#[derive(Serialize, Deserialize)]
struct GlobalToken {
    accessor: String,
    expires_ms: Option<i64>,
    info: TokenInfo,
    /// In base64. With the key, a datacenter that replaces the primary can read it.
    sealed_secret: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct Position {
    datacenter: String,
    index: u64,
}

/// This server's attempts as the leader.
#[derive(Default)]
pub(super) struct Progress {
    succeeded_at: Option<Wall>,
    failed_at: Option<Wall>,
    /// Empty after a success.
    error: String,
}

/// `store` must be no older than `index`.
pub(super) fn export(store: &Store, index: u64, caller: &Token) -> Result<Value> {
    if !writes_acls(caller) && !caller.allows(SYSTEM, Level::Read, Resource::Whole) {
        return Err(denied(
            "replication reads the tokens' hashes, so it needs registry:read or acl = \"write\"",
        ));
    }

    let mut tokens = BTreeMap::new();
    for (token, info) in store.acl_tokens().into_iter().filter(|(_, info)| !info.local) {
        let info = TokenInfo { is_replica: true, creator: String::new(), ..info };
        let sealed_secret = store.bytes(&secret_key(&token.sha256)).map(|sealed| STANDARD.encode(sealed));
        let global = GlobalToken { accessor: token.name, expires_ms: token.expires_ms, info, sealed_secret };
        tokens.insert(token.sha256, global);
    }
    let export = Export {
        index,
        has_acls: store.indexes(REVISION).or(store.indexes(REPLICATION)).is_some(),
        policies: store
            .stored::<Policy>()
            .into_iter()
            .map(|policy| Policy { is_replica: true, ..policy })
            .collect(),
        roles: store.stored::<Role>().into_iter().map(|role| Role { is_replica: true, ..role }).collect(),
        tokens,
    };
    Ok(json!(export))
}

/// Consul's `/v1/acl/replication`.
pub(super) fn status(acls: &Acls) -> Value {
    let primary = acls.primary();
    let source = primary.as_ref().map_or("", |primary| primary.name());
    let index = position(&acls.store(), source);
    let time = |at: Option<Wall>| at.map_or_else(|| "0001-01-01T00:00:00Z".to_owned(), |at| at.to_string());

    let progress = acls.progress.lock();
    json!({
        "Enabled": primary.is_some(),
        "Running": primary.is_some() && acls.is_leader(),
        "SourceDatacenter": source,
        "ReplicationType": if primary.is_some() { "tokens" } else { "" },
        "ReplicatedIndex": index,
        "ReplicatedRoleIndex": index,
        "ReplicatedTokenIndex": index,
        "LastSuccess": time(progress.succeeded_at),
        "LastError": time(progress.failed_at),
        "LastErrorMessage": progress.error,
    })
}

/// Passes a write on, and waits for its copy, so that the caller can use the result here.
pub(super) async fn write(acls: &Acls, primary: &dyn Primary, head: &Parts, body: &[u8]) -> InlineResponse {
    let before = acls.store();
    let mut response = primary.pass_on(head, AT_PRIMARY, Bytes::copy_from_slice(body)).await;
    let index = response.headers.remove(INDEX).and_then(|index| index.to_str().ok()?.parse::<u64>().ok());

    if let Some(index) = index
        && acls.wait_until(|| position(&acls.store(), primary.name()) >= index).await
    {
        let changed = changed_tokens(&before, &acls.store());
        acls.wait_until_accepted(&changed).await;
    }
    response
}

fn changed_tokens(before: &Store, after: &Store) -> Vec<(Token, bool)> {
    let set =
        after.tokens().into_iter().filter(|token| before.bytes(&token.sha256) != after.bytes(&token.sha256));
    let deleted = before.tokens().into_iter().filter(|token| after.token(&token.sha256).is_none());
    set.map(|token| (token, true)).chain(deleted.map(|token| (token, false))).collect()
}

fn position(store: &Store, datacenter: &str) -> u64 {
    let position = store.json::<Position>(REPLICATION).filter(|position| position.datacenter == datacenter);
    position.map_or(0, |position| position.index)
}

pub(super) async fn run(acls: &Acls) {
    let mut pause = REQUEST_INTERVAL_MIN;
    while acls.registry.tasks.sleep(pause).await {
        pause = RETRY_INTERVAL;
        let Some(primary) = acls.primary().filter(|_| acls.is_leader()) else { continue };

        let result = copy(acls, &*primary).await;
        if result.is_ok() {
            pause = REQUEST_INTERVAL_MIN;
        }
        acls.progress.lock().record(result, acls.registry.wall());
    }
}

/// Runs beside [`run`], so that an attempt that hangs shows too.
pub(super) async fn report_age(acls: &Acls, age: &Gauge) {
    let mut last_success = None;
    let mut confirmed_at = acls.registry.now();
    while acls.registry.tasks.sleep(RETRY_INTERVAL).await {
        let now = acls.registry.now();
        let success = acls.progress.lock().succeeded_at;
        if success != last_success || acls.primary().is_none() || !acls.is_leader() {
            last_success = success;
            confirmed_at = now;
        }
        age.set(now.since(confirmed_at).as_secs().try_into().unwrap_or(i64::MAX));
    }
}

impl Progress {
    fn record(&mut self, result: Result<()>, now: Wall) {
        let Err(error) = result else {
            if !std::mem::take(&mut self.error).is_empty() {
                tracing::info!("ACL replication works again");
            }
            self.succeeded_at = Some(now);
            return;
        };

        if self.error != error.message {
            tracing::warn!(error = error.message, "ACL replication failed, keeping the last copy");
        }
        self.error = error.message;
        self.failed_at = Some(now);
    }
}

async fn copy(acls: &Acls, primary: &dyn Primary) -> Result<()> {
    acls.check_writable().await?;
    let source = primary.name();
    let index = position(&acls.store(), source);
    let target = format!(
        "/v1/acl/{EXPORT}?{AT_PRIMARY}&dc={source}&consistent&index={index}&wait={}s",
        WAIT.as_secs()
    );
    let body = primary.fetch(&target, WAIT).await?;
    let invalid = |error| ApiError::internal(format!("invalid response of the primary datacenter: {error}"));
    let export: Export = serde_json::from_slice(&body).map_err(invalid)?;

    let _turn = acls.writes.lock().await;
    for _ in 0..ATTEMPTS_MAX {
        let mut edit = Edit::begin(acls, None).await?;
        edit.require_upgrade("Replicated ACLs")?;

        // Another leader may have committed a later copy meanwhile.
        let is_same_source = acls.primary().is_some_and(|primary| primary.name() == source);
        if !is_same_source || position(&edit.store, source) != index {
            return Ok(());
        }

        apply(&mut edit, &export)?;
        edit.store.set_json(REPLICATION, &Position { datacenter: source.to_owned(), index: export.index });
        if acls.commit(&mut edit.store).await? {
            return Ok(());
        }
    }
    Err(overtaken())
}

fn apply(edit: &mut Edit<'_>, export: &Export) -> Result<()> {
    copy_records(&mut edit.store, &export.policies);
    copy_records(&mut edit.store, &export.roles);
    copy_tokens(&mut edit.store, &edit.keys, &export.tokens);
    if !export.has_acls && edit.store.has_changes() {
        return Err(ApiError::internal("the primary datacenter has no ACLs; restore it from a backup"));
    }

    for (mut token, info) in edit.store.acl_tokens() {
        // One token must not hold up the deletion of others.
        if let Err(error) = edit.derive(&mut token, &info.links) {
            tracing::warn!(
                token = token.name,
                error = error.message,
                "the token has no rights in this datacenter"
            );
            edit.derive(&mut token, &Links::default())?;
        }
        edit.store.set_token(&token, &info);
    }
    Ok(())
}

/// Keeps the records that this datacenter created before it had a primary.
fn copy_records<R: Linked>(store: &mut Store, records: &[R]) {
    let ids: BTreeSet<&str> = records.iter().map(R::id).collect();
    for old in store.stored::<R>() {
        if old.is_replica() && !ids.contains(old.id()) {
            store.remove(&old);
        }
    }
    records.iter().for_each(|record| store.put(record));
}

fn copy_tokens(store: &mut Store, keys: &Keys, tokens: &BTreeMap<String, GlobalToken>) {
    for (token, info) in store.acl_tokens() {
        if info.is_replica && !tokens.contains_key(&token.sha256) {
            store.delete_token(token);
        }
    }

    // The hash becomes a key, so it must not name another record.
    for (sha256, global) in tokens.iter().filter(|(sha256, _)| !sha256.contains('/')) {
        let mut token = match store.token(sha256) {
            // A revocation here holds, and so does a token that belongs to this datacenter alone.
            Some(own) if own.revoked || store.info(&own).is_none_or(|info| info.local) => continue,
            Some(copy) => copy,
            None => Token::new("", "", Vec::new()),
        };
        token.name.clone_from(&global.accessor);
        token.sha256.clone_from(sha256);
        token.expires_ms = global.expires_ms;
        store.set_token(&token, &global.info);

        if keys.open(store, sha256).is_none() {
            let sealed = global.sealed_secret.as_ref().and_then(|sealed| STANDARD.decode(sealed).ok());
            store.set_bytes(&secret_key(sha256), sealed);
        }
    }
}
