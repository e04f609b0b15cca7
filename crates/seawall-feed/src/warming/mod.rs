//! Builds feeds before they are requested, and measures whether that was worth it.
//!
//! ```text
//! home request ─► ledger ─► store: active hours ─► daily plan ─► build ─► ledger: hit, missed or unread
//!                                                   login job ─────┘
//! ```

mod config;
mod ledger;
mod plan;
mod scheduler;

use std::sync::Arc;
use std::time::Duration;

use seawall_net::admission::Admission;
use seawall_net::host::Host;
use seawall_policy::deadline::Deadline;
use seawall_policy::priority::Priority;
use seawall_policy::shed::Decision;

pub use self::config::Config;
pub use self::ledger::{Kind, Ledger, WarmingReport};
pub use self::scheduler::{Scheduler, save_activity};
use crate::cluster::is_local;
use crate::fanout::JOB_TIMEOUT;
use crate::service::Service;
use crate::storage::RangeSet;

const HOUR: u32 = 3_600;
/// How often activity is saved, and the plan is checked while nothing is due. Neither reads an idle store.
const INTERVAL: Duration = Duration::from_secs(5);
/// The ledger is swept every this many intervals, because requests wait meanwhile.
const EXPIRE_EVERY: usize = 12;

/// Runs scheduled and predictive warming for this process's ranges until the system stops.
pub(crate) fn start(config: Config, service: Arc<Service>, admission: Arc<Admission>, host: &Host) {
    let saved = host.metrics.counter("activity_writes", "Active hours of readers written to the store");
    let (tasks, recording) = (host.tasks.clone(), service.clone());
    host.tasks.critical("feed-activity", async move {
        let deps = recording.deps();
        for tick in (0..EXPIRE_EVERY).cycle() {
            let is_running = tasks.sleep(INTERVAL).await;
            saved.inc_by(save_activity(&deps.storage, deps.home_feeds.ledger()).await);
            if !is_running {
                return;
            }
            if tick == 0 {
                deps.home_feeds.ledger().expire(recording.now());
            }
        }
    });

    let paused = host.metrics.gauge("warming_paused", "1 while degradation or load shedding stops warming");
    let tasks = host.tasks.clone();
    host.tasks.critical("feed-warming", async move {
        let deps = service.deps();
        let (mut scheduler, mut pause) = (Scheduler::new(config, deps.storage.clone()), INTERVAL);
        while tasks.sleep(pause).await {
            let may_run =
                deps.degradation.effects().level == 0 && admission.decide(Priority::P4) == Decision::Admit;
            paused.set(i64::from(!may_run));
            // One build at a time, with a pause after each: requests keep the other build permits.
            let has_warmed = may_run && warm_next(&mut scheduler, &service).await;
            pause = if has_warmed { Duration::from_secs(1) / config.per_second.max(1) } else { INTERVAL };
        }
    });
}

/// Returns false if nothing is due, or it cannot be done now.
async fn warm_next(scheduler: &mut Scheduler, service: &Service) -> bool {
    let deps = service.deps();
    if !deps.ownership.is_held() || !deps.graph.is_connected() {
        return false;
    }
    let (owned, ledger) = (RangeSet::owned(&deps.ownership.view()), deps.home_feeds.ledger());
    let next = scheduler.next(owned, ledger, service.now()).await;
    let next = next.inspect_err(|error| tracing::debug!(%error, "cannot plan the warming; will retry"));
    let Ok(Some((kind, reader))) = next else { return false };
    // Making a plan can take longer than a range's move.
    if is_local(&deps.ownership, reader) {
        let deadline = Deadline::after(deps.clock.now(), JOB_TIMEOUT);
        deps.home_feeds.warm(kind, reader, deadline).await;
    }
    true
}
