//! Leases: the TTL deadlines of checks and sessions, and how long each check has been critical.
//!
//! Leases are in memory only. A heartbeat that changes nothing renews a lease without a log command; a status
//! change needs one. Every lease gets a full TTL after a restart or a process pause, because heartbeats
//! missed during a pause say nothing about the clients.
//!
//! Consul defers output-only check updates for five minutes. Here they are throttled to one per
//! [`OUTPUT_INTERVAL`]: the first is written at once, and of later ones only the latest, when the interval
//! ends.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use seawall_policy::Mono;
use seawall_policy::lease::Table;

use crate::machine::{Check, Command, Effects, Machine, Status};
use crate::preservation::{self, Mode};

mod preserve;
pub mod sessions;

use preserve::Preservation;
use sessions::SessionLeases;

/// The output of a check whose TTL expired.
pub const TTL_EXPIRED: &str = "TTL expired";
/// How often deadlines are checked: a tenth of the shortest sensible TTL.
pub const TICK: Duration = Duration::from_millis(100);
/// A gap of ten ticks means that this process was paused.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// How often critical services are reaped; 30 s, as in Consul.
pub const REAP_INTERVAL: Duration = Duration::from_secs(30);
/// Minimum interval between output-only updates of one check.
pub const OUTPUT_INTERVAL: Duration = Duration::from_secs(30);

/// An expiry not applied within this time is proposed again, since an accepted proposal can still fail to
/// commit. Twice the time a batch may take.
pub const EXPIRY_RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// A check's node and id.
pub type CheckKey = (String, String);

/// The deadlines of every check and session.
pub struct Leases {
    /// Session TTLs and lock delays.
    pub sessions: SessionLeases,
    table: Table<CheckKey>,
    critical_since: HashMap<CheckKey, Mono>,
    outputs: HashMap<CheckKey, OutputThrottle>,
    /// Expiries not yet applied, with the time to propose each again.
    expiring: BTreeMap<CheckKey, Mono>,
    /// Checks whose service may be deregistered before the next round.
    reap_next: BTreeSet<CheckKey>,
    preservation: Option<Preservation>,
}

/// Throttles a check's output-only updates: when the next may be written, and the output waiting for it.
struct OutputThrottle {
    next_write_at: Mono,
    pending: Option<String>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum HeartbeatOutcome {
    /// The lease was renewed; there is nothing to write.
    Renewed,
    /// The check changed; the caller must propose a command.
    Changed,
}

impl Leases {
    /// Creates leases for everything in `machine`, each with a full TTL from `now`.
    #[must_use]
    pub fn new(machine: &Machine, now: Mono) -> Leases {
        let mut leases = Leases {
            sessions: SessionLeases::new(machine, now),
            table: Table::new(PAUSE_MAX),
            critical_since: HashMap::new(),
            outputs: HashMap::new(),
            expiring: BTreeMap::new(),
            reap_next: BTreeSet::new(),
            preservation: None,
        };
        leases.sync_all(machine, now);
        leases
    }

    /// Resets every lease to a full TTL, including those about to expire. Called when this node becomes
    /// leader: it does not know the previous leader's deadlines, and its own stale ones would expire healthy
    /// instances.
    pub fn reset_all(&mut self, machine: &Machine, now: Mono) {
        self.table.refresh_all(now);
        self.preservation = None;
        self.expiring.clear();
        // Checks that were expiring or held have no lease.
        self.sync_all(machine, now);
        self.critical_since.values_mut().for_each(|since| *since = now);
        self.outputs.clear();
        self.sessions.reset_all(machine, now);
    }

    /// Updates leases after commands were applied; `machine` is the resulting state.
    pub fn on_applied(&mut self, machine: &Machine, effects: &Effects, now: Mono) {
        for key in &effects.checks {
            self.sync_check(machine, key, now);
        }
        self.sessions.on_applied(machine, effects, now);
        for id in &effects.sessions {
            self.end_session_if_held(machine, id, now);
        }
    }

    fn sync_all(&mut self, machine: &Machine, now: Mono) {
        for check in machine.checks() {
            self.sync_check(machine, &(check.node.clone(), check.id.clone()), now);
        }
    }

    /// Updates the lease of a registered, changed or removed check.
    fn sync_check(&mut self, machine: &Machine, key: &CheckKey, now: Mono) {
        let check = machine.check(&key.0, &key.1).map(|check| &**check);
        // This leader's own stale mark is no sign of life.
        let is_marked = check.is_some_and(|check| check.is_stale() && check.ttl_ms.is_some());
        if is_marked && (self.is_held(key) || self.expiring.contains_key(key)) {
            return;
        }
        self.expiring.remove(key);
        self.sync_policy(machine, key, check, now);
        let Some(check) = check else {
            self.table.remove(key);
            self.critical_since.remove(key);
            self.outputs.remove(key);
            self.reap_next.remove(key);
            return;
        };
        match check.ttl_ms {
            Some(ms) if !is_expired(check) => {
                self.table.grant(key.clone(), Duration::from_millis(ms), now);
            }
            // No TTL, or expired until an update revives it.
            _ => {
                self.table.remove(key);
            }
        }
        // A delay of zero is Eureka's eviction: at the expiry, and never for a client that reports itself down.
        let is_immediate = reap_delay(check) == Some(Duration::ZERO);
        let is_failing = if is_immediate { is_expired(check) } else { check.status == Status::Critical };
        if is_failing && check.deregister_after_ms.is_some() {
            self.critical_since.entry(key.clone()).or_insert(now);
            self.reap_next.extend(is_immediate.then(|| key.clone()));
        } else {
            self.critical_since.remove(key);
        }
    }

    /// Handles a TTL check update. `check` is the stored check.
    pub fn heartbeat(&mut self, check: &Check, status: Status, output: &str, now: Mono) -> HeartbeatOutcome {
        let key = (check.node.clone(), check.id.clone());
        // Renew now, whether or not the update is later committed.
        let is_alive = self.table.renew(&key, now);
        if let Some(ms) = check.ttl_ms.filter(|_| !is_alive) {
            self.table.grant(key.clone(), Duration::from_millis(ms), now);
            self.expiring.remove(&key);
        }
        if let Some(policy) = self.policy() {
            policy.renew(&key, now);
        }
        // No lease means an expiry is in flight, so a command must follow to undo it.
        if status != check.status || !is_alive || check.is_stale() {
            self.outputs.remove(&key);
            return HeartbeatOutcome::Changed;
        }
        if output == check.output {
            if let Some(throttle) = self.outputs.get_mut(&key) {
                throttle.pending = None;
            }
            return HeartbeatOutcome::Renewed;
        }
        match self.outputs.get_mut(&key) {
            Some(throttle) if now < throttle.next_write_at => {
                throttle.pending = Some(output.to_owned());
                HeartbeatOutcome::Renewed
            }
            _ => {
                self.outputs
                    .insert(key, OutputThrottle { next_write_at: now + OUTPUT_INTERVAL, pending: None });
                HeartbeatOutcome::Changed
            }
        }
    }

    /// Returns the commands due now: check and session expiries, and throttled outputs.
    pub fn due(&mut self, machine: &Machine, now: Mono) -> Vec<Command> {
        if self.table.has_paused(now) {
            tracing::warn!("process pause detected; resetting all TTLs");
            self.critical_since.values_mut().for_each(|since| *since = now);
            if let Some(policy) = self.policy() {
                policy.own_fault(now);
            }
        }
        let report = |(node, id): CheckKey, status, output| Command::UpdateCheck { node, id, status, output };
        let expired = self.table.expired(now);
        // A throttled output would revive the check.
        expired.iter().for_each(|key| drop(self.outputs.remove(key)));
        let mut commands = self.judge(machine, expired, now);
        self.expiring.retain(|key, retry_at| {
            let is_due = machine.check(&key.0, &key.1).is_some_and(|check| !is_expired(check));
            if is_due && *retry_at <= now {
                *retry_at = now + EXPIRY_RETRY_INTERVAL;
                self.outputs.remove(key);
                commands.push(report(key.clone(), Status::Critical, TTL_EXPIRED.to_owned()));
            }
            is_due
        });
        for (key, throttle) in self.outputs.iter_mut().filter(|(_, throttle)| throttle.next_write_at <= now) {
            if let (Some(output), Some(check)) = (throttle.pending.take(), machine.check(&key.0, &key.1)) {
                commands.push(report(key.clone(), check.status, output));
                throttle.next_write_at = now + OUTPUT_INTERVAL;
            }
        }
        self.outputs.retain(|_, throttle| throttle.next_write_at > now);
        commands.extend(self.sessions.due(machine, now));
        commands
    }

    /// Requeues a command from [`Leases::due`] that the log rejected.
    pub fn requeue(&mut self, command: Command, now: Mono) {
        let (node, id, status, output) = match command {
            Command::UpdateCheck { node, id, status, output } => (node, id, status, output),
            Command::DestroySession { id } => return self.sessions.requeue(id, now),
            _ => return,
        };
        if status == Status::Critical && output == TTL_EXPIRED {
            self.expiring.insert((node, id), now);
        } else {
            self.outputs.insert((node, id), OutputThrottle { next_write_at: now, pending: Some(output) });
        }
    }

    /// Returns commands to deregister services critical for longer than their
    /// `DeregisterCriticalServiceAfter`.
    #[must_use]
    pub fn reap(&self, machine: &Machine, now: Mono) -> Vec<Command> {
        self.critical_since.keys().filter_map(|key| self.reap_one(machine, key, now)).collect()
    }

    /// Like [`Leases::reap`], for the checks that self-preservation has just released and those without a delay.
    pub fn reap_released(&mut self, machine: &Machine, now: Mono) -> Vec<Command> {
        let keys = std::mem::take(&mut self.reap_next);
        keys.iter().filter_map(|key| self.reap_one(machine, key, now)).collect()
    }

    fn reap_one(&self, machine: &Machine, key: &CheckKey, now: Mono) -> Option<Command> {
        let (since, check) = (self.critical_since.get(key)?, machine.check(&key.0, &key.1)?);
        let after = reap_delay(check)?;
        let is_overdue = now.since(*since) >= after && !check.service_id.is_empty() && !self.is_held(key);
        is_overdue.then(|| Command::Reap {
            node: check.node.clone(),
            service: check.service_id.clone(),
            check: check.id.clone(),
            modified: check.modified,
        })
    }

    /// False between a pause or a leader change and the next [`Leases::due`]. Nothing may be reaped then.
    pub(crate) fn is_current(&self, config: &preservation::Config, now: Mono) -> bool {
        !self.table.has_paused(now) && (self.preservation.is_some() || config.mode == Mode::Off)
    }

    /// Number of checks with a running TTL.
    #[must_use]
    pub fn len(&self) -> usize {
        self.table.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.table.is_empty()
    }
}

/// A delay shorter than a tick counts as zero.
fn reap_delay(check: &Check) -> Option<Duration> {
    let delay = Duration::from_millis(check.deregister_after_ms?);
    Some(if delay < TICK { Duration::ZERO } else { delay })
}

pub(crate) fn is_expired(check: &Check) -> bool {
    check.status == Status::Critical && check.output == TTL_EXPIRED
}

#[cfg(test)]
mod tests {
    use super::HeartbeatOutcome::{Changed, Renewed};
    use super::Status::{Critical, Passing, Warning};
    use super::*;
    use crate::machine::tests::{check, node, register, report, web};

    const fn at(ms: u64) -> Mono {
        Mono(ms * 1_000_000)
    }

    /// `web` with a passing 10 s TTL check, deregistered after 60 s critical.
    fn fixture() -> (Machine, Leases) {
        let mut machine = Machine::new();
        let mut check = check("service:web", "web");
        (check.ttl_ms, check.deregister_after_ms, check.status) = (Some(10_000), Some(60_000), Passing);
        machine.apply(2, &register(node("n1"), Some(web("web")), vec![check]));
        let leases = Leases::new(&machine, at(0));
        (machine, leases)
    }

    fn apply(machine: &mut Machine, leases: &mut Leases, command: &Command, now: Mono) {
        let (_, effects) = machine.apply(machine.index() + 1, command);
        leases.on_applied(machine, &effects, now);
    }

    fn heartbeat(
        m: &Machine,
        leases: &mut Leases,
        status: Status,
        output: &str,
        ms: u64,
    ) -> HeartbeatOutcome {
        leases.heartbeat(m.check("n1", "service:web").unwrap(), status, output, at(ms))
    }

    fn ticks(leases: &mut Leases, machine: &Machine, ms: std::ops::Range<u64>) -> Vec<(u64, Command)> {
        let tick = |ms| leases.due(machine, at(ms)).into_iter().map(move |c| (ms, c)).collect::<Vec<_>>();
        ms.step_by(100).flat_map(tick).collect()
    }

    #[test]
    fn expired_check_turns_critical_once() {
        let (mut m, mut leases) = fixture();
        let due = ticks(&mut leases, &m, 0..20_000);
        let [(10_000, Command::UpdateCheck { status: Critical, output, .. })] = due.as_slice() else {
            panic!("{due:?}")
        };
        assert_eq!(output, "TTL expired");
        apply(&mut m, &mut leases, &due[0].1, at(20_000));
        assert_eq!(ticks(&mut leases, &m, 20_000..60_000), []);
        assert!(leases.is_empty());
    }

    #[test]
    fn unchanged_heartbeat_produces_no_command() {
        let (m, mut leases) = fixture();
        for s in 0..100 {
            assert_eq!(ticks(&mut leases, &m, s * 1000..(s + 1) * 1000), []);
            assert_eq!(heartbeat(&m, &mut leases, Passing, "", s * 1000 + 900), Renewed);
        }
    }

    #[test]
    fn update_after_proposed_expiry_undoes_it() {
        let (m, mut leases) = fixture();
        assert_eq!(ticks(&mut leases, &m, 0..10_100).len(), 1);
        // The expiry is proposed but not applied: the check is still passing.
        assert_eq!(heartbeat(&m, &mut leases, Passing, "", 10_100), Changed);
    }

    #[test]
    fn process_pause_expires_no_checks() {
        let (m, mut leases) = fixture();
        assert_eq!(ticks(&mut leases, &m, 0..5_000), []);
        assert_eq!(leases.due(&m, at(120_000)), []);
        assert_eq!(ticks(&mut leases, &m, 120_100..131_000)[0].0, 130_000, "a full fresh TTL");
    }

    #[test]
    fn output_only_updates_are_throttled_and_latest_wins() {
        let (mut m, mut leases) = fixture();
        assert_eq!(heartbeat(&m, &mut leases, Passing, "one", 0), Changed);
        let one = Command::UpdateCheck {
            node: "n1".into(),
            id: "service:web".into(),
            status: Passing,
            output: "one".into(),
        };
        apply(&mut m, &mut leases, &one, at(0));
        for (ms, output) in [(5_000, "two"), (14_000, "three"), (23_000, "four")] {
            assert_eq!(ticks(&mut leases, &m, ms - 5_000..ms), []);
            assert_eq!(heartbeat(&m, &mut leases, Passing, output, ms), Renewed);
        }
        let due = ticks(&mut leases, &m, 23_000..32_000);
        assert!(
            matches!(&due[..], [(30_000, Command::UpdateCheck { output, .. })] if output == "four"),
            "{due:?}"
        );
    }

    #[test]
    fn critical_service_is_reaped_unless_it_recovers() {
        let (mut m, mut leases) = fixture();
        apply(&mut m, &mut leases, &report("service:web", Critical), at(1_000));
        assert_eq!(leases.reap(&m, at(60_000)), []);
        let reap = leases.reap(&m, at(61_000));
        assert!(matches!(&reap[..], [Command::Reap { service, .. }] if service == "web"), "{reap:?}");
        apply(&mut m, &mut leases, &report("service:web", Passing), at(61_000));
        assert_eq!(leases.reap(&m, at(900_000)), []);
        apply(&mut m, &mut leases, &reap[0], at(61_001));
        assert_eq!(m.instances_count(), 1, "it recovered before the reap command was applied");
    }

    #[test]
    fn zero_delay_reaps_at_the_expiry_unless_it_is_a_mass_loss() {
        let config = preservation::Config { mode: Mode::Full, ..preservation::Config::default() };
        for (count, status, remaining) in [(9, Passing, 0), (10, Passing, 10), (10, Critical, 0)] {
            let mut m = Machine::new();
            let mut leases = Leases::new(&m, at(0));
            leases.preserve(&config, 7, &m, at(0));
            for id in (0..count).map(|number| number.to_string()) {
                let mut check = check(&id, &id);
                (check.ttl_ms, check.deregister_after_ms, check.status) = (Some(10_000), Some(0), status);
                apply(&mut m, &mut leases, &register(node("n1"), Some(web(&id)), vec![check]), at(0));
            }
            for ms in (0..20_000).step_by(100) {
                for command in leases.due(&m, at(ms)).into_iter().chain(leases.reap_released(&m, at(ms))) {
                    apply(&mut m, &mut leases, &command, at(ms));
                }
                assert_eq!(m.instances_count(), if ms <= 10_000 { count } else { remaining }, "at {ms}");
            }
        }
    }

    #[test]
    fn requeued_expiry_is_due_again() {
        let (m, mut leases) = fixture();
        for tick in [10_000, 10_100, 10_200] {
            let due = ticks(&mut leases, &m, if tick == 10_000 { 0 } else { tick }..tick + 100);
            assert_eq!(due.len(), 1, "at {tick}");
            leases.requeue(due[0].1.clone(), at(tick));
        }
    }

    #[test]
    fn unapplied_expiry_is_proposed_again() {
        let (m, mut leases) = fixture();
        let due = ticks(&mut leases, &m, 0..20_100);
        assert!(matches!(&due[..], [(10_000, _), (20_000, _)]), "{due:?}");
    }

    #[test]
    fn status_change_renews_lease_before_it_is_applied() {
        let (m, mut leases) = fixture();
        assert_eq!(ticks(&mut leases, &m, 0..9_900), []);
        assert_eq!(heartbeat(&m, &mut leases, Warning, "", 9_900), Changed);
        // The update is waiting for a slow disk; an expiry now would be applied after it.
        assert_eq!(ticks(&mut leases, &m, 10_000..19_900), []);
    }

    #[test]
    fn heartbeat_cancels_requeued_expiry() {
        let (m, mut leases) = fixture();
        let due = ticks(&mut leases, &m, 0..10_100);
        leases.requeue(due[0].1.clone(), at(10_000));
        assert_eq!(heartbeat(&m, &mut leases, Passing, "", 10_050), Changed);
        assert_eq!(ticks(&mut leases, &m, 10_100..20_000), []);
        // The check keeps a deadline even if the update was rejected.
        assert_eq!(ticks(&mut leases, &m, 20_000..20_200).len(), 1);
    }

    #[test]
    fn new_leader_resets_all_ttls() {
        let (m, mut leases) = fixture();
        // The expiry was proposed but lost in a leader change.
        assert_eq!(ticks(&mut leases, &m, 0..10_100).len(), 1);
        leases.reset_all(&m, at(10_100));
        assert_eq!(ticks(&mut leases, &m, 10_100..20_200)[0].0, 20_100);
    }

    #[test]
    fn deregistration_removes_the_lease() {
        let (mut m, mut leases) = fixture();
        let deregister = Command::DeregisterService { node: "n1".into(), id: "web".into() };
        apply(&mut m, &mut leases, &deregister, at(1));
        assert!(leases.is_empty() && leases.critical_since.is_empty());
    }
}
