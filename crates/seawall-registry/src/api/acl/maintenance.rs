//! Deletes expired tokens, and encrypts secrets again after the key has changed.

use std::collections::BTreeSet;
use std::time::Duration;

use super::secrets::Keys;
use super::service::Acls;
use super::store::{SECRETS, Store, secret_key};

const INTERVAL: Duration = Duration::from_secs(1);
/// A token is deleted once two sweeps in a row have found it expired, so a brief error of the clock deletes nothing.
const SWEEP_INTERVAL: Duration = Duration::from_secs(600);

pub(super) async fn run(acls: &Acls) {
    let mut expired = BTreeSet::new();
    let mut swept_at = acls.registry.now();
    // Remembers the keys of the start, in case they are replaced at once.
    acls.keys();

    while acls.registry.tasks.sleep(INTERVAL).await {
        let _turn = acls.writes.lock().await;
        let mut store = acls.store();
        let is_leader = acls.is_leader();
        reseal(&mut store, &acls.keys(), is_leader);

        if acls.registry.now().since(swept_at) >= SWEEP_INTERVAL {
            swept_at = acls.registry.now();
            expired = if is_leader { sweep(&mut store, &expired) } else { BTreeSet::new() };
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
            && let Some(secret) = keys.open(&sha256, &sealed)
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
        }
    }
    expired
}

#[cfg(test)]
mod tests {
    use seawall_net::access::Token;
    use seawall_policy::Wall;

    use super::*;
    use crate::api::acl::records::TokenInfo;
    use crate::machine::Machine;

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
