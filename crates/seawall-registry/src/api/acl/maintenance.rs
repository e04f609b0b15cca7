//! Deletes expired tokens, and encrypts secrets again after the key has changed.

use std::collections::BTreeSet;
use std::time::Duration;

use super::read::writes_acls;
use super::secrets::{Key, Keys};
use super::service::Acls;
use super::store::{SECRETS, Store, creator_copy_key, secret_key};

const INTERVAL: Duration = Duration::from_secs(1);
/// A token is deleted once two sweeps in a row have found it expired, so a brief error of the clock deletes nothing.
const SWEEP_INTERVAL: Duration = Duration::from_secs(600);

pub(super) async fn run(acls: &Acls) {
    let mut expired = BTreeSet::new();
    let mut swept_at = acls.registry.now();
    // Remembers the keys of the start, in case they are replaced at once.
    acls.keys();

    while acls.registry.tasks.tick(INTERVAL).await {
        // A restore or replication brings secrets without a request that would create the key.
        if acls.keys().current.is_none()
            && !acls.store().names(SECRETS).is_empty()
            && let Err(error) = acls.key_source.ensure_key(&acls.registry.tasks).await
        {
            tracing::debug!(error = error.message, "cannot create the key of the ACL secrets");
        }

        let _turn = acls.writes.lock().await;
        let mut store = acls.store();
        let is_leader = acls.is_leader();
        reseal(&mut store, &acls.keys(), is_leader);

        if acls.registry.now().since(swept_at) >= SWEEP_INTERVAL {
            swept_at = acls.registry.now();
            expired = if is_leader { sweep(&mut store, &expired) } else { BTreeSet::new() };
            if let Some(key) = acls.keys().current {
                delete_orphaned_copies(&mut store, &key);
            }
        }

        // The next round finds the same work.
        if let Err(error) = acls.commit(&mut store).await {
            tracing::debug!(error = error.message, "cannot maintain the ACL records");
        }
    }
}

/// Servers differ in their first key during a rotation, so the leader's counts. A follower only takes secrets whose key
/// the leader may lack.
fn reseal(store: &mut Store, keys: &Keys, is_leader: bool) {
    let Some(current) = keys.shared.first() else { return };
    let kept = if is_leader { &keys.shared[..1] } else { &keys.shared[..] };

    for sha256 in store.names(SECRETS) {
        let key = secret_key(&sha256);
        let sealed = store.bytes(&key).unwrap_or_default();
        if !kept.iter().any(|key| key.has_sealed(&sealed))
            && let Some(secret) = keys.open(store, &sha256)
            && let Ok(sealed) = current.seal(&sha256, &secret)
        {
            store.set_bytes(&key, Some(sealed));
        }
    }
}

/// Returns the hashes of the expired tokens, and deletes those that are in `earlier` too.
fn sweep(store: &mut Store, earlier: &BTreeSet<String>) -> BTreeSet<String> {
    let mut expired = BTreeSet::new();
    for (token, info) in store.acl_tokens() {
        if store.has_expired(&token) && !info.is_replica {
            expired.insert(token.sha256.clone());
            if earlier.contains(&token.sha256) {
                store.delete_token(token);
            }
        }
    }

    // A restore, or a server of release 0.2.0, deletes a token without its secret.
    for sha256 in store.names(SECRETS) {
        if store.bytes(&sha256).is_none() {
            store.set_bytes(&secret_key(&sha256), None);
            store.set_bytes(&creator_copy_key(&sha256), None);
        }
    }
    expired
}

/// A token that may no longer read secrets must not open those in later snapshots.
/// Its copy stays while `key` cannot open the other.
fn delete_orphaned_copies(store: &mut Store, key: &Key) {
    let valid: BTreeSet<String> =
        store.visible_tokens().into_iter().filter(writes_acls).map(|token| token.sha256).collect();
    for (token, info) in store.acl_tokens() {
        let sealed = store.bytes(&secret_key(&token.sha256)).unwrap_or_default();
        if !valid.contains(&info.creator) && key.has_sealed(&sealed) {
            store.set_bytes(&creator_copy_key(&token.sha256), None);
        }
    }
}

#[cfg(test)]
mod tests {
    use seawall_net::access::Token;
    use seawall_policy::Wall;

    use super::*;
    use crate::api::acl::records::TokenInfo;
    use crate::machine::Machine;

    #[test]
    fn copy_goes_with_its_creator_unless_the_other_is_unreadable() {
        let in_file = |secret: &str, scope: &str| Token::new("line-1", secret, vec![scope.parse().unwrap()]);
        for (secret, scope, sealed_with, is_kept) in [
            ("first", "all:admin", "own", true),
            ("first", "registry:read", "own", false),
            ("rotated", "all:admin", "own", false),
            ("rotated", "all:admin", "lost", true),
        ] {
            let creator = in_file("first", "all:admin").sha256;
            let mut store = Store::new(Machine::new(), vec![in_file(secret, scope)], Wall(0));
            let token = Token::new("a", "secret", Vec::new());
            let copy = creator_copy_key(&token.sha256);
            store.set_token(&token, &TokenInfo { creator, ..TokenInfo::default() });
            store.set_bytes(
                &secret_key(&token.sha256),
                Key::derive(sealed_with).seal(&token.sha256, "secret").ok(),
            );
            store.set_bytes(&copy, Some(vec![1]));

            delete_orphaned_copies(&mut store, &Key::derive("own"));
            assert_eq!(store.bytes(&copy).is_some(), is_kept, "{secret}, {scope}, {sealed_with}");
        }
    }

    #[test]
    fn token_is_deleted_only_by_the_second_sweep_in_a_row() {
        let mut store = Store::new(Machine::new(), Vec::new(), Wall(0));
        let mut token = Token::new("a", "secret", Vec::new());
        token.expires_ms = Some(10);
        store.set_token(&token, &TokenInfo::default());

        let mut expired = BTreeSet::new();
        for (now, left) in [(99, 1), (5, 1), (10, 1), (11, 0)] {
            store.now = Wall(now);
            expired = sweep(&mut store, &expired);
            assert_eq!(store.tokens().len(), left, "at {now}");
        }
    }
}
