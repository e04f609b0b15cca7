//! Session TTLs and lock delays.
//!
//! ## Twice the TTL
//!
//! A session expires after *twice* its TTL without a renewal. Consul guarantees at least the TTL and does the
//! same, and clients rely on it: Patroni asks for 15 s to get a failover after 30 s.
//!
//! ## Renewal racing with expiry
//!
//! A renewal is not a command; it only moves a deadline here. Renewals and expiries are both decided under
//! the leases' mutex, which is held until an expiry is submitted to the log. So either the renewal comes
//! first and there is no expiry, or the expiry is in flight and the client is told that the session is gone,
//! even if the commit is delayed. A renewal is never acknowledged after the expiry it was meant to prevent.
//!
//! ## Lock delay
//!
//! Every server records lost locks, so a new leader knows of them; the leader decides on acquisitions. A lock
//! whose holder is expiring already counts as delayed. Otherwise a client polling every millisecond could get
//! its command ordered right after the expiry and skip the delay.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use seawall_policy::Mono;
use seawall_policy::lease::Table;

use super::{EXPIRY_RETRY_INTERVAL, PAUSE_MAX};
use crate::machine::{Command, Effects, Machine, Session};

/// A session expires after this many TTLs without a renewal (as in Consul).
pub const TTL_MULTIPLIER: u32 = 2;
/// Maximum concurrent lock delays. Beyond it, newly lost locks get no delay.
pub const LOCK_DELAYS_MAX: usize = 100_000;

/// The TTL deadlines of all sessions, and the active lock delays.
pub struct SessionLeases {
    table: Table<String>,
    /// Expired but not yet destroyed, with the time to propose the destruction again.
    expiring: BTreeMap<String, Mono>,
    /// When each key's lock delay ends.
    lock_delays: HashMap<String, Mono>,
}

impl SessionLeases {
    /// Gives every session in `machine` a full TTL from `now`.
    #[must_use]
    pub fn new(machine: &Machine, now: Mono) -> SessionLeases {
        let table = Table::new(PAUSE_MAX);
        let mut sessions = SessionLeases { table, expiring: BTreeMap::new(), lock_delays: HashMap::new() };
        for session in machine.sessions() {
            sessions.grant(session, now);
        }
        sessions
    }

    pub(super) fn on_applied(&mut self, machine: &Machine, effects: &Effects, now: Mono) {
        for id in &effects.sessions {
            match machine.session(id) {
                Some(session) => self.grant(session, now),
                None => {
                    self.table.remove(id);
                    self.expiring.remove(id);
                }
            }
        }
        for (key, delay) in effects.lock_delays.iter().filter(|(_, delay)| **delay > 0) {
            if self.lock_delays.len() >= LOCK_DELAYS_MAX {
                // Otherwise only the leader prunes them.
                self.lock_delays.retain(|_, until| now < *until);
            }
            if self.lock_delays.len() < LOCK_DELAYS_MAX {
                self.lock_delays.insert(key.clone(), now + Duration::from_nanos(*delay));
            }
        }
    }

    pub(super) fn reset_all(&mut self, machine: &Machine, now: Mono) {
        self.table.refresh_all(now);
        for id in std::mem::take(&mut self.expiring).into_keys() {
            if let Some(session) = machine.session(&id) {
                self.grant(session, now);
            }
        }
    }

    fn grant(&mut self, session: &Session, now: Mono) {
        if let Some(ms) = session.spec.ttl_ms {
            self.table.grant(session.spec.id.clone(), Duration::from_millis(ms) * TTL_MULTIPLIER, now);
        }
    }

    /// Renews a session. Returns false if it has already expired.
    pub fn renew(&mut self, session: &Session, now: Mono) -> bool {
        if self.expiring.contains_key(&session.spec.id) {
            return false;
        }
        if !self.table.renew(&session.spec.id, now) {
            // Just created and not yet tracked here, or it has no TTL.
            self.grant(session, now);
        }
        true
    }

    /// Whether a lock delay keeps `session` from acquiring `key`.
    #[must_use]
    pub fn is_lock_delayed(&self, machine: &Machine, key: &str, session: &str, now: Mono) -> bool {
        if machine.session(session).is_none() {
            // An unknown session should get that error, not a lock delay.
            return false;
        }
        match machine.key(key).and_then(|entry| entry.session.clone()) {
            Some(holder) => holder != session && self.expiring.contains_key(&holder),
            None => self.lock_delays.get(key).is_some_and(|until| now < *until),
        }
    }

    pub(super) fn due(&mut self, machine: &Machine, now: Mono) -> Vec<Command> {
        self.lock_delays.retain(|_, until| now < *until);
        self.expiring.extend(self.table.expired(now).into_iter().map(|id| (id, now)));
        self.expiring.retain(|id, _| machine.session(id).is_some());
        let mut commands = Vec::new();
        for (id, retry_at) in self.expiring.iter_mut().filter(|(_, retry_at)| **retry_at <= now) {
            *retry_at = now + EXPIRY_RETRY_INTERVAL;
            commands.push(Command::DestroySession { id: id.clone() });
        }
        commands
    }

    pub(super) fn requeue(&mut self, id: String, now: Mono) {
        self.expiring.insert(id, now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::tests::{acquire, node, register, session};

    const fn at(ms: u64) -> Mono {
        Mono(ms * 1_000_000)
    }

    /// A session `s` with a TTL of 10 s and a lock delay of 15 s, holding `lock`.
    fn fixture() -> (Machine, SessionLeases) {
        let mut machine = Machine::new();
        machine.apply(2, &register(node("n1"), None, vec![]));
        let mut spec = session("s");
        (spec.ttl_ms, spec.lock_delay_ns) = (Some(10_000), 15_000_000_000);
        machine.apply(3, &Command::CreateSession(Box::new(spec)));
        machine.apply(4, &acquire("lock", "s"));
        machine.apply(5, &Command::CreateSession(Box::new(session("other"))));
        let sessions = SessionLeases::new(&machine, at(0));
        (machine, sessions)
    }

    fn ticks(
        sessions: &mut SessionLeases,
        machine: &Machine,
        ms: std::ops::Range<u64>,
    ) -> Vec<(u64, Command)> {
        let tick = |ms| sessions.due(machine, at(ms)).into_iter().map(move |c| (ms, c)).collect::<Vec<_>>();
        ms.step_by(100).flat_map(tick).collect()
    }

    fn destroy() -> Command {
        Command::DestroySession { id: "s".into() }
    }

    #[test]
    fn session_expires_after_twice_its_ttl() {
        let (m, mut sessions) = fixture();
        assert_eq!(ticks(&mut sessions, &m, 0..20_100), [(20_000, destroy())]);
    }

    #[test]
    fn timely_renewals_produce_no_commands() {
        let (m, mut sessions) = fixture();
        for s in 0..20 {
            assert_eq!(ticks(&mut sessions, &m, s * 15_000..(s + 1) * 15_000), []);
            assert!(sessions.renew(m.session("s").unwrap(), at((s + 1) * 15_000)));
        }
    }

    #[test]
    fn renewal_fails_once_expiry_is_proposed() {
        let (mut m, mut sessions) = fixture();
        assert_eq!(ticks(&mut sessions, &m, 0..20_100).len(), 1);
        assert!(!sessions.renew(m.session("s").unwrap(), at(20_100)));
        let due = ticks(&mut sessions, &m, 20_100..30_100);
        assert_eq!(due, [(30_000, destroy())], "the expiry is proposed again");
        sessions.requeue("s".into(), at(30_050));
        let due = ticks(&mut sessions, &m, 30_100..30_200);
        assert_eq!(due, [(30_100, destroy())], "a requeued expiry is due immediately");
        let (_, effects) = m.apply(6, &destroy());
        sessions.on_applied(&m, &effects, at(30_200));
        assert_eq!(ticks(&mut sessions, &m, 30_200..60_000), []);
    }

    #[test]
    fn process_pause_expires_no_sessions() {
        let (m, mut sessions) = fixture();
        assert_eq!(ticks(&mut sessions, &m, 0..5_000), []);
        assert_eq!(sessions.due(&m, at(120_000)), []);
        assert_eq!(ticks(&mut sessions, &m, 120_100..141_000)[0].0, 140_000, "the TTL restarts in full");
    }

    #[test]
    fn lost_lock_is_blocked_for_its_delay() {
        let (mut m, mut sessions) = fixture();
        assert!(!sessions.is_lock_delayed(&m, "lock", "other", at(0)), "a held lock has no delay");
        assert_eq!(ticks(&mut sessions, &m, 0..20_100).len(), 1);
        assert!(sessions.is_lock_delayed(&m, "lock", "other", at(20_000)), "its holder is expiring");
        let (_, effects) = m.apply(6, &destroy());
        sessions.on_applied(&m, &effects, at(20_100));
        assert!(sessions.is_lock_delayed(&m, "lock", "other", at(35_000)));
        assert!(
            !sessions.is_lock_delayed(&m, "lock", "s", at(35_000)),
            "a destroyed session is not subject to the delay"
        );
        assert!(!sessions.is_lock_delayed(&m, "lock", "other", at(35_100)));
        assert_eq!(ticks(&mut sessions, &m, 35_100..35_200), []);
        assert!(sessions.lock_delays.is_empty());
    }
}
