//! Sessions and the locks they hold.
//!
//! A session belongs to a node and depends on checks. It is invalidated when the client destroys it, its TTL
//! expires, its node or one of its checks is deregistered, or one of its checks turns critical. The same
//! command releases or deletes its keys, so a lock is never held by a missing session.
//!
//! ## Time
//!
//! The state machine has no clock. TTL expiry is decided in [`leases`](crate::leases) and arrives as
//! [`Command::DestroySession`](super::Command::DestroySession). The leader also enforces the *lock delay*
//! outside the machine; it gives the former holder time to notice the loss. With timestamps in commands,
//! leaders with different clocks would disagree about the past, and a clock set back could block a lock for
//! everyone. As it is, safety does not depend on clocks: a key names at most one session.

use serde::{Deserialize, Serialize};

use super::command::Reply;
use super::effects::{Effects, Topic};
use super::kv::KeyWrite;
use super::map::{Map, Set};
use super::model::{Session, SessionSpec, Shared, Status};
use super::tombstones::Tombstones;
use super::{INDEX_EMPTY, Machine};

/// All sessions, indexed by id and by node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Sessions {
    by_id: Map<Shared<Session>>,
    by_node: Map<NodeSessions>,
    #[serde(rename = "ids_gone")]
    id_tombstones: Tombstones,
    #[serde(rename = "nodes_gone")]
    node_tombstones: Tombstones,
    /// Last change of any session.
    pub(super) index: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct NodeSessions {
    index: u64,
    ids: Set<String>,
    /// Session ids by the check they depend on.
    #[serde(rename = "guarded")]
    by_check: Map<Set<String>>,
}

impl Default for Sessions {
    fn default() -> Sessions {
        Sessions {
            by_id: Map::default(),
            by_node: Map::default(),
            id_tombstones: Tombstones::new(),
            node_tombstones: Tombstones::new(),
            index: INDEX_EMPTY,
        }
    }
}

impl Sessions {
    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(super) fn index_on(&self, node: &str) -> u64 {
        self.node_tombstones
            .index_ignoring_case(node, self.by_node.ignoring_case(node).map(|on_node| on_node.index))
    }

    pub(super) fn index_of(&self, id: &str) -> u64 {
        self.by_id.get(id).map_or_else(|| self.id_tombstones.index(id), |session| session.created)
    }

    fn insert(&mut self, index: u64, spec: SessionSpec) {
        let (id, node) = (spec.id.clone(), spec.node.clone());
        self.id_tombstones.remove(&id);
        self.node_tombstones.remove(&node);
        let empty = || NodeSessions { index, ids: Set::default(), by_check: Map::default() };
        let on_node = self.by_node.get_or_insert_with(&node, empty);
        on_node.index = index;
        on_node.ids.insert(id.clone());
        for check in spec.checks() {
            on_node.by_check.get_or_insert_with(check, Set::default).insert(id.clone());
        }
        self.index = index;
        self.by_id.insert(id, Shared::new(Session { spec, created: index }));
    }

    fn remove(&mut self, index: u64, id: &str) -> Option<Shared<Session>> {
        let session = self.by_id.remove(id)?;
        self.index = index;
        self.id_tombstones.insert(id, index);
        let node = &session.spec.node;
        let on_node = self.by_node.get_mut(node)?;
        on_node.index = index;
        let id = id.to_owned();
        on_node.ids.remove(&id);
        for check in session.spec.checks() {
            if on_node.by_check.get_mut(check).is_some_and(|ids| ids.remove(&id) && ids.is_empty()) {
                on_node.by_check.remove(check);
            }
        }
        if on_node.ids.is_empty() {
            self.by_node.remove(node);
            self.node_tombstones.insert(node, index);
        }
        Some(session)
    }
}

/// Queries.
impl Machine {
    /// Every session, by id.
    pub fn sessions(&self) -> impl Iterator<Item = &Shared<Session>> {
        self.sessions.by_id.values()
    }

    /// The sessions on a node, by id.
    pub fn sessions_on(&self, node: &str) -> impl Iterator<Item = &Shared<Session>> {
        let ids = self.sessions.by_node.get(node).into_iter().flat_map(|on_node| on_node.ids.iter());
        ids.filter_map(|id| self.sessions.by_id.get(id))
    }

    /// The ids of the sessions that depend on a check.
    pub fn sessions_with_check(&self, node: &str, check: &str) -> impl Iterator<Item = &String> {
        let ids = self.sessions.by_node.get(node).and_then(|on_node| on_node.by_check.get(check));
        ids.into_iter().flat_map(Set::iter)
    }

    /// The sessions on a node, matching its name case-insensitively.
    pub fn sessions_ignoring_case(&self, node: &str) -> impl Iterator<Item = &Shared<Session>> {
        let ids = self.sessions.by_node.ignoring_case(node).flat_map(|on_node| on_node.ids.iter());
        ids.filter_map(|id| self.sessions.by_id.get(id))
    }

    #[must_use]
    pub fn session(&self, id: &str) -> Option<&Shared<Session>> {
        self.sessions.by_id.get(id)
    }
}

/// Mutations.
impl Machine {
    pub(super) fn create_session(&mut self, index: u64, spec: &SessionSpec, effects: &mut Effects) -> Reply {
        if self.session(&spec.id).is_some() {
            return Reply::Invalid(format!("session {:?} already exists", spec.id));
        }
        if self.node(&spec.node).is_none() {
            return Reply::Invalid("Missing node registration".to_owned());
        }
        for id in spec.checks() {
            match self.check(&spec.node, id).map(|check| check.status) {
                None => return Reply::Invalid(format!("Missing check '{id}' registration")),
                Some(Status::Critical) => {
                    return Reply::Invalid(format!("Check '{id}' is in critical state"));
                }
                Some(_) => {}
            }
        }
        self.sessions.insert(index, spec.clone());
        touch(&spec.id, &spec.node, effects);
        Reply::Done
    }

    pub(super) fn invalidate_session(&mut self, index: u64, id: &str, effects: &mut Effects) {
        let Some(session) = self.sessions.remove(index, id) else { return };
        let spec = &session.spec;
        for key in self.kv.invalidate_locks(index, id, spec.behavior, effects) {
            effects.lock_delays.insert(key, spec.lock_delay_ns);
        }
        self.queries.remove_for_session(index, id, effects);
        touch(id, &spec.node, effects);
    }

    /// Invalidates the sessions that depend on a check that turned critical or was removed.
    pub(super) fn invalidate_check_sessions(
        &mut self,
        index: u64,
        node: &str,
        check: &str,
        effects: &mut Effects,
    ) {
        let ids = self.sessions.by_node.get(node).and_then(|on_node| on_node.by_check.get(check));
        for id in ids.cloned().unwrap_or_default().iter() {
            self.invalidate_session(index, id, effects);
        }
    }

    pub(super) fn invalidate_node_sessions(&mut self, index: u64, node: &str, effects: &mut Effects) {
        let ids = self.sessions.by_node.get(node).map(|on_node| on_node.ids.clone());
        for id in ids.unwrap_or_default().iter() {
            self.invalidate_session(index, id, effects);
        }
    }

    /// Acquires or releases a key's lock.
    pub(super) fn lock(
        &mut self,
        index: u64,
        entry: KeyWrite<'_>,
        (session, acquire): (&str, bool),
        effects: &mut Effects,
    ) -> Reply {
        if !acquire {
            return self.kv.release(index, entry, session, effects);
        }
        if self.session(session).is_none() {
            // Patroni matches on this message.
            return Reply::Invalid(format!("invalid session {session:?}"));
        }
        self.kv.acquire(index, entry, session, effects)
    }
}

fn touch(id: &str, node: &str, effects: &mut Effects) {
    effects.sessions.insert(id.to_owned());
    effects.touch(Topic::Sessions);
    effects.touch(Topic::SessionsOn(node.to_owned()));
    effects.touch(Topic::Session(id.to_owned()));
}

#[cfg(test)]
mod tests {
    use super::super::tests::{acquire, check, node, register, report, session, web};
    use super::*;
    use crate::machine::{Behavior, CheckSpec, Command};

    /// Applies commands in order and returns the last result.
    fn apply_all(m: &mut Machine, commands: impl IntoIterator<Item = Command>) -> (Reply, Effects) {
        let apply = |command| m.apply(m.index() + 1, &command);
        commands.into_iter().map(apply).last().expect("a command")
    }

    fn create(spec: SessionSpec) -> Command {
        Command::CreateSession(Box::new(spec))
    }

    /// A node with a passing check `alive` and a passing check `web:up` of its service.
    fn machine() -> Machine {
        let mut m = Machine::new();
        let passing = |id, service| CheckSpec { status: Status::Passing, ..check(id, service) };
        let checks = vec![passing("alive", ""), passing("web:up", "web")];
        m.apply(2, &register(node("n1"), Some(web("web")), checks));
        m
    }

    fn session_with_checks(id: &str) -> SessionSpec {
        let (node_checks, service_checks) = (vec!["alive".into()], vec!["web:up".into()]);
        SessionSpec { node_checks, service_checks, lock_delay_ns: 7, ..session(id) }
    }

    #[test]
    fn session_requires_its_node_and_healthy_checks() {
        let mut m = machine();
        let on = |node: &str, check: &str| SessionSpec {
            node: node.into(),
            node_checks: vec![check.into()],
            ..session("s")
        };
        let critical = register(node("n1"), None, vec![check("sick", "")]);
        apply_all(&mut m, [critical]);
        for (spec, expected) in [
            (on("n2", "alive"), "Missing node registration"),
            (on("n1", "nope"), "Missing check 'nope' registration"),
            (on("n1", "sick"), "Check 'sick' is in critical state"),
        ] {
            assert_eq!(apply_all(&mut m, [create(spec)]).0, Reply::Invalid(expected.into()));
        }
        assert_eq!(apply_all(&mut m, [create(on("n1", "alive"))]).0, Reply::Done);
        let (duplicate, _) = apply_all(&mut m, [create(on("n1", "alive"))]);
        assert!(matches!(duplicate, Reply::Invalid(_)), "duplicate id");
    }

    #[test]
    fn every_invalidation_releases_locks_atomically() {
        let mut replace_checks = register(node("n1"), Some(web("web")), vec![]);
        if let Command::Register(registration) = &mut replace_checks {
            registration.replace_checks = true;
        }
        for command in [
            Command::DestroySession { id: "s".into() },
            report("alive", Status::Critical),
            report("web:up", Status::Critical),
            Command::DeregisterCheck { node: "n1".into(), id: "alive".into() },
            Command::DeregisterService { node: "n1".into(), id: "web".into() },
            Command::DeregisterNode { node: "n1".into() },
            replace_checks,
        ] {
            let mut m = machine();
            let warning = report("alive", Status::Warning);
            apply_all(&mut m, [create(session_with_checks("s")), acquire("lock", "s"), warning]);
            assert_eq!(m.key("lock").unwrap().session.as_deref(), Some("s"), "a warning does not invalidate");
            let (_, effects) = apply_all(&mut m, [command.clone()]);
            assert_eq!((m.sessions_count(), &m.key("lock").unwrap().session), (0, &None), "{command:?}");
            assert_eq!(effects.lock_delays, [("lock".to_owned(), 7)].into(), "{command:?}");
            assert!(effects.changed.contains(&Topic::Key("lock".into())));
        }
    }

    #[test]
    fn moving_a_check_keeps_its_sessions() {
        let mut m = machine();
        let passing = CheckSpec { status: Status::Passing, ..check("web:up", "") };
        apply_all(&mut m, [create(session_with_checks("s")), register(node("n1"), None, vec![passing])]);
        assert!(m.session("s").is_some());
    }

    #[test]
    fn delete_behavior_removes_only_locked_keys() {
        let mut m = machine();
        let put = Command::Put { key: "plain".into(), value: vec![1], flags: 0, cas: None };
        let spec = SessionSpec { behavior: Behavior::Delete, ..session("s") };
        apply_all(&mut m, [create(spec), put, acquire("a", "s"), acquire("b", "s")]);
        let (_, effects) = apply_all(&mut m, [Command::DestroySession { id: "s".into() }]);
        assert_eq!(m.keys("").map(|(key, _)| key.as_str()).collect::<Vec<_>>(), ["plain"]);
        assert_eq!(effects.lock_delays.len(), 2, "deleted keys get a lock delay too");
    }

    #[test]
    fn fencing_token_grows_only_on_new_acquisition() {
        let mut m = machine();
        let release = |id: &str| Command::Release {
            key: "lock".into(),
            value: b"bye".to_vec(),
            flags: 0,
            session: id.into(),
        };
        let put = |value: u8| Command::Put { key: "lock".into(), value: vec![value], flags: 0, cas: None };
        apply_all(&mut m, [create(session("a")), create(session("b"))]);
        for (command, reply, token, holder) in [
            (acquire("lock", "a"), Reply::Done, 1, Some("a")),
            (acquire("lock", "b"), Reply::Conflict, 1, Some("a")),
            (put(1), Reply::Done, 1, Some("a")),
            (acquire("lock", "a"), Reply::Done, 1, Some("a")),
            (release("b"), Reply::Conflict, 1, Some("a")),
            (release("a"), Reply::Done, 1, None),
            (release("a"), Reply::Conflict, 1, None),
            (put(2), Reply::Done, 1, None),
            (acquire("lock", "b"), Reply::Done, 2, Some("b")),
            (acquire("lock", "nobody"), Reply::Invalid("invalid session \"nobody\"".into()), 2, Some("b")),
        ] {
            assert_eq!(apply_all(&mut m, [command.clone()]).0, reply, "{command:?}");
            let entry = m.key("lock").unwrap();
            assert_eq!((entry.lock_index, entry.session.as_deref()), (token, holder), "{command:?}");
        }
    }
}
