//! Sessions: whoever may hold locks, for as long as he is there.
//!
//! A session lives on a node and is guarded by checks. It ends when its owner says so, when its time to live runs
//! out, when its node or one of its checks is deregistered, and when one of them turns critical. What it held is
//! then released or deleted in the same command: there is no moment in which a lock belongs to nobody that exists.
//!
//! ## Time
//!
//! There is none here. That a session's time ran out is decided in [`leases`](crate::leases) and arrives as
//! [`Command::DestroySession`](super::Command::DestroySession). A lock that was lost rests for the session's *lock
//! delay*, so that a holder who does not know yet may notice; that, too, is decided beside the machine, by the
//! leader. With the time in the commands instead, two leaders with different clocks would
//! disagree about the past, and a clock set back would keep a lock from everyone. As it is, clocks decide how
//! polite we are and nothing else: a key names at most one session, whatever they say.

use serde::{Deserialize, Serialize};

use super::command::{Reply, SessionSpec};
use super::graves::Graves;
use super::map::{Map, Set};
use super::model::{Session, Shared, Status};
use super::{Effects, INDEX_EMPTY, Machine, Touch};

/// All sessions, and where they live.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Sessions {
    by_id: Map<Shared<Session>>,
    by_node: Map<OnNode>,
    ids_gone: Graves,
    nodes_gone: Graves,
    /// Last change of any session.
    pub(super) index: u64,
}

/// The sessions on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct OnNode {
    index: u64,
    ids: Set<String>,
    /// By the check that guards them.
    guarded: Map<Set<String>>,
}

impl Default for Sessions {
    fn default() -> Sessions {
        Sessions {
            by_id: Map::default(),
            by_node: Map::default(),
            ids_gone: Graves::new(),
            nodes_gone: Graves::new(),
            index: INDEX_EMPTY,
        }
    }
}

impl Sessions {
    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(super) fn index_on(&self, node: &str) -> u64 {
        self.nodes_gone.index_ignoring_case(node, self.by_node.ignoring_case(node).map(|there| there.index))
    }

    pub(super) fn index_of(&self, id: &str) -> u64 {
        self.by_id.get(id).map_or_else(|| self.ids_gone.index(id), |session| session.created)
    }

    fn insert(&mut self, index: u64, spec: SessionSpec) {
        let (id, node) = (spec.id.clone(), spec.node.clone());
        self.ids_gone.open(&id);
        self.nodes_gone.open(&node);
        let empty = || OnNode { index, ids: Set::default(), guarded: Map::default() };
        let there = self.by_node.get_or_insert_with(&node, empty);
        there.index = index;
        there.ids.insert(id.clone());
        for check in spec.checks() {
            there.guarded.get_or_insert_with(check, Set::default).insert(id.clone());
        }
        self.index = index;
        self.by_id.insert(id, Shared::new(Session { spec, created: index }));
    }

    fn remove(&mut self, index: u64, id: &str) -> Option<Shared<Session>> {
        let session = self.by_id.remove(id)?;
        self.index = index;
        self.ids_gone.bury(id, index);
        let node = &session.spec.node;
        let there = self.by_node.get_mut(node)?;
        there.index = index;
        let id = id.to_owned();
        there.ids.remove(&id);
        for check in session.spec.checks() {
            if there.guarded.get_mut(check).is_some_and(|ids| ids.remove(&id) && ids.is_empty()) {
                there.guarded.remove(check);
            }
        }
        if there.ids.is_empty() {
            self.by_node.remove(node);
            self.nodes_gone.bury(node, index);
        }
        Some(session)
    }
}

/// Reading.
impl Machine {
    /// Every session, by id.
    pub fn sessions(&self) -> impl Iterator<Item = &Shared<Session>> {
        self.sessions.by_id.values()
    }

    /// The sessions on a node, by id.
    pub fn sessions_on(&self, node: &str) -> impl Iterator<Item = &Shared<Session>> {
        let ids = self.sessions.by_node.get(node).into_iter().flat_map(|there| there.ids.iter());
        ids.filter_map(|id| self.sessions.by_id.get(id))
    }

    /// The sessions on the nodes with this name in any case.
    pub fn sessions_ignoring_case(&self, node: &str) -> impl Iterator<Item = &Shared<Session>> {
        let ids = self.sessions.by_node.ignoring_case(node).flat_map(|there| there.ids.iter());
        ids.filter_map(|id| self.sessions.by_id.get(id))
    }

    /// One session.
    #[must_use]
    pub fn session(&self, id: &str) -> Option<&Shared<Session>> {
        self.sessions.by_id.get(id)
    }
}

/// Changing.
impl Machine {
    pub(super) fn create_session(&mut self, index: u64, spec: &SessionSpec, fx: &mut Effects) -> Reply {
        if self.session(&spec.id).is_some() {
            return Reply::Invalid(format!("session {:?} exists already", spec.id));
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
        touch(&spec.id, &spec.node, fx);
        Reply::Done
    }

    /// Ends a session, if there is one.
    pub(super) fn end_session(&mut self, index: u64, id: &str, fx: &mut Effects) {
        let Some(session) = self.sessions.remove(index, id) else { return };
        let spec = &session.spec;
        for key in self.kv.lose(index, id, spec.behavior, fx) {
            fx.lost.insert(key, spec.lock_delay_ns);
        }
        touch(id, &spec.node, fx);
    }

    /// A check turned critical or is gone: whom it guards ends.
    pub(super) fn end_guarded(&mut self, index: u64, node: &str, check: &str, fx: &mut Effects) {
        let guarded = self.sessions.by_node.get(node).and_then(|there| there.guarded.get(check));
        for id in guarded.cloned().unwrap_or_default().iter() {
            self.end_session(index, id, fx);
        }
    }

    /// A node is gone with all who lived on it.
    pub(super) fn end_sessions_on(&mut self, index: u64, node: &str, fx: &mut Effects) {
        let ids = self.sessions.by_node.get(node).map(|there| there.ids.clone());
        for id in ids.unwrap_or_default().iter() {
            self.end_session(index, id, fx);
        }
    }

    /// Takes a key's lock, or gives it back.
    pub(super) fn lock(
        &mut self,
        index: u64,
        entry: (&str, &[u8], u64),
        (session, take): (&str, bool),
        fx: &mut Effects,
    ) -> Reply {
        if !take {
            return self.kv.release(index, entry, session, fx);
        }
        if self.session(session).is_none() {
            // Patroni looks for these words.
            return Reply::Invalid(format!("invalid session {session:?}"));
        }
        self.kv.acquire(index, entry, session, fx)
    }
}

fn touch(id: &str, node: &str, fx: &mut Effects) {
    fx.sessions.insert(id.to_owned());
    fx.touch(Touch::Sessions);
    fx.touch(Touch::SessionsOn(node.to_owned()));
    fx.touch(Touch::Session(id.to_owned()));
}

#[cfg(test)]
mod tests {
    use super::super::tests::{acquire, check, node, register, session, web};
    use super::*;
    use crate::machine::{Behavior, Command};

    /// Applies commands in a row; what the last one led to.
    fn after(m: &mut Machine, commands: impl IntoIterator<Item = Command>) -> (Reply, Effects) {
        let apply = |command| m.apply(m.index() + 1, &command);
        commands.into_iter().map(apply).last().expect("a command")
    }

    fn create(spec: SessionSpec) -> Command {
        Command::CreateSession(Box::new(spec))
    }

    /// A node with a passing check `alive` and a passing check `web:up` of its service.
    fn machine() -> Machine {
        let mut m = Machine::new();
        let passing = |id, service| super::super::CheckSpec { status: Status::Passing, ..check(id, service) };
        let checks = vec![passing("alive", ""), passing("web:up", "web")];
        m.apply(2, &register(node("n1"), Some(web("web")), checks));
        m
    }

    fn guarded(id: &str) -> SessionSpec {
        let (node_checks, service_checks) = (vec!["alive".into()], vec!["web:up".into()]);
        SessionSpec { node_checks, service_checks, lock_delay_ns: 7, ..session(id) }
    }

    #[test]
    fn a_session_needs_its_node_and_healthy_checks() {
        let mut m = machine();
        let on = |node: &str, check: &str| SessionSpec {
            node: node.into(),
            node_checks: vec![check.into()],
            ..session("s")
        };
        let sick = register(node("n1"), None, vec![check("sick", "")]);
        after(&mut m, [sick]);
        for (spec, why) in [
            (on("n2", "alive"), "Missing node registration"),
            (on("n1", "nope"), "Missing check 'nope' registration"),
            (on("n1", "sick"), "Check 'sick' is in critical state"),
        ] {
            assert_eq!(after(&mut m, [create(spec)]).0, Reply::Invalid(why.into()));
        }
        assert_eq!(after(&mut m, [create(on("n1", "alive"))]).0, Reply::Done);
        assert!(matches!(after(&mut m, [create(on("n1", "alive"))]).0, Reply::Invalid(_)), "the same id");
    }

    #[test]
    fn whatever_ends_a_session_frees_its_locks_in_the_same_command() {
        let report = |id: &str, status| Command::Report {
            node: "n1".into(),
            id: id.into(),
            status,
            output: String::new(),
        };
        let mut moved = register(node("n1"), Some(web("web")), vec![]);
        if let Command::Register(registration) = &mut moved {
            registration.replace_checks = true;
        }
        for end in [
            Command::DestroySession { id: "s".into() },
            report("alive", Status::Critical),
            report("web:up", Status::Critical),
            Command::DeregisterCheck { node: "n1".into(), id: "alive".into() },
            Command::DeregisterService { node: "n1".into(), id: "web".into() },
            Command::DeregisterNode { node: "n1".into() },
            moved,
        ] {
            let mut m = machine();
            let warned = report("alive", Status::Warning);
            after(&mut m, [create(guarded("s")), acquire("lock", "s"), warned]);
            assert_eq!(m.key("lock").unwrap().session.as_deref(), Some("s"), "a warning ends nobody");
            let (_, fx) = after(&mut m, [end.clone()]);
            assert_eq!((m.sessions_count(), &m.key("lock").unwrap().session), (0, &None), "{end:?}");
            assert_eq!(fx.lost, [("lock".to_owned(), 7)].into(), "{end:?}");
            assert!(fx.touched.contains(&Touch::Key("lock".into())));
        }
    }

    #[test]
    fn a_check_that_moves_to_another_service_goes_on_guarding() {
        let mut m = machine();
        let passing = super::super::CheckSpec { status: Status::Passing, ..check("web:up", "") };
        after(&mut m, [create(guarded("s")), register(node("n1"), None, vec![passing])]);
        assert!(m.session("s").is_some());
    }

    #[test]
    fn a_session_that_deletes_takes_its_keys_along_and_no_others() {
        let mut m = machine();
        let put = Command::Put { key: "plain".into(), value: vec![1], flags: 0, cas: None };
        let spec = SessionSpec { behavior: Behavior::Delete, ..session("s") };
        after(&mut m, [create(spec), put, acquire("a", "s"), acquire("b", "s")]);
        let (_, fx) = after(&mut m, [Command::DestroySession { id: "s".into() }]);
        assert_eq!(m.keys("").map(|(key, _)| key.as_str()).collect::<Vec<_>>(), ["plain"]);
        assert_eq!(fx.lost.len(), 2, "also a deleted key rests");
    }

    #[test]
    fn the_fencing_token_grows_when_a_lock_changes_hands_and_only_then() {
        let mut m = machine();
        let release = |id: &str| Command::Release {
            key: "lock".into(),
            value: b"bye".to_vec(),
            flags: 0,
            session: id.into(),
        };
        let put = |value: u8| Command::Put { key: "lock".into(), value: vec![value], flags: 0, cas: None };
        after(&mut m, [create(session("a")), create(session("b"))]);
        for (command, reply, token, holder) in [
            (acquire("lock", "a"), Reply::Done, 1, Some("a")),
            (acquire("lock", "b"), Reply::Differs, 1, Some("a")),
            (put(1), Reply::Done, 1, Some("a")),
            (acquire("lock", "a"), Reply::Done, 1, Some("a")),
            (release("b"), Reply::Differs, 1, Some("a")),
            (release("a"), Reply::Done, 1, None),
            (release("a"), Reply::Differs, 1, None),
            (put(2), Reply::Done, 1, None),
            (acquire("lock", "b"), Reply::Done, 2, Some("b")),
            (acquire("lock", "nobody"), Reply::Invalid("invalid session \"nobody\"".into()), 2, Some("b")),
        ] {
            assert_eq!(after(&mut m, [command.clone()]).0, reply, "{command:?}");
            let entry = m.key("lock").unwrap();
            assert_eq!((entry.lock_index, entry.session.as_deref()), (token, holder), "{command:?}");
        }
    }
}
