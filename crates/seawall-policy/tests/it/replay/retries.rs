//! Replays of retry policies and budgets.

use seawall_policy::Outcome::{Failed, Overloaded, Success, Timeout, Unreachable};
use seawall_policy::replay::retry;
use seawall_policy::retry::{BudgetPolicy, Policy};

use super::*;
use crate::assert_contains;

fn retries(policy: Policy, calls: impl IntoIterator<Item = Record>) -> retry::Report {
    match run(Replay::retry(policy, BudgetPolicy::default(), 1), calls) {
        Report::Retry(report) => report,
        other => panic!("unexpected report: {other:?}"),
    }
}

/// One call every 50 ms for 3 s; from 1.0 s to 1.3 s they fail immediately as unreachable.
fn short_outage() -> impl Iterator<Item = Record> {
    (0..60).map(|n| match n {
        20..26 => call(n * 50, Unreachable, 0),
        _ => call(n * 50, Success, 10),
    })
}

#[test]
fn retries_recover_from_a_300ms_outage() {
    let report = retries(Policy::discovery_no_jitter(), short_outage());
    // Calls from 1.00 to 1.15 s fail again 100 ms later and succeed 500 ms after that; those at 1.20 and 1.25
    // s succeed on the first retry.
    assert_eq!((report.mended, report.load.retries, report.served.failed), (6, 4 * 2 + 2, 0));
    assert_eq!((report.trace.calls.failed, report.load.calls), (6, 60));
    assert_eq!(report.mended_latest, ms(100 + 500 + 10));
    assert_eq!(report.mended_later, 4 * ms(610) + 2 * ms(110));
    assert!(report.given_up.is_empty(), "{:?}", report.given_up);
    let text = Report::Retry(report).text(None, 10);
    let parts = [
        "It recovered 6 failures, adding 443.3 ms of latency on average and 610.0 ms at most.",
        "Retries added 10 calls to the callee, 1.17 times its load; in the worst 10 s 60 calls and 10 \
             retries, 1.17 times.",
    ];
    assert_contains(&text, &parts);
}

#[test]
fn budget_limits_retries_to_a_failed_callee() {
    // 100 calls/s for 30 s, all unreachable.
    let dead = || (0..3_000).map(|n| call(n * 10, Unreachable, 0));
    let report = retries(Policy::discovery_no_jitter(), dead());
    // Per window: 20 % of the calls, 10 per second, and the three that are always allowed.
    let max_retries = 3 * (1_000 / 5 + 100 + 3);
    assert!((900..=max_retries).contains(&report.load.retries), "{:?}", report.load);
    assert!(report.busiest.amplification() <= 1.31, "{:?}", report.busiest);
    assert!(report.given_up["budget"] > 2_000, "{:?}", report.given_up);
    assert_eq!((report.mended, report.served.failed), (0, 3_000));
    // With an unlimited budget the load nearly triples.
    let unlimited = BudgetPolicy { ratio: 1.0, per_second: 1_000_000, ..BudgetPolicy::default() };
    let replay = Replay::retry(Policy::discovery_no_jitter(), unlimited, 1);
    let Report::Retry(report) = run(replay, dead()) else { panic!("unexpected report") };
    assert!(report.load.amplification() > 2.9, "{:?}", report.load);
}

#[test]
fn report_gives_the_reason_for_not_retrying() {
    let end = || (0..10).map(|n| call(10_000 + n, Success, 10));
    for (record, reason) in [
        (Record { idempotent: false, ..call(0, Unreachable, 0) }, "not-idempotent"),
        (call(0, Failed, 0), "class"),
        (call(0, Timeout, 20_000), "deadline"),
    ] {
        let report = retries(Policy::discovery_no_jitter(), std::iter::once(record).chain(end()));
        assert_eq!(report.given_up.keys().copied().collect::<Vec<_>>(), [reason]);
        assert_eq!((report.load.retries, report.served.failed), (0, 1));
    }
    let busy = [call(0, Overloaded, 0)].into_iter().chain(end());
    assert_eq!(retries(Policy::server_error(), busy).given_up["only-elsewhere"], 1);
    let last = retries(Policy::discovery_no_jitter(), [call(0, Unreachable, 5)]);
    assert_eq!((last.given_up["trace-ended"], last.served.longest, last.load.retries), (1, ms(5), 0));
}

#[test]
fn replay_is_deterministic_per_seed() {
    let report = |seed| {
        let replay = Replay::retry(Policy::discovery(), BudgetPolicy::default(), seed);
        run(replay, short_outage())
    };
    assert_eq!(report(7), report(7));
    assert_ne!(report(7), report(8));
}
