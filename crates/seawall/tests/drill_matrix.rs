//! Runs every drill and negative control once. Drills are timing-sensitive, so `cargo xtask verify drills`
//! runs this test alone and sets `SEAWALL_BINARY` to the release build and `SEAWALL_LAST_RELEASE` to the last release.

#![expect(clippy::unwrap_used, reason = "a failed unwrap reports where the test stopped")]

use std::sync::Arc;

use seawall_drill::scenario::matrix::{self, Matrix};
use seawall_drill::scenario::{Options, Report, Value, Verdict};
use seawall_net::clock::SystemClock;
use seawall_policy::Clock;

/// Drill, control, and the measure that the control must fail. The matrix itself accepts any of several measures.
const MUST_FAIL: &[(&str, &str, &str)] = &[
    ("links-kill-moments", "--failpoint ack-before-commit", "acknowledged and lost"),
    ("links-overload", "--without shed", "redirects not answered, spike"),
    ("links-takedown", "--failpoint drop-invalidation", "slowest takedown, until every process refuses"),
    ("links-takedown", "--failpoint drop-invalidation", "slowest takedown, until Redis drops the link"),
    ("chat-process-kill", "--without journal", "events lost"),
    ("graph-process-kill", "--without repair", "edges without inverse"),
    ("graph-process-kill", "--failpoint ack-before-commit", "acknowledged and lost"),
    ("feed-process-kill", "--failpoint drop-fanout", "freshness"),
    ("feed-process-kill", "--failpoint drop-fanout", "acknowledged and missing"),
    ("feed-levels", "--without grace", "level 2 on a cold start"),
];

fn report<'a>(matrix: &'a Matrix, drill: &str, control: Option<&str>) -> &'a Report {
    let row = matrix.rows.iter().find(|row| row.scenario == drill && row.control.as_deref() == control);
    row.and_then(|row| row.report.as_ref()).unwrap_or_else(|| panic!("no report for {drill} {control:?}"))
}

fn lists_shed(report: &Report) -> &Value {
    &report.measures.iter().find(|measure| measure.name == "lists shed, spike").unwrap().worst
}

#[test]
fn drills_pass_and_negative_controls_fail() {
    let binary = std::env::var_os("SEAWALL_BINARY").expect("run this with `cargo xtask verify drills`");
    let options = Options {
        binary: binary.into(),
        seed: 1,
        quick: true,
        without: Vec::new(),
        failpoint: None,
        kills: None,
        duration: None,
        upgrade_from: std::env::var_os("SEAWALL_LAST_RELEASE").map(Into::into),
        keep: None,
    };
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
    let matrix = matrix::run(&options, &clock);
    println!("{}", matrix.table());
    assert_eq!(matrix.verdict(), Verdict::Pass);

    for (drill, control, measure) in MUST_FAIL {
        let report = report(&matrix, drill, Some(control));
        assert_eq!(report.verdict_of(measure), Verdict::Fail, "{}", report.table());
        assert_eq!(report.verdict.exit_code(), 3, "{}", report.table());
    }

    // The overload drill passes because of shedding, and its control fails for the lack of it.
    let shedding = report(&matrix, "links-overload", None);
    assert_eq!(shedding.verdict_of("redirects not answered, spike"), Verdict::Pass, "{}", shedding.table());
    assert!(matches!(lists_shed(shedding), Value::Measured(share) if *share > 0.0), "{}", shedding.table());
    let control = report(&matrix, "links-overload", Some("--without shed"));
    assert_eq!(lists_shed(control), &Value::Measured(0.0), "{}", control.table());
}
