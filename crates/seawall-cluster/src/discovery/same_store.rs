//! Keeps a process out of its service while the other instances use a different store, or another generation of it.
//!
//! Every registration carries its store's id and identity. A process registers only after it has seen the list of
//! instances, and while `rivals` admits it.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use seawall_net::host::{Fault, Host, State};
use seawall_store::claim::Probation;
use seawall_store::installation::{Identity, Refusal};
use seawall_store::{Batch, Expect, Freshness, Op, ShardSet, Sql, WriteOutcome};
use tokio::sync::watch;

use super::rivals::{Rivals, Verdict};
use super::wire::{self, Listed};
use super::{Discovery, send_if_changed};

const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
const PROBATION_POLL_INTERVAL: Duration = Duration::from_millis(500);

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
    verdict: watch::Receiver<Verdict>,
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
        state: watch::Receiver<State>,
    ) -> Result<(Discovery, watch::Receiver<State>), Fault> {
        let joined = self.join(service, addr, set).await?;
        let readiness = joined.gate(state);
        Ok((joined, readiness))
    }

    /// The first half of [`Discovery::for_store`], for a system that needs the client before it has a state.
    #[doc(hidden)]
    pub async fn join(&self, service: &str, addr: SocketAddr, set: &ShardSet) -> Result<Discovery, Fault> {
        let host = &self.inner.host;
        let id = store_id(set, host).await.map_err(Fault::and_transient)?;
        let identity = set.identity().cloned();
        let mut rivals = Rivals::new(addr.to_string(), id.clone(), identity.clone());
        let (admissions, is_admitted) = watch::channel(None);
        let (verdicts, verdict) = watch::channel(Verdict::Admitted);

        let data = set.data_dir().to_owned();
        let this = self.clone();
        let service = service.to_owned();
        host.tasks.critical("discovery-store", async move {
            let host = &this.inner.host;
            if host.node().is_isolated {
                admissions.send_replace(Some(true));
                return;
            }

            let (judgements, judged) = watch::channel(None);
            let judge = |result: Result<Vec<Listed>, String>| {
                let Ok(instances) = result else {
                    rivals.end_list(host.clock.now());
                    return;
                };
                send_if_changed(&judgements, Some(rivals.judge(&instances, host.clock.now())));
            };
            let publish = |verdict: Verdict| {
                send_if_changed(&admissions, Some(verdict == Verdict::Admitted));
                if send_if_changed(&verdicts, verdict.clone()) {
                    log_refusal(&service, identity.as_ref(), &verdict);
                }
            };
            let path = wire::path(&service);
            tokio::select! {
                never = this.registries().follow(&path, wire::parse, judge) => match never {},
                () = apply_probation(judged, &data, host, publish) => {}
                _ = host.tasks.stopping() => {}
            }
        });

        let guard = StoreGuard { id, is_admitted, verdict, set: set.clone() };
        Ok(Discovery { store: Some(Arc::new(guard)), ..self.clone() })
    }

    /// The second half of [`Discovery::for_store`].
    #[doc(hidden)]
    #[must_use]
    pub fn gate(&self, mut state: watch::Receiver<State>) -> watch::Receiver<State> {
        let Some(mut verdict) = self.store.as_ref().map(|store| store.verdict.clone()) else { return state };
        let (gated, readiness) = watch::channel(state.borrow().clone());
        self.inner.host.tasks.critical("discovery-store-state", async move {
            loop {
                let next = match *verdict.borrow_and_update() {
                    Verdict::Admitted => state.borrow_and_update().clone(),
                    Verdict::OnProbation => State::Starting(
                        "this is a restored copy, and its original may only be stopped; if it replaces that, run \
                         `seawall installation take-over`",
                    ),
                    Verdict::OtherStore { .. } => {
                        State::Starting("the other instances use a different store; check store.url")
                    }
                    Verdict::OtherGeneration { .. } => {
                        State::Starting("another generation of this installation is registered; see the log")
                    }
                };
                send_if_changed(&gated, next);
                tokio::select! {
                    Ok(()) = state.changed() => {}
                    Ok(()) = verdict.changed() => {}
                    else => return,
                }
            }
        });
        readiness
    }

    /// Whether a registry has shown that no other store or generation serves the service that this client has joined.
    #[doc(hidden)]
    #[must_use]
    pub fn is_admitted(&self) -> bool {
        self.store.as_ref().is_some_and(|store| *store.is_admitted.borrow() == Some(true))
    }
}

/// Passes the verdicts on, but delays the first admission for as long as the [`Probation`] of `data` demands.
async fn apply_probation(
    mut judged: watch::Receiver<Option<Verdict>>,
    data: &Path,
    host: &Host,
    publish: impl Fn(Verdict),
) {
    let mut was_admitted = false;
    'verdicts: while judged.changed().await.is_ok() {
        let Some(verdict) = judged.borrow_and_update().clone() else { continue };
        let since = host.clock.now();
        let is_waiting = |probation: Probation| !probation.may_register(host.clock.now().since(since));
        let mut has_waited = false;
        while verdict == Verdict::Admitted && !was_admitted && Probation::of(data).is_some_and(is_waiting) {
            has_waited = true;
            publish(Verdict::OnProbation);
            tokio::time::sleep(PROBATION_POLL_INTERVAL).await;
            if judged.has_changed().unwrap_or(true) {
                continue 'verdicts;
            }
        }
        if has_waited && Probation::of(data).is_some() {
            tracing::warn!(
                "serving in place of this copy's silent original, which cannot register meanwhile"
            );
        }
        was_admitted |= verdict == Verdict::Admitted;
        publish(verdict);
    }
}

fn log_refusal(service: &str, own: Option<&Identity>, verdict: &Verdict) {
    const REMEDY: &str =
        "to replace it, stop it and restart this process; to run beside it, set another discovery.registry";
    let (instance, reason) = match (verdict, own) {
        (Verdict::Admitted, _) => return,
        (Verdict::OnProbation, _) => {
            return tracing::warn!(
                service,
                "not joining the service in place of this copy's original; see /-/ready"
            );
        }
        (Verdict::OtherStore { address }, _) => {
            (address, "its instances use a different store; give all of them the same store.url".to_owned())
        }
        (Verdict::OtherGeneration { address, identity: Some(other) }, Some(own)) => {
            (address, Refusal::new("this process", own, "the instance", other, REMEDY).to_string())
        }
        (Verdict::OtherGeneration { address, .. }, _) => {
            (address, format!("the instance may use another copy of this store; {REMEDY}"))
        }
    };
    tracing::error!(service, instance, "not joining the service: {reason}");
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
