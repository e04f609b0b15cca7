//! Keeps a process out of its service while the other instances use a different store.
//!
//! Each store has a random id, which every registration carries. A process registers only after it has seen that
//! no passing instance has another id. Two that start together may both see an empty list and register; the store
//! with the oldest registration then stays, so exactly one of them withdraws.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use seawall_net::host::{Fault, Host, State};
use seawall_store::{Batch, Expect, Freshness, Op, ShardSet, Sql, WriteOutcome};
use tokio::sync::watch;

use super::wire::{self, Listed};
use super::{Discovery, send_if_changed};

/// The key of the store's id in an instance's metadata.
pub(super) const META_KEY: &str = "seawall-store";
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

// `sw_owner`, because every set has it and `store move` copies it.
const READ_ID: Sql =
    Sql { name: "the store's id", text: "SELECT epoch FROM sw_owner WHERE scope = 'store-id'" };
const OFFER_ID: Sql = Sql {
    name: "offer a store id",
    text: "INSERT INTO sw_owner (scope, epoch) VALUES ('store-id', $1) ON CONFLICT (scope) DO NOTHING",
};

/// What registrations need to know.
pub(super) struct StoreGuard {
    pub(super) id: String,
    /// Whether this process may be registered; `None` until a registry has responded.
    pub(super) is_admitted: watch::Receiver<Option<bool>>,
    pub(super) set: ShardSet,
}

impl Discovery {
    /// Returns a client whose registrations are withheld while passing instances of `service` use a store other
    /// than `set`, and a copy of `state` that is not ready meanwhile. `addr` is this process's own instance.
    ///
    /// # Errors
    /// The store's id cannot be read or created.
    pub async fn for_store(
        &self,
        service: &str,
        addr: SocketAddr,
        set: &ShardSet,
        mut state: watch::Receiver<State>,
    ) -> Result<(Discovery, watch::Receiver<State>), Fault> {
        let (host, registries) = (&self.inner.host, self.registries().clone());
        let id = store_id(set, host).await.map_err(Fault::and_transient)?;
        let (verdict, mut is_admitted) = watch::channel(None);
        let guard =
            Arc::new(StoreGuard { id: id.clone(), is_admitted: is_admitted.clone(), set: set.clone() });
        let (service, tasks) = (service.to_owned(), host.tasks.clone());
        host.tasks.critical("discovery-store", async move {
            let judge = |result: Result<Vec<Listed>, String>| {
                let Ok(instances) = result else { return };
                let rival = rival(&instances, &id, addr);
                if send_if_changed(&verdict, Some(rival.is_none()))
                    && let Some(Listed { address, .. }) = rival
                {
                    tracing::error!(
                        service,
                        instance = address,
                        "not joining the service: its instances use a different store; give all of them the \
                         same store.url"
                    );
                }
            };
            let path = wire::path(&service);
            tokio::select! {
                never = registries.follow(&path, wire::parse, judge) => match never {},
                _ = tasks.stopping() => {}
            }
        });
        let (gated, readiness) = watch::channel(state.borrow().clone());
        host.tasks.critical("discovery-store-state", async move {
            loop {
                let next = match *is_admitted.borrow_and_update() {
                    Some(false) => {
                        State::Starting("the other instances use a different store; check store.url")
                    }
                    _ => state.borrow_and_update().clone(),
                };
                send_if_changed(&gated, next);
                tokio::select! {
                    Ok(()) = state.changed() => {}
                    Ok(()) = is_admitted.changed() => {}
                    else => return,
                }
            }
        });
        Ok((Discovery { inner: self.inner.clone(), store: Some(guard) }, readiness))
    }
}

/// The instance that keeps a process at `addr` with the store `id` out of the service, if any.
fn rival<'a>(instances: &'a [Listed], id: &str, addr: SocketAddr) -> Option<&'a Listed> {
    let (own, is_same) =
        (addr.to_string(), |listed: &Listed| listed.meta.get(META_KEY).map(|other| other == id));
    // Older builds register no id. An entry at this address with another id is left from a previous run.
    let counts = |listed: &&Listed| is_same(listed).is_some_and(|same| same || listed.address != own);
    let oldest = instances.iter().filter(counts).min_by_key(|listed| (listed.create_index, &listed.id));
    oldest.filter(|listed| is_same(listed) == Some(false))
}

async fn store_id(set: &ShardSet, host: &Host) -> Result<String, Fault> {
    let shard = set.get(0);
    let read = || async {
        let found = shard.read(Freshness::Primary, &READ_ID, Vec::new()).await;
        let found = found.map_err(|error| Fault::because("cannot read the store's id", error))?;
        Ok::<_, Fault>(found.rows.first().and_then(|row| row.int(0).ok()).map(|id| format!("{id:016x}")))
    };
    if let Some(id) = read().await? {
        return Ok(id);
    }
    let candidate = i64::from_ne_bytes(seawall_net::random::bytes()?) & i64::MAX;
    let ops = vec![Op { sql: &OFFER_ID, args: vec![candidate.into()], expect: Expect::Any }];
    let batch = Batch { hk: shard.hk_min(), key: None, owned: None, ops, tell: Vec::new() };
    if let WriteOutcome::Rejected(reason) =
        shard.write_despite_lag(batch, host.clock.now() + WRITE_TIMEOUT, Duration::ZERO).await
    {
        return Err(Fault::because("cannot write the store's id", reason));
    }
    read().await?.ok_or_else(|| Fault::new("cannot write the store's id: the database did not respond"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn store_with_the_oldest_registration_stays() {
        let listed = |(port, store, create_index): &(u16, &str, u64)| Listed {
            address: format!("127.0.0.1:{port}"),
            meta: (!store.is_empty())
                .then(|| (META_KEY.to_owned(), (*store).to_owned()))
                .into_iter()
                .collect(),
            create_index: *create_index,
            ..Listed::default()
        };
        for (case, instances, is_admitted) in [
            ("alone", &[][..], true),
            ("same store", &[(2, "ours", 1)], true),
            ("other store", &[(2, "theirs", 1)], false),
            ("older build", &[(2, "", 1)], true),
            ("own previous run", &[(1, "theirs", 1)], true),
            ("registered first", &[(1, "ours", 1), (2, "theirs", 2)], true),
            ("registered second", &[(1, "ours", 2), (2, "theirs", 1)], false),
        ] {
            let instances: Vec<Listed> = instances.iter().map(listed).collect();
            assert_eq!(
                rival(&instances, "ours", ([127, 0, 0, 1], 1).into()).is_none(),
                is_admitted,
                "{case}"
            );
        }
    }
}
