use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use seawall_operator::regions::topology::{self, Dcs};

use super::*;

/// The index of every key of a new [`state`].
const INDEX: u64 = 10;

/// What remains of `a`, `b` and `c` when `b` is replaced with `d`.
fn cluster() -> Cluster {
    let members = ["a", "c", "d"].map(|host| topology::Member { host: host.into(), region: String::new() });
    Cluster { scope: "db".into(), regions: Vec::new(), members: members.into(), dcs: Dcs::Global }
}

/// `a` is the primary, and `b` the synchronous standby.
fn state(cluster: &Cluster) -> PatroniState<'_> {
    let mut state = PatroniState { cluster, keys: Vec::new() };
    for (name, value) in [
        ("initialize", "1"),
        ("config", r#"{"synchronous_mode": true}"#),
        ("leader", "a"),
        ("sync", r#"{"leader": "a", "sync_standby": "b"}"#),
        ("members/a", r#"{"role": "master", "state": "running"}"#),
        ("members/b", r#"{"role": "replica", "state": "running"}"#),
        ("members/c", r#"{"role": "replica", "state": "running"}"#),
    ] {
        set(&mut state, name, value, INDEX);
    }
    state
}

/// An empty value counts as a missing key.
fn set(state: &mut PatroniState<'_>, name: &str, value: &str, index: u64) {
    let key = state.cluster.key(name);
    state.keys.retain(|entry| entry.key != key);
    let entry = json!({ "Key": key, "Value": STANDARD.encode(value), "ModifyIndex": index });
    state.keys.push(serde_json::from_value(entry).unwrap());
}

#[test]
fn primary_is_alive_only_once_it_has_overwritten_the_probe() {
    let cluster = cluster();
    let mut state = state(&cluster);
    let since = state.index();
    assert_eq!(since, INDEX);

    let Liveness::NeedsProbe(request) = state.liveness(since) else { panic!("old keys prove nothing") };
    assert_eq!(request.path, KeyPath::new("patroni/db/members/a").put("").cas(INDEX).path);
    let probed: Value = serde_json::from_slice(&request.body).unwrap();
    assert_eq!(probed, json!({ "role": "master", "state": "running", "seawall_probe": true }));

    set(&mut state, "members/a", &probed.to_string(), INDEX + 1);
    assert!(matches!(state.liveness(since), Liveness::Unknown));
    set(&mut state, "members/a", r#"{"role": "master", "state": "crashed"}"#, INDEX + 2);
    assert!(matches!(state.liveness(since), Liveness::Unknown));
    set(&mut state, "members/a", r#"{"role": "master", "state": "running"}"#, INDEX + 3);
    assert!(matches!(state.liveness(since), Liveness::Confirmed));
}

#[test]
fn departure_is_refused_once_the_host_has_taken_over_from_a_dead_primary() {
    let cluster = cluster();
    let mut state = state(&cluster);
    assert!(state.check_departure("b").is_ok());

    set(&mut state, "members/a", "", INDEX + 1);
    set(&mut state, "leader", "", INDEX + 1);
    assert!(matches!(state.liveness(INDEX), Liveness::Unknown));
    set(&mut state, "leader", "b", INDEX + 2);
    assert!(matches!(state.liveness(INDEX), Liveness::Unknown));
    set(&mut state, "members/b", r#"{"role": "master", "state": "running"}"#, INDEX + 3);
    assert!(matches!(state.liveness(INDEX), Liveness::Confirmed));

    assert_eq!(
        state.check_departure("b").unwrap_err().to_string(),
        "the Patroni cluster db needs 2 running besides b, and has 1; see `patronictl list`"
    );
}

#[test]
fn host_is_released_once_sync_no_longer_names_it() {
    let cluster = cluster();
    for (name, value, is_released) in [
        ("sync", r#"{"leader": "a", "sync_standby": "b"}"#, false),
        ("sync", r#"{"leader": "a", "sync_standby": "c,b"}"#, false),
        ("sync", r#"{"leader": "b", "sync_standby": null}"#, false),
        ("members/b", "", false),
        ("sync", r#"{"leader": "a", "sync_standby": "c,bb"}"#, true),
        ("sync", r#"{"leader": "a", "sync_standby": null}"#, true),
        ("sync", "", true),
        ("config", r#"{"standby_cluster": {"host": "x"}}"#, true),
    ] {
        let mut state = state(&cluster);
        set(&mut state, name, value, INDEX + 1);
        assert_eq!(state.check_released("b").is_ok(), is_released, "{name} = {value}");
    }
}

#[test]
fn refusal_to_lock_out_says_whether_to_stop_or_start_the_host() {
    let cluster = cluster();
    let mut state = state(&cluster);
    let refusal = state.check_released("b").unwrap_err().to_string();
    assert!(refusal.ends_with("stop Patroni on b, or switch the machine off"), "{refusal}");

    set(&mut state, "members/b", "", INDEX + 1);
    set(&mut state, "leader", "", INDEX + 1);
    let refusal = state.check_released("b").unwrap_err().to_string();
    assert!(refusal.ends_with("start seawall-relay and Patroni on b"), "{refusal}");
}
