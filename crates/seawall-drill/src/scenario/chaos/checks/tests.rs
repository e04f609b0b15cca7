use std::ops::Range;

use seawall_policy::Mono;

use super::*;
use crate::scenario::Value;
use crate::scenario::chaos::observe::Status;
use crate::scenario::chaos::record::{Outcome, PlayedEvent, PlayedRound, Run, Span};
use crate::scenario::chaos::schedule::{Schedule, Selector};
use crate::scenario::chaos::workload::SESSION_REPLACED;

const KILL: &str = "{ fault = { kill = 'seawall' }, on = { host = 1 }, for = '90s' }";

fn at(seconds: u64) -> Mono {
    Mono::default() + Duration::from_secs(seconds)
}

fn span(start: u64, end: u64) -> Span {
    Span { start: at(start), end: at(end) }
}

fn leader(group: Group, host: &str, from: u64, until: u64) -> Leadership {
    Leadership { group, host: host.to_owned(), term: 1, first: span(from, from), last: span(until, until) }
}

/// A run of 200 s in which nothing failed. Its round lasts until 190 s, with the last repair at 90 s. The first host leads.
pub(in crate::scenario::chaos) fn run(topology: &str, events: &str) -> Run {
    let schedule: Schedule =
        format!("topology = '{topology}'\n[[round]]\nevents = [{events}]").parse().unwrap();
    let members = initial_members(schedule.topology);
    let resolve = |selector| match selector {
        Selector::Host(number) => members[number - 1].to_owned(),
        service => service.to_string(),
    };
    let events = schedule.rounds[0].events.iter().map(|event| PlayedEvent {
        event: event.clone(),
        hosts: Vec::from_iter(event.on.map(resolve)),
        peers: Vec::from_iter(event.peer.map(resolve)),
        span: Span { start: at(0) + event.at, end: at(0) + event.at + event.duration },
        is_repetition: false,
        outcome: Outcome::Done,
    });

    let mut record = Record { topology: schedule.topology, load: span(0, 200), ..Record::default() };
    record.rounds.push(PlayedRound {
        span: span(0, 190),
        events: events.collect(),
        repaired: at(90),
        ..PlayedRound::default()
    });
    record
        .samples
        .leaderships
        .extend(Group::all(record.topology).into_iter().map(|group| leader(group, members[0], 0, 200)));
    for second in 0..200 {
        record.history.requests.extend(System::ALL.map(|system| read(system, members[0], second)));
        record.samples.statuses.push(Status {
            span: span(second, second),
            is_success: true,
            ..Status::default()
        });
    }
    Run { schedule, record, findings: Findings::default(), logs: None }
}

fn read(system: System, via: &str, second: u64) -> Request {
    Request { system, via: Some(via.to_owned()), start: at(second), end: at(second), ..Request::default() }
}

/// The checks that do not pass once `change` is made to a run in which the first host is killed.
fn missed(change: impl FnOnce(&mut Record)) -> Vec<Check> {
    let mut record = run("three-hosts", KILL).record;
    change(&mut record);
    let findings = all(&record);
    let checks = Check::ALL
        .into_iter()
        .filter(|check| findings.checked.contains(check) || findings.unmeasured.contains_key(check));
    checks.filter(|check| findings.value(*check) != Value::Measured(0.0)).collect()
}

fn fail(record: &mut Record, seconds: Range<u64>) {
    let times = at(seconds.start)..at(seconds.end);
    for request in record.history.requests.iter_mut().filter(|request| times.contains(&request.start)) {
        request.error = Some("503".to_owned());
    }
}

#[test]
fn failures_are_judged_by_their_time_and_length() {
    assert_eq!(missed(|record| fail(record, 135..150)), []);
    assert_eq!(missed(|record| fail(record, 134..150)), [Check::StatusTruth]);
    assert_eq!(missed(|record| fail(record, 140..151)), [Check::Recovery]);
    assert_eq!(missed(|record| fail(record, 195..196)), [Check::Untouched]);
    assert_eq!(
        missed(|record| record.history.requests[9].error = Some("status 401".to_owned())),
        [Check::Untouched]
    );
    assert_eq!(missed(|record| (0..10).for_each(|n| fail(record, 3 * n..3 * n + 1))), [Check::StatusTruth]);
    assert_eq!(
        missed(|record| record.history.requests[160 * System::ALL.len()].is_stale = true),
        [Check::Recovery]
    );
}

#[test]
fn status_must_fail_in_an_outage_and_show_full_redundancy_at_the_end() {
    let reported = |record: &mut Record| {
        fail(record, 0..90);
        record.samples.statuses[15..90].iter_mut().for_each(|status| status.is_success = false);
    };
    assert_eq!(missed(reported), []);
    let served_until_the_next_fault = |record: &mut Record| {
        reported(record);
        fail(record, 93..95);
        record.samples.statuses[93..95].iter_mut().for_each(|status| status.is_success = false);
        let events = &mut record.rounds[0].events;
        events.push(PlayedEvent { span: span(93, 94), ..events[0].clone() });
    };
    assert_eq!(missed(served_until_the_next_fault), []);

    for (later, switchover, is_served_between, expected) in [
        (93..94, 50, true, vec![]),
        (93..95, 50, true, vec![Check::StatusTruth]),
        (93..95, 92, true, vec![]),
        (93..95, 92, false, vec![]),
        (93..95, 89, false, vec![Check::StatusTruth]),
    ] {
        let fails_again = |record: &mut Record| {
            record
                .history
                .requests
                .retain(|request| is_served_between || !(at(90)..at(93)).contains(&request.start));
            let leaderships = &mut record.samples.leaderships;
            leaderships.retain(|leadership| leadership.group != Group::Database);
            leaderships.push(leader(Group::Database, "node1", 0, switchover));
            leaderships.push(Leadership { term: 2, ..leader(Group::Database, "node2", switchover + 3, 200) });
            reported(record);
            fail(record, later);
            record.samples.statuses[93..95].iter_mut().for_each(|status| status.is_success = false);
        };
        assert_eq!(missed(fails_again), expected);
    }

    let finding = "no redundancy: a standby is down".to_owned();
    assert_eq!(missed(|record| record.samples.statuses[190].findings.push(finding)), [Check::StatusGreen]);
}

#[test]
fn one_commit_on_a_second_leader_is_found_but_a_late_response_is_not() {
    for (group, check) in
        [(Group::Database, Check::SinglePrimary), (Group::Registry(None), Check::SingleRegistry)]
    {
        assert_eq!(missed(|record| record.samples.leaderships.push(leader(group, "node2", 50, 50))), [check]);
    }
    let frozen = Leadership { last: span(10, 60), ..leader(Group::Database, "node1", 0, 10) };
    assert_eq!(rivals(&[&frozen, &leader(Group::Database, "node2", 40, 90)], Check::SinglePrimary), []);
}

#[test]
fn nothing_passes_without_samples() {
    assert_eq!(
        missed(|record| record.samples.leaderships.clear()),
        [Check::SinglePrimary, Check::SingleRegistry]
    );
    assert_eq!(
        missed(|record| record.samples.statuses.truncate(50)),
        [Check::StatusTruth, Check::StatusGreen]
    );
    assert_eq!(missed(|record| record.history.requests.truncate(50)), [Check::Untouched, Check::Recovery]);
}

#[test]
fn a_fault_explains_only_what_it_touches_and_only_for_the_promised_time() {
    let fault = |name: &str, on: &str| format!("{{ fault = {name}, on = {on}, for = '90s' }}");
    let primary = fault("'silence'", "{ host = 1 }");
    let standby = fault("{ kill = 'database' }", "{ host = 2 }");
    let after_step = |seconds: i64, at: u64| {
        format!(
            "{{ fault = {{ clock-step = {seconds} }}, on = {{ host = 2 }}, for = '10s' }}, \
             {{ at = '{at}s', fault = 'silence', on = {{ host = 1 }}, for = '80s' }}"
        )
    };
    let brief_and = |other: &str| {
        format!("{{ fault = 'silence', on = {{ host = 1 }}, for = '10s' }}, {}", fault("'silence'", other))
    };
    for (topology, events, system, via, explained_seconds) in [
        ("three-hosts", KILL.to_owned(), System::Chat, "node1", 80),
        ("three-hosts", KILL.to_owned(), System::Chat, "node3", 10),
        ("three-hosts", primary.clone(), System::Chat, "node3", 30),
        ("three-hosts", primary.clone(), System::Registry, "node3", 10),
        ("three-hosts", format!("{KILL}, {standby}"), System::Chat, "node3", 10),
        ("three-hosts", fault("{ packet-loss = 20 }", "{ host = 2 }"), System::Chat, "node3", 10),
        ("three-hosts", fault("'disk-full'", "{ host = 2 }"), System::Chat, "node2", 0),
        ("three-hosts", format!("{primary}, {standby}"), System::Chat, "node3", 80),
        ("three-hosts", after_step(600, 5), System::Chat, "node3", 76),
        ("three-hosts", after_step(600, 15), System::Chat, "node3", 31),
        ("three-hosts", after_step(9, 5), System::Chat, "node3", 31),
        ("three-hosts", after_step(-20, 15), System::Chat, "node3", 66),
        ("three-hosts", fault("'silence'", "'redis'"), System::Links, "node1", 0),
        ("three-hosts", fault("'silence'", "'s3'"), System::Chat, "node1", 0),
        ("three-hosts", fault("'silence'", "'s3'"), System::Files, "node1", 80),
        ("three-hosts", "{ action = 'restart', on = { host = 1 } }".to_owned(), System::Chat, "node3", 0),
        ("one-machine", fault("'disk-full'", "{ host = 1 }"), System::Registry, "node1", 0),
        ("one-machine", fault("{ clock-step = 600 }", "{ host = 1 }"), System::Chat, "node1", 0),
        ("two-regions", fault("'silence'", "'witness'"), System::Chat, "east1", 0),
        ("two-regions", brief_and("'s3'"), System::Chat, "west1", 70),
        ("two-regions", brief_and("'s3'"), System::Files, "west1", 80),
        ("two-regions", brief_and("'witness'"), System::Chat, "west1", 80),
        ("two-sites", primary.clone(), System::Chat, "west1", 80),
        ("two-sites", primary.clone(), System::Registry, "west1", 0),
    ] {
        let record = run(topology, &events).record;
        let explained = (1..=80).filter(|second| explain(&record, &read(system, via, *second)).is_some());
        assert_eq!(explained.count(), explained_seconds, "{topology}, {events}: {system:?} through {via}");
    }
}

#[test]
fn only_the_rollback_of_a_chat_split_may_cost_a_session_its_messages() {
    let mut record = run("three-hosts", "{ action = 'split' }").record;
    let explained = |record: &Record, error: &str| {
        Vec::from_iter((1..=80).filter(|second| {
            let error = Some(format!("{error} []"));
            let delivery =
                Request { operation: Operation::Deliver, error, ..read(System::Chat, "node3", *second) };
            explain(record, &delivery).is_some()
        }))
    };
    assert_eq!(explained(&record, SESSION_REPLACED), [0; 0]);

    record.chat_rollbacks.push(span(20, 30));
    assert_eq!(explained(&record, SESSION_REPLACED), Vec::from_iter(20..=45));
    assert_eq!(explained(&record, "not delivered"), [0; 0]);
    assert_eq!(explained(&record, "no session"), [0; 0]);
}

#[test]
fn switchover_may_take_longer_only_if_it_meets_a_damaged_archive() {
    let explained = |fault: &str| {
        let mut record = run("three-hosts", &format!("{{ action = 'switchover' }}, {{ {fault} }}")).record;
        record.samples.leaderships =
            vec![leader(Group::Database, "node1", 0, 20), leader(Group::Database, "node2", 23, 200)];
        let is_explained = |second: &u64| explain(&record, &read(System::Links, "node3", *second)).is_some();
        Vec::from_iter((1..=80).filter(is_explained))
    };
    assert_eq!(explained("fault = 'silence', on = 's3', at = '21s', for = '9s'"), Vec::from_iter(20..=35));
    for other in ["on = 's3', at = '1s'", "on = 's3', at = '31s'", "on = 'redis', at = '21s'"] {
        assert_eq!(explained(&format!("fault = 'silence', {other}, for = '9s'")), Vec::from_iter(20..=30));
    }
}
