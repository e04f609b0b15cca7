//! How long a session lives without a word from its owner, and how long a lock rests that was lost.
//!
//! ## Twice the time to live
//!
//! A session ends when nothing was heard for *twice* its TTL. Consul promises at least the TTL and does the same,
//! and clients count on it: Patroni, which wants its leader to be replaced after 30 s, asks for 15.
//!
//! ## Renewing against expiring
//!
//! A renewal is no command: it only moves a deadline here. Both renewals and expiries are decided under this
//! table's lock, which is held until an expiry has its place in the log. So either the renewal came first and
//! there is no expiry, or the expiry is on its way and the owner is told that the session is gone, even should the
//! disk refuse it for a while: no renewal is acknowledged behind the expiry it was to prevent.
//!
//! ## Lock delay
//!
//! Every server notes when a lock is lost, so that a new leader knows of it; the leader decides who may take one.
//! A lock whose holder is about to be ended already counts as resting, or a rival who asks every millisecond would
//! have his command ordered right behind the end and never wait at all.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use seawall_policy::Mono;
use seawall_policy::lease::Table;

use super::{EXPIRE_AGAIN, PAUSE_MAX};
use crate::machine::{Command, Effects, Machine, Session};

/// A session ends after this many TTLs without a renewal (Consul's).
pub const TTLS: u32 = 2;
/// Locks that rest at once; of more than that, the latest may be taken at once.
pub const RESTING_MAX: usize = 100_000;

/// The deadlines of every session.
pub struct Sessions {
    table: Table<String>,
    /// Expired, but not yet gone: when to propose their end again.
    ending: BTreeMap<String, Mono>,
    /// Until when nobody may take a key's lock.
    resting: HashMap<String, Mono>,
}

impl Sessions {
    /// Deadlines for everyone in `machine`, as after a restart: each a full time from now.
    #[must_use]
    pub fn new(machine: &Machine, now: Mono) -> Sessions {
        let table = Table::new(PAUSE_MAX);
        let mut sessions = Sessions { table, ending: BTreeMap::new(), resting: HashMap::new() };
        for session in machine.sessions() {
            sessions.grant(session, now);
        }
        sessions
    }

    pub(super) fn follow(&mut self, machine: &Machine, effects: &Effects, now: Mono) {
        for id in &effects.sessions {
            match machine.session(id) {
                Some(session) => self.grant(session, now),
                None => {
                    self.table.remove(id);
                    self.ending.remove(id);
                }
            }
        }
        for (key, delay) in effects.lost.iter().filter(|(_, delay)| **delay > 0) {
            if self.resting.len() >= RESTING_MAX {
                // Only who leads looks at them otherwise.
                self.resting.retain(|_, until| now < *until);
            }
            if self.resting.len() < RESTING_MAX {
                self.resting.insert(key.clone(), now + Duration::from_nanos(*delay));
            }
        }
    }

    pub(super) fn take_charge(&mut self, machine: &Machine, now: Mono) {
        self.table.refresh_all(now);
        for id in std::mem::take(&mut self.ending).into_keys() {
            if let Some(session) = machine.session(&id) {
                self.grant(session, now);
            }
        }
    }

    fn grant(&mut self, session: &Session, now: Mono) {
        if let Some(ms) = session.spec.ttl_ms {
            self.table.grant(session.spec.id.clone(), Duration::from_millis(ms) * TTLS, now);
        }
    }

    /// A session's owner was heard from. False when it is too late.
    pub fn renew(&mut self, session: &Session, now: Mono) -> bool {
        if self.ending.contains_key(&session.spec.id) {
            return false;
        }
        if !self.table.renew(&session.spec.id, now) {
            // Applied a moment ago, and not yet followed here; or it has no deadline at all.
            self.grant(session, now);
        }
        true
    }

    /// Whether `session` must wait before it may take this key's lock.
    #[must_use]
    pub fn is_resting(&self, machine: &Machine, key: &str, session: &str, now: Mono) -> bool {
        if machine.session(session).is_none() {
            // It should hear that, and not that it must wait.
            return false;
        }
        match machine.key(key).and_then(|entry| entry.session.clone()) {
            Some(holder) => holder != session && self.ending.contains_key(&holder),
            None => self.resting.get(key).is_some_and(|until| now < *until),
        }
    }

    pub(super) fn due(&mut self, machine: &Machine, now: Mono) -> Vec<Command> {
        self.resting.retain(|_, until| now < *until);
        self.ending.extend(self.table.expired(now).into_iter().map(|id| (id, now)));
        self.ending.retain(|id, _| machine.session(id).is_some());
        let mut commands = Vec::new();
        for (id, again_at) in self.ending.iter_mut().filter(|(_, again_at)| **again_at <= now) {
            *again_at = now + EXPIRE_AGAIN;
            commands.push(Command::DestroySession { id: id.clone() });
        }
        commands
    }

    pub(super) fn postpone(&mut self, id: String, now: Mono) {
        self.ending.insert(id, now);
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
    fn machine() -> Machine {
        let mut machine = Machine::new();
        machine.apply(2, &register(node("n1"), None, vec![]));
        let mut spec = session("s");
        (spec.ttl_ms, spec.lock_delay_ns) = (Some(10_000), 15_000_000_000);
        machine.apply(3, &Command::CreateSession(Box::new(spec)));
        machine.apply(4, &acquire("lock", "s"));
        machine.apply(5, &Command::CreateSession(Box::new(session("other"))));
        machine
    }

    fn ticks(sessions: &mut Sessions, machine: &Machine, ms: std::ops::Range<u64>) -> Vec<(u64, Command)> {
        let tick = |ms| sessions.due(machine, at(ms)).into_iter().map(move |c| (ms, c)).collect::<Vec<_>>();
        ms.step_by(100).flat_map(tick).collect()
    }

    fn end() -> Command {
        Command::DestroySession { id: "s".into() }
    }

    #[test]
    fn a_session_not_heard_from_ends_after_twice_its_ttl() {
        let m = machine();
        let mut sessions = Sessions::new(&m, at(0));
        assert_eq!(ticks(&mut sessions, &m, 0..20_100), [(20_000, end())]);
    }

    #[test]
    fn who_renews_in_time_lives_on_and_nothing_is_written() {
        let m = machine();
        let mut sessions = Sessions::new(&m, at(0));
        for s in 0..20 {
            assert_eq!(ticks(&mut sessions, &m, s * 15_000..(s + 1) * 15_000), []);
            assert!(sessions.renew(m.session("s").unwrap(), at((s + 1) * 15_000)));
        }
    }

    #[test]
    fn who_renews_after_the_end_was_ordered_is_told_so_even_if_the_disk_refused_it() {
        let mut m = machine();
        let mut sessions = Sessions::new(&m, at(0));
        assert_eq!(ticks(&mut sessions, &m, 0..20_100).len(), 1);
        assert!(!sessions.renew(m.session("s").unwrap(), at(20_100)));
        assert_eq!(ticks(&mut sessions, &m, 20_100..30_100), [(30_000, end())], "it comes again");
        sessions.postpone("s".into(), at(30_050));
        assert_eq!(
            ticks(&mut sessions, &m, 30_100..30_200),
            [(30_100, end())],
            "at once, if there was no room"
        );
        let (_, fx) = m.apply(6, &end());
        sessions.follow(&m, &fx, at(30_200));
        assert_eq!(ticks(&mut sessions, &m, 30_200..60_000), []);
    }

    #[test]
    fn a_registry_that_slept_ends_nobody() {
        let m = machine();
        let mut sessions = Sessions::new(&m, at(0));
        assert_eq!(ticks(&mut sessions, &m, 0..5_000), []);
        assert_eq!(sessions.due(&m, at(120_000)), []);
        assert_eq!(ticks(&mut sessions, &m, 120_100..141_000)[0].0, 140_000, "a full fresh time");
    }

    #[test]
    fn a_lost_lock_rests_for_its_delay() {
        let mut m = machine();
        let mut sessions = Sessions::new(&m, at(0));
        assert!(!sessions.is_resting(&m, "lock", "other", at(0)), "held is not resting");
        assert_eq!(ticks(&mut sessions, &m, 0..20_100).len(), 1);
        assert!(sessions.is_resting(&m, "lock", "other", at(20_000)), "its holder is about to end");
        let (_, fx) = m.apply(6, &end());
        sessions.follow(&m, &fx, at(20_100));
        assert!(sessions.is_resting(&m, "lock", "other", at(35_000)));
        assert!(!sessions.is_resting(&m, "lock", "s", at(35_000)), "who is gone has nothing to wait for");
        assert!(!sessions.is_resting(&m, "lock", "other", at(35_100)));
        assert_eq!(ticks(&mut sessions, &m, 35_100..35_200), []);
        assert!(sessions.resting.is_empty());
    }
}
