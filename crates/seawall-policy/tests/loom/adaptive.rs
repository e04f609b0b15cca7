//! Loom models of the adaptive limit: each sample lands in one window, and each window is evaluated once.

use std::time::Duration;

use loom::sync::Arc;
use loom::thread;
use seawall_policy::adaptive::{Adaptive, Policy};
use seawall_policy::{Mono, Outcome};

const fn at(seconds: u64) -> Mono {
    Mono(seconds * 1_000_000_000)
}

/// One-second windows that need `samples` samples, with no smoothing.
fn adaptive(samples: u32) -> Arc<Adaptive> {
    Arc::new(Adaptive::new(&Policy {
        min: 1,
        max: 64,
        initial: 16,
        smoothing: 1.0,
        window: Duration::from_secs(1),
        probe_every: Duration::from_secs(10),
        samples,
        ..Policy::default()
    }))
}

/// Reports from two threads concurrently and returns both results.
fn report_twice(adaptive: &Arc<Adaptive>, outcome: Outcome, now: Mono) -> [Option<usize>; 2] {
    let other = {
        let adaptive = Arc::clone(adaptive);
        thread::spawn(move || adaptive.report(at(0), outcome, now))
    };
    let local = adaptive.report(at(0), outcome, now);
    [local, other.join().expect("the thread should not panic")]
}

#[test]
fn window_is_evaluated_once_under_concurrent_reports() {
    loom::model(|| {
        let adaptive = adaptive(1);
        let results = report_twice(&adaptive, Outcome::Overloaded, at(1));
        let changes: Vec<usize> = results.into_iter().flatten().collect();
        // The first report halves 16 to 8, and the next window is a probe, which gives 4.
        assert_eq!(changes, [4]);
        assert_eq!(adaptive.limit().max(), 4);
    });
}

#[test]
fn samples_are_neither_lost_nor_duplicated() {
    loom::model(|| {
        let adaptive = adaptive(3);
        assert!(
            report_twice(&adaptive, Outcome::Success, at(1)).iter().all(Option::is_none),
            "two are too few"
        );
        assert_eq!(adaptive.limit().max(), 16);
        assert_eq!(adaptive.report(at(0), Outcome::Success, at(1)), Some(8), "the second window is a probe");
        // The new window needs three samples of its own. Calls take a second, so it lasts four seconds.
        assert!(report_twice(&adaptive, Outcome::Success, at(5)).iter().all(Option::is_none));
        // One of exactly three samples is an overload, so 16 shrinks by a third.
        assert_eq!(adaptive.report(at(0), Outcome::Overloaded, at(5)), Some(10));
        assert_eq!(adaptive.limit().max(), 10);
    });
}

#[test]
fn racing_sample_lands_in_current_or_next_window() {
    loom::model(|| {
        let adaptive = adaptive(2);
        assert_eq!(adaptive.report(at(0), Outcome::Overloaded, at(1)), None);
        // Either report can end the window.
        report_twice(&adaptive, Outcome::Success, at(1));
        let next = adaptive.report(at(0), Outcome::Success, at(10));
        match adaptive.limit().max() {
            // The window ended with one of them: half its samples were overloads, and the probe halved the
            // limit again. The other report and this one completed the probe window.
            8 => assert_eq!(next, Some(8)),
            // The window ended with both, so the next window has only this report.
            limit => assert_eq!((limit, next), (5, None)),
        }
    });
}

#[test]
fn reader_sees_old_or_new_limit() {
    loom::model(|| {
        let adaptive = adaptive(1);
        let other = {
            let adaptive = Arc::clone(&adaptive);
            thread::spawn(move || {
                let _permit = adaptive.try_acquire_owned().unwrap();
                adaptive.report(at(0), Outcome::Overloaded, at(1))
            })
        };
        let observed = adaptive.limit().max();
        assert!([16, 4].contains(&observed));
        let permit = adaptive.try_acquire().unwrap();
        assert_eq!(other.join().unwrap(), Some(4));
        assert_eq!((adaptive.limit().max(), adaptive.limit().in_flight()), (4, 1));
        drop(permit);
        assert_eq!(adaptive.limit().in_flight(), 0);
    });
}
