//! Finds out which of two regions takes writes: by asking each one's PostgreSQL, and by creating links in each.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use seawall_policy::{Mono, Rng};
use seawall_rig::hosts::RigError;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::super::journal::System;
use super::super::{POLL_INTERVAL, Run, members};
use super::{EAST, REGIONS, WEST};
use crate::scenario::DrillError;
use crate::scenario::traffic::{TIMEOUT, Traffic};

const INTERVAL: Duration = Duration::from_millis(200);

/// Dropping it stops it.
pub(super) struct Homes {
    seen: Arc<Mutex<Seen>>,
    _tasks: JoinSet<()>,
}

#[derive(Default)]
struct Seen {
    two_primaries: usize,
    was_west_primary: bool,
    /// For each region, when each successful write was sent and acknowledged.
    writes: [Vec<(Mono, Mono)>; 2],
    has_stopped_writing: bool,
}

impl Homes {
    /// Call it once the regions are cut off from each other, so that each can write only to its own server.
    pub(super) fn watch(run: &Run<'_>) -> Result<Homes, DrillError> {
        let (seen, mut tasks, nodes) = (Arc::<Mutex<Seen>>::default(), JoinSet::new(), run.cluster.nodes());
        let links = run.load.stores.iter().find(|store| store.system == System::Links);
        let links = links.ok_or_else(|| RigError::Invalid("the load has no links".to_owned()))?;
        for region in [EAST, WEST] {
            let (seen, api, clock) = (seen.clone(), links.api.clone(), run.ctx.clock.clone());
            let mut client = Traffic::connect(links.endpoint_on(&run.cluster, &nodes[region]));
            let mut rng = Rng::new(run.ctx.seed.wrapping_add(2 + region as u64));
            tasks.spawn(async move {
                while !seen.lock().has_stopped_writing {
                    let (key, sent) = (format!("{:032x}", rng.next_u64()), clock.now());
                    let response =
                        client.send(api.create(&key, &format!("https://example.com/{key}")), TIMEOUT).await;
                    if response.is_ok_and(|response| response.status().is_success()) {
                        seen.lock().writes[region].push((sent, clock.now()));
                    }
                    sleep(INTERVAL).await;
                }
            });
        }
        let (shared, servers) =
            (seen.clone(), [EAST, WEST].map(|region| run.cluster.setup.patroni_api(&nodes[region])));
        tasks.spawn(async move {
            loop {
                let roles = join_all(servers.iter().map(members::is_primary)).await;
                shared.lock().two_primaries += usize::from(roles == [Some(true); 2]);
                shared.lock().was_west_primary |= roles[WEST] == Some(true);
                sleep(INTERVAL).await;
            }
        });
        Ok(Homes { seen, _tasks: tasks })
    }

    pub(super) fn samples_with_two_primaries(&self) -> usize {
        self.seen.lock().two_primaries
    }

    pub(super) fn was_west_primary(&self) -> bool {
        self.seen.lock().was_west_primary
    }

    /// Waits for it, and returns when it was acknowledged.
    pub(super) async fn first_write_in(&self, run: &Run<'_>, region: usize) -> Result<Mono, DrillError> {
        let deadline = run.now() + run.recovery_timeout();
        while run.now() < deadline {
            if let Some((_, acknowledged)) = self.seen.lock().writes[region].first() {
                return Ok(*acknowledged);
            }
            sleep(POLL_INTERVAL).await;
        }
        Err(DrillError::not_serving(format!("{} took no write", REGIONS[region]), run.recovery_timeout()))
    }

    /// The writes that `east` took although they were sent after the first in `west`, and the time between the homes.
    pub(super) fn stop_writing(&self) -> (usize, Option<Duration>) {
        let mut seen = self.seen.lock();
        seen.has_stopped_writing = true;
        let (east, first) =
            (&seen.writes[EAST], seen.writes[WEST].first().map(|(_, acknowledged)| *acknowledged));
        let late = east.iter().filter(|(sent, _)| first.is_some_and(|first| *sent > first)).count();
        (late, first.zip(east.last()).map(|(first, (_, last))| first.since(*last)))
    }
}
