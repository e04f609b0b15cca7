use seawall_policy::Mono;

use super::*;
use crate::check::linearizable::Outcome::Completed;
use crate::check::linearizable::key::{self, KeyResponse};
use crate::scenario::Value;
use crate::scenario::chaos::record::{self, PlayedEvent, PlayedRound};
use crate::scenario::chaos::workload::history::{Delivery, ReadBack, RegistryCall, Session, Stored};
use crate::scenario::chaos::workload::users::AUTHORS;

/// The span in which writes may be lost, and in which the only round is played.
const FAILOVER: Span = Span { start: at(100), end: at(200) };

const fn at(seconds: u64) -> Mono {
    Mono(seconds * 1_000_000_000)
}

/// Builds a record from steps of the form `WHAT SECOND [ITEM [ID]]`. All messages are in one channel.
fn record(system: System, subject: fn(u64) -> Subject, steps: &str) -> Record {
    let mut record = Record { loss_allowed: vec![FAILOVER], ..Record::default() };
    let mut state = ReadBack::default();
    let mut session = Session::default();
    for step in steps.split(", ") {
        let (what, numbers) = step.split_once(' ').unwrap();
        let mut numbers = numbers.split(' ').map(|number| number.parse::<u64>().unwrap());
        let start = at(numbers.next().unwrap());
        let item = numbers.next().unwrap_or(1);
        let item = Stored { system, number: item * AUTHORS, id: numbers.next().unwrap_or(item).to_string() };
        let read = Request {
            system,
            start,
            end: start,
            subject: Some(subject(item.number)),
            id: item.id.clone(),
            ..Request::default()
        };
        let done = |operation, state| Request { operation, state: Some(state), ..read.clone() };
        let failed = |operation, outcome| Request { operation, outcome, ..read.clone() };

        let requests = &mut record.history.requests;
        match what {
            "create" => requests.push(done(Operation::Create, State::Present)),
            "create?" => requests.push(failed(Operation::Create, Outcome::Unknown)),
            "create-rejected" => requests.push(failed(Operation::Create, Outcome::Rejected)),
            "delete" => requests.push(done(Operation::Delete, State::Absent)),
            "delete?" => requests.push(failed(Operation::Delete, Outcome::Unknown)),
            "delete-rejected" => requests.push(failed(Operation::Delete, Outcome::Rejected)),
            "present" => requests.push(done(Operation::Read, State::Present)),
            "marked" => requests.push(Request { is_stale: true, ..done(Operation::Read, State::Present) }),
            "absent" => requests.push(done(Operation::Read, State::Absent)),
            "different" => requests.push(done(Operation::Read, State::Different)),
            "finally-present" => state.reads.push(done(Operation::Read, State::Present)),
            "finally-absent" => state.reads.push(done(Operation::Read, State::Absent)),
            "listed" => state.listed.extend([item]),
            "delivered" => session.deliveries.push(Delivery { message: item, at: start }),
            "identified" => record.history.sessions.push(std::mem::take(&mut session)),
            _ => panic!("unknown step {what}"),
        }
    }
    record.history.sessions.push(session);
    record.history.final_state = Some(state);
    record
}

fn play(record: &mut Record, event: &str) {
    let played = PlayedEvent {
        event: toml::from_str(event).unwrap(),
        hosts: Vec::new(),
        peers: Vec::new(),
        span: FAILOVER,
        is_repetition: false,
        outcome: record::Outcome::Done,
    };
    record.rounds.push(PlayedRound { span: FAILOVER, events: vec![played], ..PlayedRound::default() });
}

fn violated(record: &Record) -> Vec<Check> {
    check(record).violations.iter().map(|violation| violation.check).collect()
}

#[test]
fn items_must_follow_their_acknowledged_writes() {
    for (steps, expected) in [
        ("create 1, present 9, delete 10, absent 20", None),
        ("create 1, finally-absent 300", Some(Check::Lost)),
        ("create 1, absent 9, delete 10, finally-absent 300", Some(Check::Lost)),
        ("create 1, delete? 2, present 9, absent 20", None),
        ("create 1, delete-rejected 2, absent 20", Some(Check::Lost)),
        ("create 1, absent 2, present 20", None),
        ("create 1, absent 3, present 20", Some(Check::StaleRead)),
        ("create 1, delete 2, present 9, absent 20", Some(Check::StaleRead)),
        ("create 1, delete 2, marked 9, absent 20", None),
        ("create 1, delete 2, absent 9, present 20", Some(Check::Resurrected)),
        ("create 150, present 160, absent 210", None),
        ("create 150, present 210, absent 220", Some(Check::Lost)),
        ("create 150, different 210", Some(Check::Lost)),
        ("create 1, delete 150, absent 160, present 210", None),
        ("create 1, create 2, listed 300", None),
        ("create 1, create 2 1 7", Some(Check::Doubled)),
        ("create? 1, create 2, listed 300, listed 300 1 7", Some(Check::Doubled)),
        ("create 150, create 210 1 7, listed 300 1 7", None),
        ("create 1, finally-present 300", Some(Check::Lost)),
        ("create 1, delete 2, finally-absent 300, listed 300", Some(Check::Resurrected)),
        ("create-rejected 1, listed 300", Some(Check::Resurrected)),
    ] {
        assert_eq!(
            violated(&record(System::Graph, Subject::Item, steps)),
            Vec::from_iter(expected),
            "{steps}"
        );
    }
}

#[test]
fn revoked_credential_may_work_only_within_its_bound() {
    for (system, steps, expected) in [
        (System::Chat, "delete 1, present 11", None),
        (System::Chat, "delete 1, marked 12, absent 20", Some(Check::Revoked)),
        (System::Links, "delete 1, present 2", Some(Check::Revoked)),
        (System::Links, "delete 150, present 210", None),
        (System::Registry, "delete 1, present 150", Some(Check::Revoked)),
        (System::Registry, "delete 150, present 190", None),
        (System::Registry, "delete 150, present 210", Some(Check::Revoked)),
    ] {
        let mut record = record(system, Subject::Credential, steps);
        play(&mut record, "fault = 'partition'");
        assert_eq!(violated(&record), Vec::from_iter(expected), "{system:?}: {steps}");
    }
}

#[test]
fn sessions_must_get_the_stored_messages_in_order() {
    for (steps, expected) in [
        ("create 1 1, create 2 2, delivered 3 2, delivered 4 3", None),
        ("create 1 2, create 2 1", Some(Check::ChatOrder)),
        ("create? 0 1, create 1 2, create 2 1", None),
        ("delivered 1 2, delivered 2 1", Some(Check::ChatOrder)),
        ("delivered 1 2, delivered 2 2", Some(Check::ChatOrder)),
        ("delivered 1 1, delivered 2 3", Some(Check::ChatOrder)),
        ("delivered 1 1, identified 2, delivered 3 3", None),
        ("delivered 1 4", Some(Check::Lost)),
        ("delivered 150 4", None),
    ] {
        let stored = [1, 2, 3].map(|item| format!("create? 9 {item}, listed 300 {item}")).join(", ");
        let record = record(System::Chat, Subject::Item, &format!("{steps}, {stored}"));
        assert_eq!(violated(&record), Vec::from_iter(expected), "{steps}");
    }
}

#[test]
fn only_a_restore_lets_two_clients_create_one_key() {
    for (event, expected) in
        [("action = 'failover'", vec![Check::Linearizable]), ("action = 'restore'", vec![])]
    {
        let mut record = Record { loss_allowed: vec![FAILOVER], ..Record::default() };
        play(&mut record, event);
        record.history.registry.extend([150, 210].map(|value| RegistryCall {
            key: "key".to_owned(),
            client: 0,
            span: Span { start: at(value), end: at(value) },
            operation: key::Operation::Cas { value, index: 0 },
            outcome: Completed(KeyResponse::Done),
        }));
        assert_eq!(violated(&record), expected);
    }
}

#[test]
fn restored_state_must_equal_the_final_state() {
    let before = "create 1, finally-present 300, listed 300";
    for (after, differences) in [
        (before, 0),
        ("finally-absent 400, listed 400", 1),
        ("finally-present 400, listed 400, listed 400 2", 1),
    ] {
        let mut run = record(System::Files, Subject::Item, before);
        run.history.restored_state = record(System::Files, Subject::Item, after).history.final_state;
        assert_eq!(violated(&run), vec![Check::Restore; differences], "{after}");
    }
}

#[test]
fn nothing_passes_without_enough_operations_or_the_final_state() {
    let mut busy = record(System::Links, Subject::Item, "create 1");
    let findings = check(&busy);
    assert!(Check::ALL.iter().all(|check| matches!(findings.value(*check), Value::NotMeasured(_))));

    for system in System::ALL.repeat(OPERATIONS_MIN) {
        busy.history.requests.extend(record(system, Subject::Item, "create 1").history.requests);
    }
    assert_eq!(check(&busy).value(Check::Lost), Value::Measured(0.0));
    busy.history.final_state = Some(ReadBack { error: Some("timeout".to_owned()), ..ReadBack::default() });
    assert!(matches!(check(&busy).value(Check::Lost), Value::NotMeasured(_)));
}
