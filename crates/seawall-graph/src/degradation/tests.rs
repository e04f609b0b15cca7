use seawall_net::telemetry::Scope;
use seawall_testkit::clock::ManualClock;

use super::*;

struct Fixture {
    degradation: Degradation,
    manual_clock: Arc<ManualClock>,
}

impl Fixture {
    fn new() -> Fixture {
        let manual_clock = ManualClock::new();
        let clock: Arc<dyn Clock> = manual_clock.clone();
        let store_breaker = breaker::Policy::failure_count_slow_close();
        let degradation = seawall_policy::degradation::Policy::shard_errors();
        let config = Config { store_breaker, degradation, ..Config::default() };
        let degradation = Degradation::new(&config, 3, &clock, &Metrics::new(&Scope::new("graph")));
        degradation.set_ownership_problem(None);
        Fixture { degradation, manual_clock }
    }

    fn now(&self) -> Mono {
        self.manual_clock.now()
    }

    fn calls(&self, shard: u32, kind: CallKind, outcome: Outcome, times: usize) {
        for _ in 0..times {
            if let Ok(permit) = self.degradation.admit(shard, kind, self.now()) {
                permit.report(outcome);
            }
        }
    }

    /// Advances one second, with `reads` successful reads on shard 1, and steps the policies.
    fn tick(&self, reads: usize) {
        self.manual_clock.advance(Duration::from_secs(1));
        self.calls(1, CallKind::Read, Outcome::Success, reads);
        self.degradation.step(self.now());
    }

    fn readiness(&self) -> String {
        self.degradation.state().borrow().to_string()
    }
}

#[test]
fn one_percent_errors_degrade_only_that_shard() {
    let fixture = Fixture::new();
    fixture.calls(1, CallKind::Read, Outcome::Success, 300);
    fixture.calls(1, CallKind::Read, Outcome::Failed, 4);
    fixture.tick(0);
    assert!(fixture.degradation.serves_stale(1));
    let error = GraphError::ReadOnly { shard: 1, retry_ms: 10_000 };
    assert_eq!(fixture.degradation.check_writable(1, fixture.now()), Err(error));
    for shard in [0, 2] {
        assert!(!fixture.degradation.serves_stale(shard));
        assert_eq!(fixture.degradation.check_writable(shard, fixture.now()), Ok(()));
    }
    assert_eq!(fixture.readiness(), "degraded: cached reads may be stale (shard 1); no writes (shard 1)");
    assert!(fixture.degradation.state().borrow().is_ready());
    let status = fixture.degradation.status(1);
    assert_eq!((status.level, status.reads), (3, "closed"));
    assert!(status.reason.contains("errors(shard)"), "{}", status.reason);
}

#[test]
fn few_errors_on_a_quiet_shard_are_ignored() {
    let fixture = Fixture::new();
    fixture.calls(1, CallKind::Read, Outcome::Failed, 4);
    fixture.tick(100);
    assert_eq!(fixture.readiness(), "ready");
}

#[test]
fn quiet_shard_recovers_through_probes() {
    let fixture = Fixture::new();
    fixture.calls(1, CallKind::Read, Outcome::Success, 300);
    fixture.calls(1, CallKind::Read, Outcome::Failed, 4);
    fixture.tick(0);
    assert_eq!(fixture.degradation.probes_needed(0), 0, "a healthy shard is not probed");
    for second in 0.. {
        let probes = fixture.degradation.probes_needed(1);
        if probes == 0 {
            break;
        }
        assert!(second < 120, "still degraded after two minutes");
        fixture.tick(usize::try_from(probes).unwrap());
    }
    // The errors leave the window after 10 s, and recovery takes 60 s without errors.
    assert_eq!(fixture.readiness(), "ready");
    assert_eq!(fixture.degradation.check_writable(1, fixture.now()), Ok(()));
}

#[test]
fn write_breaker_opens_without_affecting_reads() {
    let fixture = Fixture::new();
    fixture.calls(1, CallKind::Write, Outcome::Failed, 5);
    let error = GraphError::ReadOnly { shard: 1, retry_ms: 30_000 };
    assert_eq!(fixture.degradation.admit(1, CallKind::Write, fixture.now()).err(), Some(error));
    assert!(fixture.degradation.admit(1, CallKind::Read, fixture.now()).is_ok());
    assert!(fixture.degradation.admit(0, CallKind::Write, fixture.now()).is_ok());
    assert_eq!(fixture.readiness(), "degraded: no writes (shard 1)");
}

#[test]
fn open_read_breaker_also_rejects_writes() {
    let fixture = Fixture::new();
    fixture.calls(2, CallKind::Read, Outcome::Timeout, 5);
    let retry_ms = 30_000;
    assert_eq!(
        fixture.degradation.admit(2, CallKind::Read, fixture.now()).err(),
        Some(GraphError::Unavailable { shard: 2, retry_ms })
    );
    assert_eq!(
        fixture.degradation.check_writable(2, fixture.now()),
        Err(GraphError::ReadOnly { shard: 2, retry_ms })
    );
    // The breaker is half-open now, and the leader sends the probes itself.
    fixture.manual_clock.advance(Mono(32_000_000_000).since(fixture.now()));
    assert_eq!(fixture.degradation.probes_needed(2), 3);
    fixture.calls(2, CallKind::Read, Outcome::Success, 2);
    assert_eq!((fixture.readiness().as_str(), fixture.degradation.probes_needed(2)), ("ready", 0));
}

#[test]
fn overload_and_cancellation_do_not_degrade() {
    let fixture = Fixture::new();
    fixture.calls(1, CallKind::Write, Outcome::Overloaded, 300);
    for _ in 0..300 {
        drop(fixture.degradation.admit(1, CallKind::Write, fixture.now()));
    }
    fixture.tick(300);
    assert_eq!(fixture.readiness(), "ready");
}

#[test]
fn pin_affects_one_shard_until_removed() {
    let fixture = Fixture::new();
    assert!(fixture.degradation.pin(0, Some(2), fixture.now()).is_err(), "there is no level 2");
    fixture.degradation.pin(0, Some(3), fixture.now()).unwrap();
    assert!(fixture.degradation.serves_stale(0) && !fixture.degradation.serves_stale(1));
    assert_eq!(fixture.degradation.status(0).pinned, Some(3));
    fixture.degradation.pin(0, None, fixture.now()).unwrap();
    assert_eq!(fixture.readiness(), "ready");
}

#[test]
fn readiness_reflects_change_stream_and_lease() {
    let fixture = Fixture::new();
    fixture.degradation.set_change_stream_ok(0, false);
    assert_eq!(fixture.readiness(), "degraded: change stream unavailable (shard 0)");
    fixture.degradation.set_change_stream_ok(0, true);
    assert_eq!(fixture.readiness(), "ready");
    fixture.degradation.set_ownership_problem(Some("no store"));
    assert!(!fixture.degradation.state().borrow().is_ready());
}
