//! Starts this server's checks when they are due. The catalog is scanned only when the set of servers changes.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use seawall_policy::Mono;
use tokio::sync::mpsc;

use super::outcome::Key;
use super::placement::Placement;
use super::run::Checker;
use super::tracker::Tracker;
use crate::changes::Changes;
use crate::machine::model::OWN_CHECK;
use crate::machine::probe::Probe;
use crate::machine::{Check, Shared};

/// A new check first runs within this time.
pub(super) const FIRST_RUN_MAX: Duration = Duration::from_secs(1);
/// Checks that are taken over come in large numbers, and are spread over their interval, up to this.
const TAKEOVER_MAX: Duration = Duration::from_secs(30);
/// A run without a recorded result is repeated after its interval, or after this if that is shorter.
const RETRY_MAX: Duration = Duration::from_secs(5);
const LATE_MIN: Duration = Duration::from_secs(1);
/// How often the voters are compared with the placement: they change without a change in the catalog.
const PLACEMENT_INTERVAL: Duration = Duration::from_secs(1);
/// Checks scanned before other tasks get a turn.
const SCAN_BATCH: usize = 512;

struct Entry {
    probe: Shared<Probe>,
    /// The check's create index.
    created: u64,
    /// Its key in the queue: when it is due, and a number that is unique to this entry.
    slot: (Mono, u64),
    tracker: Tracker,
}

struct Finished {
    key: Key,
    number: u64,
    tracker: Tracker,
    is_recorded: bool,
}

struct Scheduler {
    checker: Arc<Checker>,
    placement: Arc<Placement>,
    entries: HashMap<Key, Entry>,
    /// The entries that are not running.
    queue: BTreeMap<(Mono, u64), Key>,
    next_number: u64,
    running: usize,
    /// Holds at most one message per running check.
    finished: mpsc::UnboundedSender<Finished>,
}

/// Runs forever.
pub(super) async fn run(checker: &Arc<Checker>) {
    let registry = &checker.registry;
    let (feed, (finished, mut results)) = (registry.state.follow(), mpsc::unbounded_channel());
    let mut scheduler = Scheduler {
        checker: checker.clone(),
        placement: Arc::new(Placement::of(registry)),
        entries: HashMap::new(),
        queue: BTreeMap::new(),
        next_number: 0,
        running: 0,
        finished,
    };
    let mut ticks = tokio::time::interval(PLACEMENT_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        let wait = scheduler.start_due();
        tokio::select! {
            changes = feed.next() => scheduler.on_changes(changes).await,
            Some(finished) = results.recv() => scheduler.on_finished(finished),
            _ = ticks.tick() => {
                ticks.reset_after(seawall_net::tick::until_next(PLACEMENT_INTERVAL));
                if scheduler.update_placement() {
                    scheduler.scan().await;
                }
            }
            () = tokio::time::sleep(wait) => {}
        }
        checker.metrics.assigned.set(scheduler.entries.len() as i64);
    }
}

impl Scheduler {
    /// Returns the time until the next check can start.
    fn start_due(&mut self) -> Duration {
        let now = self.checker.registry.now();
        while self.running < self.checker.in_flight_max
            && let Some(first) = self.queue.first_entry()
        {
            let (due, number) = *first.key();
            if due > now {
                return due.since(now);
            }
            let key = first.remove();
            let Some(mut tracker) = self.entries.get(&key).map(|entry| entry.tracker) else { continue };
            self.running += 1;
            self.checker.metrics.runs.inc();
            self.checker.metrics.late.inc_by((now.since(due) > LATE_MIN).into());
            let (checker, placement, finished) =
                (self.checker.clone(), self.placement.clone(), self.finished.clone());
            self.checker.spawn(Box::pin(async move {
                let is_recorded = match checker.stored(&key.0, &key.1) {
                    Some(check) => checker.run(&check, &placement, &mut tracker).await.is_some(),
                    None => false,
                };
                drop(finished.send(Finished { key, number, tracker, is_recorded }));
            }));
        }
        PLACEMENT_INTERVAL
    }

    fn on_finished(&mut self, Finished { key, number, tracker, is_recorded }: Finished) {
        self.running -= 1;
        let Some(entry) = self.entries.get_mut(&key).filter(|entry| entry.slot.1 == number) else { return };
        let pause = if is_recorded { entry.probe.interval() } else { entry.probe.interval().min(RETRY_MAX) };
        (entry.slot.0, entry.tracker) = (self.checker.registry.now() + pause, tracker);
        self.queue.insert(entry.slot, key);
    }

    async fn on_changes(&mut self, Changes { everything, checks, .. }: Changes) {
        let may_move = everything || checks.iter().any(|(_, id)| id == OWN_CHECK);
        let has_moved = may_move && self.update_placement();
        for key in checks {
            let check = self.checker.stored(&key.0, &key.1);
            self.sync(key, check.as_deref(), false);
        }
        if everything || has_moved {
            self.scan().await;
        }
    }

    /// Returns whether it has changed.
    fn update_placement(&mut self) -> bool {
        let placement = Arc::new(Placement::of(&self.checker.registry));
        std::mem::replace(&mut self.placement, placement) != self.placement
    }

    async fn scan(&mut self) {
        // A copy shares its records, and keeps no writer waiting.
        let machine = self.checker.registry.state.machine().clone();
        let removed = self
            .entries
            .keys()
            .filter(|(node, id)| machine.check(node, id).is_none_or(|c| c.probe.is_none()));
        for key in removed.cloned().collect::<Vec<_>>() {
            self.sync(key, None, true);
        }
        let active: Vec<_> = machine.checks().filter(|check| check.probe.is_some()).collect();
        for batch in active.chunks(SCAN_BATCH) {
            for check in batch {
                self.sync((check.node.clone(), check.id.clone()), Some(check), true);
            }
            tokio::task::yield_now().await;
        }
    }

    /// Adds, replaces or removes an entry, given the stored check.
    fn sync(&mut self, key: Key, check: Option<&Check>, is_scan: bool) {
        let registry = &self.checker.registry;
        let own = check.and_then(|check| Some((check, check.probe.as_ref()?))).filter(|(check, probe)| {
            !probe.is_alias() && self.placement.owner(check, probe) == Some(&registry.me.id)
        });
        if let Some(entry) = self.entries.get(&key) {
            if own.is_some_and(|(check, probe)| (check.created, probe) == (entry.created, &entry.probe)) {
                return;
            }
            self.queue.remove(&entry.slot);
            self.entries.remove(&key);
        }
        let Some((check, probe)) = own else { return };
        let has_run = !check.output.is_empty();
        let spread = if is_scan && has_run { probe.interval().min(TAKEOVER_MAX) } else { FIRST_RUN_MAX };
        let delay = spread.mul_f64(registry.rng.lock().unit());
        self.next_number += 1;
        let (slot, tracker) =
            ((registry.now() + delay, self.next_number), Tracker::new(check.status, has_run));
        self.queue.insert(slot, key.clone());
        self.entries.insert(key, Entry { probe: probe.clone(), created: check.created, slot, tracker });
    }
}
