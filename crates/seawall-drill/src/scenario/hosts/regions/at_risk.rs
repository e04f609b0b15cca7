//! The writes that a failover may have lost.
//!
//! They leave the ledgers at the fault, or the load would read them and never count as recovered. Those that survive
//! return, so the final audit checks them without caches, with all others.

use std::time::Duration;

use futures_util::future::join_all;
use seawall_policy::Mono;
use tokio::time::sleep;

use super::super::Run;
use super::super::journal::Phase;
use super::super::load::Store;
use crate::check::ledger::{AcknowledgedWrite, ReadBack};
use crate::scenario::traffic::{TIMEOUT, Traffic, read_back};
use crate::scenario::{DrillError, Target};

pub(super) const REUSED: Target =
    Target::at_most("ids of lost writes reused", 0.0, "writes", "a lost link must not lead elsewhere");

/// Responses that were on their way at the loss have arrived by then.
const IN_FLIGHT: Duration = Duration::from_millis(500);

/// For each store of the load.
pub(super) struct AtRisk(Vec<Vec<AcknowledgedWrite>>);

pub(super) struct Losses {
    pub(super) count: usize,
    /// From the acknowledgement of the oldest lost write to that of the newest.
    pub(super) span: Duration,
    /// Lost writes whose id or code now leads to another's content.
    pub(super) reused: usize,
}

impl AtRisk {
    /// Takes the writes that were acknowledged after the time `rpo` before `fault`. Call it once the region is lost.
    pub(super) async fn take(run: &mut Run<'_>, fault: Mono, rpo: Duration) -> AtRisk {
        sleep(IN_FLIGHT).await;
        // The load needs something to read.
        let since = Mono(fault.0.saturating_sub(rpo.as_nanos() as u64)).max(run.phases[0].start);
        let end = run.now();
        run.load.lossy.push(Phase { start: since, end });
        AtRisk(run.load.stores.iter().map(|store| store.traffic.ledger.take_acknowledged(since)).collect())
    }

    /// Reads each one.
    pub(super) async fn settle(self, run: &Run<'_>) -> Result<Losses, DrillError> {
        let stores = run.load.stores.iter().zip(self.0).map(|(store, writes)| find_lost(store, writes));
        let lost = join_all(stores).await.into_iter().collect::<Result<Vec<_>, _>>()?.concat();
        let times = || lost.iter().map(|(at, _)| *at);
        let (oldest, last) = (times().min(), times().max());
        Ok(Losses {
            count: lost.len(),
            span: last.zip(oldest).map_or(Duration::ZERO, |(last, oldest)| last.since(oldest)),
            reused: lost.iter().filter(|(_, is_reused)| *is_reused).count(),
        })
    }
}

/// When each lost write was acknowledged, and whether its id was reused.
async fn find_lost(store: &Store, writes: Vec<AcknowledgedWrite>) -> Result<Vec<(Mono, bool)>, DrillError> {
    let (mut client, mut lost) = (Traffic::connect(store.endpoint.clone()), Vec::new());
    for write in writes {
        match read_back(store.api.as_ref(), &write, &mut client).await {
            ReadBack::Found(content) if content == write.content => store.traffic.ledger.put_back(&write),
            ReadBack::Found(_) => lost.push((write.at, true)),
            ReadBack::Absent => lost.push((write.at, false)),
            ReadBack::Unreadable(reason) => {
                let problem = format!("{} did not return {} ({reason})", store.system.name(), write.value);
                return Err(DrillError::not_serving(problem, TIMEOUT));
            }
        }
    }
    Ok(lost)
}
