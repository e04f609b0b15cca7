//! Trace replay: reports and trace parsing.

mod admission;
mod retries;
mod traces;

use std::time::Duration;

use seawall_policy::breaker::Policy;
use seawall_policy::priority::Priority;
use seawall_policy::replay::{Change, Record, Replay, Report};
use seawall_policy::{Mono, Outcome, Wall};

use crate::{assert_contains, ms};

/// A call with its start time and latency in milliseconds.
fn call(at: u64, outcome: Outcome, latency: u64) -> Record {
    Record {
        at: Mono::default() + ms(at),
        outcome,
        took: ms(latency),
        tries: 1,
        idempotent: true,
        priority: Priority::P0,
        key: None,
    }
}

fn with_key(key: &str, record: Record) -> Record {
    Record { key: Some(key.into()), ..record }
}

fn run(mut replay: Replay, calls: impl IntoIterator<Item = Record>) -> Report {
    calls.into_iter().for_each(|record| replay.step(&record).expect("within the in-flight limit"));
    replay.finish()
}

/// Formats each change as `14100 closed→open`, in milliseconds.
fn summarize(changes: &[Change]) -> Vec<String> {
    let format_change =
        |c: &Change| format!("{} {}→{}", c.at.since(Mono::default()).as_millis(), c.from, c.to);
    changes.iter().map(format_change).collect()
}

#[test]
fn text_and_json_reports_agree() {
    let calls = (0..40).map(|s| call(s * 1_000, if s < 10 { Outcome::Failed } else { Outcome::Success }, 20));
    let report = run(Replay::breaker(Policy::failure_count()), calls);
    let text = report.text(None, 10);
    let parts = [
        "Trace: 40 calls in 39.0 s.",
        "+0:04.020  closed → open       a call ended as failed and met { failures = 5 } in 10s; rejects calls for 30s",
        "+0:35.000  open → half-open    the open time elapsed; sending a probe",
        "+0:35.020  half-open → closed  the probe succeeded",
        "It spared the callee 30 calls, 5 of which would have failed; 25 would have succeeded and are lost.",
        "It opened once and was not closed for 31.0 s; 1 probe was sent, of which 1 succeeded.",
        "A replay is open-loop",
    ];
    assert_contains(&text, &parts);
    assert!(report.text(None, 1).contains("  and 2 more changes\n"));
    let json = serde_json::to_value(&report).unwrap();
    assert_eq!((&json["kind"], &json["trips"]), (&"breaker".into(), &1.into()));
    assert_eq!((&json["refused"]["calls"], &json["refused"]["failed"]), (&30.into(), &5.into()));
    assert_eq!(json["trace"]["lasted_ms"], 39_020.0);
    assert_eq!(json["changes"]["first"][0]["at_ms"], 4_020.0);
}

#[test]
fn changes_show_dates_when_the_trace_has_them() {
    let calls = (0..5).map(|s| call(s * 1_000, Outcome::Failed, 0));
    let report = run(Replay::breaker(Policy::failure_count()), calls);
    let text = report.text(Some(Wall(1_795_201_387_250)), 10);
    assert!(text.contains("from 2026-11-20T19:03:07.250Z."), "{text}");
    assert!(text.contains("+0:04.000  2026-11-20T19:03:11.250Z  closed → open"), "{text}");
}
