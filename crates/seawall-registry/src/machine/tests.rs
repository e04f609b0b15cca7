//! Tests of the state machine's invariants: determinism, indexes and atomicity.

use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::*;

use super::transaction::{Operation, ReadOp, Record, WriteOp};
use super::*;
use crate::result::{InstanceFilter, ReadQuery, evaluate};

pub(crate) fn node(name: &str) -> NodeSpec {
    NodeSpec {
        name: name.into(),
        id: String::new(),
        address: "10.0.0.1".into(),
        datacenter: "dc1".into(),
        tagged: BTreeMap::new(),
        meta: BTreeMap::new(),
    }
}

pub(crate) fn web(id: &str) -> ServiceSpec {
    ServiceSpec {
        id: id.into(),
        name: "web".into(),
        tags: Vec::new(),
        address: String::new(),
        port: 80,
        socket_path: String::new(),
        meta: BTreeMap::new(),
        tagged: BTreeMap::new(),
        weights: Weights { passing: 1, warning: 1 },
        enable_tag_override: false,
        kind: String::new(),
    }
}

pub(crate) fn check(id: &str, service: &str) -> CheckSpec {
    CheckSpec {
        id: id.into(),
        name: id.into(),
        service_id: service.into(),
        kind: "ttl".into(),
        keep_status: true,
        ..CheckSpec::default()
    }
}

pub(crate) fn register(node: NodeSpec, service: Option<ServiceSpec>, checks: Vec<CheckSpec>) -> Command {
    let registration = Registration { node, skip_node_update: false, service, checks, replace_checks: false };
    Command::Register(Box::new(registration))
}

pub(crate) fn session(id: &str) -> SessionSpec {
    SessionSpec {
        has_default_checks: false,
        id: id.into(),
        name: String::new(),
        node: "n1".into(),
        lock_delay_ns: 0,
        behavior: Behavior::Release,
        ttl: String::new(),
        ttl_ms: None,
        node_checks: Vec::new(),
        service_checks: Vec::new(),
        owner: None,
    }
}

pub(crate) fn acquire(key: &str, session: &str) -> Command {
    Command::Acquire { key: key.into(), value: Vec::new(), flags: 0, session: session.into() }
}

fn service_topic() -> Topic {
    Topic::Service("web".into())
}

pub(crate) fn report(id: &str, status: Status) -> Command {
    Command::UpdateCheck { node: "n1".into(), id: id.into(), status, output: String::new() }
}

#[test]
fn service_index_starts_at_one_and_grows() {
    let mut m = Machine::new();
    assert_eq!(m.index_of(&service_topic()), 1);
    let steps = [
        register(node("n1"), Some(web("web")), vec![check("c", "web")]),
        report("c", Status::Passing),
        register(node("n1"), None, vec![check("node-check", "")]),
        Command::DeregisterService { node: "n1".into(), id: "web".into() },
    ];
    for (index, command) in (2..).zip(&steps) {
        let (_, effects) = m.apply(index, command);
        assert_eq!(m.index_of(&service_topic()), index);
        assert!(effects.changed.contains(&Topic::Service("web".into())));
    }
}

#[test]
fn unrelated_write_leaves_the_index_unchanged() {
    let mut m = Machine::new();
    m.apply(2, &register(node("n1"), Some(web("web")), vec![]));
    let other = ServiceSpec { name: "db".into(), ..web("db") };
    m.apply(3, &register(node("n1"), Some(other), vec![]));
    m.apply(4, &Command::Put { key: "a".into(), value: vec![1], flags: 0, cas: None });
    assert_eq!(m.index_of(&service_topic()), 2);
}

#[test]
fn identical_registration_changes_nothing_and_keeps_status() {
    let mut m = Machine::new();
    let registration = register(node("n1"), Some(web("web")), vec![check("c", "web")]);
    m.apply(2, &registration);
    m.apply(3, &report("c", Status::Passing));
    let (_, effects) = m.apply(4, &registration);
    assert_eq!(m.check("n1", "c").unwrap().status, Status::Passing);
    assert_eq!(m.index_of(&service_topic()), 3);
    assert!(effects.changed.is_empty());
    assert!(effects.checks.contains(&("n1".into(), "c".into())), "its lease is still reset");
}

#[test]
fn registration_with_orphan_check_changes_nothing() {
    let mut m = Machine::new();
    let before = m.clone();
    let (reply, effects) = m.apply(2, &register(node("n1"), None, vec![check("a", ""), check("b", "nope")]));
    assert_eq!((reply, effects), (Reply::NoService("nope".into()), Effects::default()));
    assert_eq!(m, Machine { index: 2, ..before });
}

#[test]
fn service_list_index_tracks_only_names_and_tags() {
    let mut m = Machine::new();
    let tagged = |id: &str, tags: &[&str]| ServiceSpec {
        tags: tags.iter().map(|t| (*t).to_owned()).collect(),
        ..web(id)
    };
    let steps = [
        (tagged("a", &["v1"]), 2),
        (tagged("b", &["v1"]), 2),
        (tagged("b", &["v1", "v2"]), 4),
        (tagged("a", &["v2"]), 4),
        (tagged("b", &["v2"]), 6),
    ];
    for (index, (service, expected)) in (2..).zip(steps) {
        m.apply(index, &register(node("n1"), Some(service), vec![]));
        assert_eq!(m.index_of(&Topic::Services), expected, "after {index}");
    }
}

#[test]
fn renamed_service_is_removed_from_old_name() {
    let mut m = Machine::new();
    m.apply(2, &register(node("n1"), Some(web("x")), vec![check("c", "x")]));
    let renamed = ServiceSpec { name: "shop".into(), tags: vec!["t".into()], ..web("x") };
    m.apply(3, &register(node("n1"), Some(renamed), vec![]));
    assert_eq!(
        (m.instances_of("web").count(), m.instances_of("shop").count(), m.instances_count()),
        (0, 1, 1)
    );
    assert_eq!(m.index_of(&service_topic()), 3);
    let check = m.check("n1", "c").unwrap();
    assert_eq!((check.service_name.as_str(), check.service_tags.len()), ("shop", 1));
}

#[test]
fn replace_checks_removes_unlisted_checks() {
    let mut m = Machine::new();
    m.apply(2, &register(node("n1"), Some(web("web")), vec![check("a", "web"), check("b", "web")]));
    let Command::Register(mut registration) = register(node("n1"), Some(web("web")), vec![check("b", "web")])
    else {
        unreachable!()
    };
    registration.replace_checks = true;
    m.apply(3, &Command::Register(registration));
    assert!(m.check("n1", "a").is_none() && m.check("n1", "b").is_some());
}

#[test]
fn deregistering_node_removes_its_services_and_checks() {
    let mut m = Machine::new();
    m.apply(2, &register(node("n1"), Some(web("web")), vec![check("a", "web"), check("n", "")]));
    m.apply(3, &Command::DeregisterNode { node: "n1".into() });
    assert_eq!((m.instances_count(), m.checks().count(), m.nodes().count()), (0, 0, 0));
    assert_eq!(m.index_of(&Topic::Node("n1".into())), 3);
    assert_eq!(m.apply(4, &Command::DeregisterNode { node: "n1".into() }).0, Reply::NoNode);
}

#[test]
fn cas_compares_the_modify_index() {
    let mut m = Machine::new();
    let put = |value: u8, cas| Command::Put { key: "k".into(), value: vec![value], flags: 0, cas };
    let steps = [
        (put(1, Some(5)), Reply::Conflict),
        (put(1, Some(0)), Reply::Done),
        (put(2, Some(0)), Reply::Conflict),
        (put(2, Some(3)), Reply::Done),
        (Command::Delete { key: "k".into(), cas: Some(3) }, Reply::Conflict),
        (Command::Delete { key: "k".into(), cas: Some(5) }, Reply::Done),
        (Command::Delete { key: "k".into(), cas: Some(5) }, Reply::Done),
    ];
    for (index, (command, reply)) in (2..).zip(steps) {
        assert_eq!(m.apply(index, &command).0, reply, "at {index}: {command:?}");
    }
    assert_eq!(m.kv_size(), (0, 0));
}

#[test]
fn state_round_trips_through_serialization() {
    let mut m = Machine::new();
    m.apply(2, &register(node("n1"), Some(web("web")), vec![check("a", "web")]));
    m.apply(3, &Command::Put { key: "k".into(), value: vec![0, 255], flags: 7, cas: None });
    m.apply(4, &Command::Delete { key: "k".into(), cas: None });
    let decoded: Machine = serde_json::from_slice(&serde_json::to_vec(&m).unwrap()).unwrap();
    assert_eq!((decoded.fingerprint(), &decoded), (m.fingerprint(), &m));
}

#[test]
fn state_without_sessions_field_is_still_usable() {
    let text = include_str!("../../tests/golden/state-before-sessions.json");
    let mut m: Machine = serde_json::from_str(text).unwrap();
    assert_eq!((m.index(), m.key("k").unwrap().flags, m.key("k").unwrap().lock_index), (7, 7, 0));
    assert_eq!((m.index_of(&Topic::Key("gone".into())), m.index_of(&Topic::Sessions)), (5, 1));
    m.apply(8, &Command::CreateSession(Box::new(session("s"))));
    assert_eq!(m.apply(9, &acquire("k", "s")).0, Reply::Done);
    let decoded: Machine = serde_json::from_slice(&serde_json::to_vec(&m).unwrap()).unwrap();
    assert_eq!((decoded.fingerprint(), &decoded), (m.fingerprint(), &m));
}

fn small() -> std::ops::Range<u8> {
    0..3
}

fn arb_status() -> impl Strategy<Value = Status> + Clone {
    prop_oneof![Just(Status::Passing), Just(Status::Warning), Just(Status::Critical)]
}

fn arb_service() -> impl Strategy<Value = ServiceSpec> {
    let service = (small(), small(), vec(small(), 0..3), small());
    service.prop_map(|(id, name, tags, port)| ServiceSpec {
        name: format!("s{name}"),
        tags: tags.iter().map(|t| format!("t{t}")).collect(),
        port: u16::from(port),
        ..web(&format!("i{id}"))
    })
}

fn arb_check() -> impl Strategy<Value = CheckSpec> {
    (small(), 0..4u8, arb_status(), any::<bool>()).prop_map(|(id, service, status, keep_status)| {
        let service = if service == 3 { String::new() } else { format!("i{service}") };
        CheckSpec { status, keep_status, ..check(&format!("c{id}"), &service) }
    })
}

fn arb_node() -> impl Strategy<Value = NodeSpec> {
    (small(), small(), small()).prop_map(|(name, address, zone)| NodeSpec {
        address: format!("10.0.0.{address}"),
        meta: [("zone".to_owned(), zone.to_string())].into(),
        ..node(&format!("n{name}"))
    })
}

fn arb_key() -> impl Strategy<Value = String> {
    (small(), small()).prop_map(|(a, b)| format!("k{a}/{b}"))
}

fn arb_session() -> impl Strategy<Value = SessionSpec> {
    let checks = vec(small(), 0..2);
    (small(), small(), any::<bool>(), checks).prop_map(|(id, node, deletes, checks)| SessionSpec {
        node: format!("n{node}"),
        behavior: if deletes { Behavior::Delete } else { Behavior::Release },
        node_checks: checks.iter().map(|c| format!("c{c}")).collect(),
        ..session(&format!("session{id}"))
    })
}

fn arb_record() -> impl Strategy<Value = Box<Record>> {
    let node_name = || small().prop_map(|n| format!("n{n}"));
    prop_oneof![
        arb_node().prop_map(Record::Node),
        (node_name(), arb_service()).prop_map(|(node, spec)| Record::Service { node, spec }),
        (node_name(), arb_check()).prop_map(|(node, spec)| Record::Check { node, spec }),
    ]
    .prop_map(Box::new)
}

fn arb_operation() -> impl Strategy<Value = Operation> {
    let cas = || proptest::option::weighted(0.2, 0..40u64);
    let lock_args =
        || (arb_key(), small(), small()).prop_map(|(key, s, v)| (key, format!("session{s}"), vec![v]));
    let write = prop_oneof![
        3 => (arb_key(), small(), cas()).prop_map(|(key, v, cas)| WriteOp::Put { key, value: vec![v], flags: 1, cas }),
        3 => (lock_args(), any::<bool>()).prop_map(|((key, session, value), acquire)| WriteOp::Lock {
            key, value, flags: 0, session, acquire,
        }),
        1 => (arb_key(), cas()).prop_map(|(key, cas)| WriteOp::Delete { key, cas }),
        1 => small().prop_map(|a| WriteOp::DeleteTree { prefix: format!("k{a}/") }),
        4 => (arb_record(), cas()).prop_map(|(record, cas)| WriteOp::Set { record, cas }),
        2 => (arb_record(), cas()).prop_map(|(record, cas)| WriteOp::Remove { record, cas }),
    ];
    let read = prop_oneof![
        arb_key().prop_map(|key| ReadOp::KeyOrEmpty { key }),
        small().prop_map(|a| ReadOp::Tree { prefix: format!("k{a}/") }),
        arb_key().prop_map(|key| ReadOp::Absent { key }),
        arb_record().prop_map(ReadOp::Record),
    ];
    prop_oneof![5 => write.prop_map(Operation::Write), 1 => read.prop_map(Operation::Read)]
}

fn arb_transaction() -> impl Strategy<Value = Vec<Operation>> {
    vec(arb_operation(), 1..5)
}

/// Commands over a small set of names, so they collide often.
fn arb_command() -> impl Strategy<Value = Command> {
    let checks = vec(arb_check(), 0..3);
    let registration =
        (arb_node(), any::<bool>(), proptest::option::of(arb_service()), checks, any::<bool>());
    let register = registration.prop_map(|(node, skip_node_update, service, checks, replace_checks)| {
        Command::Register(Box::new(Registration { node, skip_node_update, service, checks, replace_checks }))
    });
    let key = arb_key;
    let locks =
        || (arb_key(), small(), small()).prop_map(|(key, s, v)| (key, format!("session{s}"), vec![v]));
    let cas = || proptest::option::of(0..40u64);
    let node_name = || small().prop_map(|n| format!("n{n}"));
    prop_oneof![
        4 => register,
        1 => node_name().prop_map(|node| Command::DeregisterNode { node }),
        1 => (node_name(), small()).prop_map(|(node, i)| Command::DeregisterService { node, id: format!("i{i}") }),
        1 => (node_name(), small()).prop_map(|(node, c)| Command::DeregisterCheck { node, id: format!("c{c}") }),
        3 => (node_name(), small(), arb_status(), small()).prop_map(|(node, c, status, o)| Command::UpdateCheck {
            node, id: format!("c{c}"), status, output: o.to_string(),
        }),
        1 => (node_name(), small(), small(), 0..40u64).prop_map(|(node, i, c, modified)| Command::Reap {
            node, service: format!("i{i}"), check: format!("c{c}"), modified,
        }),
        2 => (key(), small(), cas()).prop_map(|(key, v, cas)| Command::Put { key, value: vec![v], flags: 0, cas }),
        1 => (key(), cas()).prop_map(|(key, cas)| Command::Delete { key, cas }),
        1 => small().prop_map(|a| Command::DeleteTree { prefix: format!("k{a}/") }),
        4 => arb_session().prop_map(|spec| Command::CreateSession(Box::new(spec))),
        1 => small().prop_map(|s| Command::DestroySession { id: format!("session{s}") }),
        4 => locks().prop_map(|(key, session, value)| Command::Acquire { key, value, flags: 0, session }),
        1 => locks().prop_map(|(key, session, value)| Command::Release { key, value, flags: 0, session }),
        2 => arb_transaction().prop_map(Command::Transaction),
    ]
}

/// Queries of every kind over those names.
fn queries() -> Vec<ReadQuery> {
    let mut all = vec![
        ReadQuery::Nodes(vec![]),
        ReadQuery::Services(vec![]),
        ReadQuery::Services(vec![("zone".into(), "1".into())]),
        ReadQuery::ChecksIn(None, vec![]),
        ReadQuery::ChecksIn(Some(Status::Critical), vec![("zone".into(), "1".into())]),
        ReadQuery::Tree(String::new()),
        ReadQuery::Keys("k".into(), "/".into()),
        ReadQuery::Sessions,
    ];
    for i in 0..3 {
        let filter = |passing| InstanceFilter {
            name: format!("s{i}"),
            tags: vec!["t1".into()],
            departed: false,
            passing,
            node_meta: vec![],
        };
        all.extend([
            ReadQuery::CatalogService(InstanceFilter { tags: vec![], ..filter(false) }),
            ReadQuery::HealthService(filter(false)),
            ReadQuery::HealthService(InstanceFilter { tags: vec![], ..filter(true) }),
            ReadQuery::ServiceChecks(format!("s{i}"), vec![("zone".into(), "2".into())]),
            ReadQuery::CatalogNode(format!("n{i}")),
            ReadQuery::NodeChecks(format!("n{i}")),
            ReadQuery::Tree(format!("k{i}/")),
            ReadQuery::SessionsOn(format!("n{i}")),
            ReadQuery::Session(format!("session{i}")),
        ]);
        all.extend((0..3).map(|j| ReadQuery::Key(format!("k{i}/{j}"))));
    }
    all
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// The invariant that blocking queries depend on.
    #[test]
    fn changed_result_raises_index_and_wakes_watchers(
        commands in vec(arb_command(), 1..60)
    ) {
        let queries = queries();
        let mut m = Machine::new();
        let hub = crate::watch::WatchHub::new(usize::MAX / 2, false);
        let results = |m: &Machine| -> Vec<(u64, String)> {
            queries.iter().map(|q| (m.index_of(&q.topic()), format!("{:?}", evaluate(m, q)))).collect()
        };
        let mut before = results(&m);
        for (index, command) in (2..).zip(&commands) {
            let watchers: Vec<_> = queries.iter().map(|q| hub.subscribe(&q.topic()).unwrap()).collect();
            let (_, effects) = m.apply(index, command);
            hub.wake(&effects.changed, index);
            let after = results(&m);
            for (((old, new), query), watcher) in before.iter().zip(&after).zip(&queries).zip(&watchers) {
                prop_assert!(new.0 >= old.0, "the index of {:?} fell from {} to {}", query, old.0, new.0);
                if old.1 != new.1 {
                    prop_assert_eq!(new.0, index, "{:?} changed by {:?}", query, command);
                    prop_assert!(watcher.has_changed(), "{:?} not woken by {:?}", query, command);
                }
            }
            before = after;
        }
    }

    #[test]
    fn replay_is_deterministic(commands in vec(arb_command(), 1..80)) {
        let replay = || {
            let mut m = Machine::new();
            for (index, command) in (2..).zip(&commands) {
                // Round-trip through serialization, as after a restart.
                let bytes = serde_json::to_vec(command).unwrap();
                m.apply(index, &serde_json::from_slice(&bytes).unwrap());
            }
            m
        };
        let (one, two) = (replay(), replay());
        prop_assert_eq!(one.fingerprint(), two.fingerprint());
        prop_assert_eq!(one.instances_count(), count_instances(&one));
        prop_assert_eq!(one.checks_count(), one.checks().count());
        let keys: u64 = one.keys("").map(|(k, e)| (k.len() + e.value.len()) as u64).sum();
        prop_assert_eq!(one.kv_size().1, keys);
    }

    #[test]
    fn lock_holders_exist_and_session_checks_are_healthy(
        commands in vec(arb_command(), 1..80)
    ) {
        let mut m = Machine::new();
        let mut tokens = BTreeMap::new();
        for (index, command) in (2..).zip(&commands) {
            m.apply(index, command);
            let [by_session, by_key] = m.kv.locks();
            prop_assert_eq!(&by_session, &by_key);
            prop_assert!(by_session.keys().all(|id| m.session(id).is_some()), "{:?} after {:?}", by_session, command);
            for session in m.sessions() {
                prop_assert!(m.node(&session.spec.node).is_some());
                let status = |id| m.check(&session.spec.node, id).map(|check| check.status);
                let is_healthy = session.spec.checks().all(|id| status(id).is_some_and(|s| s != Status::Critical));
                prop_assert!(is_healthy, "{:?} after {:?}", session, command);
            }
            for (key, entry) in m.keys("") {
                let token = (entry.created, entry.lock_index);
                let before = tokens.insert(key.clone(), (token, entry.session.clone()));
                let Some((old, holder)) = before else { continue };
                prop_assert!(token >= old, "the token of {:?} fell from {:?} to {:?}", key, old, token);
                let is_new_holder = entry.session.is_some() && entry.session != holder;
                prop_assert!(!is_new_holder || token > old, "{:?} changed hands with token {:?}", key, token);
            }
        }
    }

    #[test]
    fn failed_transaction_changes_nothing(
        commands in vec(arb_command(), 0..40),
        mut operations in arb_transaction(),
    ) {
        let mut m = Machine::new();
        for (index, command) in (2..).zip(&commands) {
            m.apply(index, command);
        }
        let before = m.clone();
        operations.push(Operation::Read(ReadOp::Key { key: "never".into() }));
        let (reply, effects) = m.apply(1000, &Command::Transaction(operations));
        prop_assert!(matches!(reply, Reply::Transaction(Err(_))));
        prop_assert_eq!(effects, Effects::default());
        let unchanged = Machine { index: 1000, ..before };
        prop_assert_eq!(m.fingerprint(), unchanged.fingerprint());
        prop_assert_eq!(m, unchanged);
    }
}

fn count_instances(m: &Machine) -> usize {
    m.nodes().map(|n| m.services_on(&n.name).count()).sum()
}
