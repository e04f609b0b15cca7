//! Tests the checker on hand-written histories with known verdicts, then on thousands of random ones.

mod reference;

use super::key::Operation::{Cas, Read};
use super::key::{Key, KeyResponse, KeyValue, Operation};
use super::{Call, CheckResult, History, Model, Outcome};
use reference::{HistoryOptions, brute_force, generate_history};
use seawall_policy::Rng;

/// Start, end, operation and outcome.
type CallSpec = (u64, u64, Operation, Outcome<KeyResponse>);

/// Checks calls on one key, each from a different client.
fn check(calls: &[CallSpec]) -> CheckResult {
    let mut history = History::<Key>::default();
    for (client, (start, end, operation, outcome)) in calls.iter().cloned().enumerate() {
        history.push("k", Call { client: client as u64, operation, outcome, start, end });
    }
    history.check()
}

fn write(value: u64) -> Operation {
    Operation::Write { value }
}

const DONE: Outcome<KeyResponse> = Outcome::Completed(KeyResponse::Done);
const REJECTED: Outcome<KeyResponse> = Outcome::Completed(KeyResponse::Rejected);
const ABSENT: Outcome<KeyResponse> = Outcome::Completed(KeyResponse::Value(None));

fn read_result(value: u64, index: u64) -> Outcome<KeyResponse> {
    Outcome::Completed(KeyResponse::Value(Some(KeyValue { value, index, lock_index: 0, session: None })))
}

fn locked_read_result(value: u64, index: u64, lock_index: u64, session: u64) -> Outcome<KeyResponse> {
    let session = Some(session);
    Outcome::Completed(KeyResponse::Value(Some(KeyValue { value, index, lock_index, session })))
}

#[test]
fn concurrent_read_may_see_old_or_new_value() {
    for observed in [read_result(1, 5), read_result(2, 6)] {
        let calls = [(0, 10, write(1), DONE), (20, 50, write(2), DONE), (30, 40, Read, observed)];
        assert!(check(&calls).is_linearizable());
    }
}

#[test]
fn stale_read_after_write_is_a_violation() {
    let calls = [(0, 10, write(1), DONE), (20, 30, write(2), DONE), (40, 50, Read, read_result(1, 5))];
    let result = check(&calls);
    assert_eq!(
        result.to_string(),
        "\
3 calls on 1 keys, 0 with unknown outcome; keys violated: 1, undecided: 0
k: no order of the calls explains
    client 2, 40 to 50: read -> 1 (index 5)
  Possible states: 2 (index above 5). Related calls:
    client 0, 0 to 10: write 1 -> done
    client 1, 20 to 30: write 2 -> done
"
    );
}

#[test]
fn reads_cannot_go_back_in_time() {
    // The write is still in flight, so either read alone would be valid.
    let calls = [
        (0, 10, write(1), DONE),
        (20, 90, write(2), DONE),
        (30, 40, Read, read_result(2, 6)),
        (50, 60, Read, read_result(1, 5)),
    ];
    let result = check(&calls);
    assert_eq!(result.violations[0].unexplained, "client 3, 50 to 60: read -> 1 (index 5)");
    assert_eq!(result.violations[0].states, ["2 (index 6)"]);
}

#[test]
fn only_one_concurrent_cas_may_succeed() {
    let both = |second| {
        check(&[
            (0, 10, write(1), DONE),
            (20, 30, Read, read_result(1, 5)),
            (40, 60, Cas { value: 2, index: 5 }, DONE),
            (40, 60, Cas { value: 3, index: 5 }, second),
        ])
    };
    assert!(both(REJECTED).is_linearizable());
    assert!(!both(DONE).is_linearizable());
    let twice = [(0, 10, Cas { value: 1, index: 0 }, DONE), (5, 15, Cas { value: 2, index: 0 }, DONE)];
    assert!(!check(&twice).is_linearizable());
}

#[test]
fn unknown_write_may_apply_late_or_never() {
    let prefix = [(0, 10, write(1), DONE), (20, 0, write(2), Outcome::Unknown)];
    let with = |rest: &[CallSpec]| check(&[&prefix, rest].concat()).is_linearizable();
    let read = |start, observed| (start, start + 5, Read, observed);
    assert!(with(&[read(900, read_result(1, 5))]), "never takes effect");
    assert!(with(&[read(800, read_result(1, 5)), read(900, read_result(2, 9))]), "takes effect late");
    assert!(!with(&[read(800, read_result(2, 9)), read(900, read_result(1, 5))]), "is undone");
    assert!(
        !with(&[read(700, read_result(2, 6)), (710, 720, write(3), DONE), read(900, read_result(2, 9))]),
        "takes effect twice"
    );
    assert!(!with(&[read(12, read_result(2, 9))]), "takes effect before its invocation");
}

#[test]
fn failed_write_must_have_no_effect() {
    let calls = [(0, 10, write(1), Outcome::Failed), (20, 30, Read, read_result(1, 5))];
    assert!(!check(&calls).is_linearizable());
    let calls = [(0, 10, write(1), Outcome::Failed), (20, 30, Read, ABSENT)];
    assert!(check(&calls).is_linearizable());
}

#[test]
fn lost_acknowledged_write_is_a_violation() {
    let calls = [(0, 10, write(1), DONE), (500, 510, Read, ABSENT)];
    assert!(!check(&calls).is_linearizable());
}

#[test]
fn decreasing_index_is_a_violation() {
    let calls = [
        (0, 10, write(1), DONE),
        (20, 30, Read, read_result(1, 9)),
        (40, 50, write(2), DONE),
        (60, 70, Read, read_result(2, 8)),
    ];
    assert!(!check(&calls).is_linearizable());
}

#[test]
fn only_one_session_may_hold_a_key() {
    let acquire = |value, session| Operation::Acquire { value, session };
    let first = (0, 10, acquire(1, 71), DONE);
    assert!(!check(&[first.clone(), (20, 30, acquire(2, 72), DONE)]).is_linearizable());
    assert!(check(&[first.clone(), (20, 30, acquire(2, 72), REJECTED)]).is_linearizable());

    let ended = (5, 0, Operation::EndSession { session: 71 }, Outcome::Unknown);
    let second = (20, 30, acquire(2, 72), DONE);
    let observed = (40, 50, Read, locked_read_result(2, 9, 2, 72));
    assert!(check(&[first.clone(), ended.clone(), second.clone(), observed]).is_linearizable());
    let unfenced = (40, 50, Read, locked_read_result(2, 9, 1, 72));
    assert!(
        !check(&[first, ended, second, unfenced]).is_linearizable(),
        "new holder with the old lock index"
    );
}

#[test]
fn step_limit_gives_undecided_not_linearizable() {
    let mut calls: Vec<_> = (1..=20).map(|n| (0, 100, write(n), DONE)).collect();
    calls.push((200, 210, Read, read_result(99, 30)));
    let mut history = History::<Key>::default();
    for (start, end, operation, outcome) in calls {
        history.push("k", Call { client: 0, operation, outcome, start, end });
    }
    let result = history.check_within(10_000);
    assert!(!result.is_linearizable() && result.violations.is_empty());
    assert_eq!(result.undecided[0].steps, 10_000);
}

#[test]
fn histories_of_a_sequential_store_always_pass() {
    for seed in 0..400 {
        let options =
            HistoryOptions { clients: 2 + seed % 8, keys: 1, calls: 300, unknown_percent: seed % 10 };
        let history = generate_history(&options, &mut Rng::new(seed));
        let result = history.check();
        assert!(result.is_linearizable(), "seed {seed}: {result}");
    }
}

/// The histories are small enough for brute force, and most are corrupted so that both verdicts occur.
#[test]
fn verdicts_match_brute_force() {
    let (mut valid, mut invalid) = (0, 0);
    for seed in 0..20_000 {
        let mut rng = Rng::new(seed);
        let options = HistoryOptions { clients: 3, keys: 1, calls: 3 + seed % 5, unknown_percent: 15 };
        let mut history = generate_history(&options, &mut rng);
        if seed % 4 > 0 {
            reference::corrupt(&mut history, &mut rng);
        }
        let expected = history.keys().all(|(_, calls)| brute_force(&Key::from_calls(calls), calls));
        let result = history.check();
        assert!(result.undecided.is_empty());
        assert_eq!(result.is_linearizable(), expected, "seed {seed}: {result}\n{history:#?}");
        // Facts inferred from other calls may reveal a violation but must never hide one.
        let without_inference = history.keys().all(|(_, calls)| brute_force(&Key::default(), calls));
        assert!(without_inference || !expected, "seed {seed}: {history:#?}");
        *(if expected { &mut valid } else { &mut invalid }) += 1;
    }
    println!("{valid} histories are linearizable, {invalid} are not");
    assert!(
        valid > 2_000 && invalid > 2_000,
        "{valid} valid, {invalid} invalid: one verdict is barely tested"
    );
}

#[test]
fn finds_one_corrupt_response_in_200k_calls() {
    let options = HistoryOptions { clients: 16, keys: 300, calls: 200_000, unknown_percent: 2 };
    let mut rng = Rng::new(1);
    let mut history = generate_history(&options, &mut rng);
    let result = history.check();
    println!("{result}");
    assert!(result.is_linearizable(), "{result}");
    assert_eq!(result.calls, 200_000);

    while history.check().is_linearizable() {
        reference::corrupt(&mut history, &mut rng);
    }
    let result = history.check();
    println!("{result}");
    assert!(!result.violations.is_empty());
}
