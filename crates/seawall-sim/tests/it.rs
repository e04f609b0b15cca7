//! Runs the first seeds, and checks that each injected bug is detected. `all_seeds.rs` runs the other seeds.

mod seeds;

use seawall_sim::{Fault, Options, run};

/// Seeds tried per injected bug; most show in the first few.
const SEEDS_MAX: u64 = 60;

#[test]
fn simulated_clusters_stay_correct_under_faults() {
    (0..seeds::IN_EVERY_RUN).for_each(seeds::check);
}

#[test]
fn same_seed_produces_the_same_trace() {
    for seed in [1, 4, 7] {
        assert_eq!(run(Options::new(seed)).trace, run(Options::new(seed)).trace);
    }
}

fn assert_detected(fault: Fault) {
    let mut reports = (0..SEEDS_MAX).map(|seed| run(Options { fault: Some(fault), ..Options::new(seed) }));
    assert!(reports.any(|report| report.violation.is_some()), "the injected bug was not detected");
}

#[test]
fn detects_acknowledgement_before_sync() {
    assert_detected(Fault::AckBeforeSync);
}

#[test]
fn detects_watcher_index_going_backwards() {
    assert_detected(Fault::StaleWatch);
}

#[test]
fn detects_missed_watcher_wakeup() {
    assert_detected(Fault::MissedWakeup);
}

#[test]
fn detects_compaction_before_snapshot() {
    assert_detected(Fault::CompactBeforeSnapshot);
}

#[test]
fn detects_stale_read_from_paused_leader() {
    assert_detected(Fault::ReadWithoutQuorum);
}

#[test]
fn detects_stale_snapshot_overwriting_newer_state() {
    assert_detected(Fault::InstallStaleSnapshot);
}

#[test]
fn detects_nondeterministic_state_machine() {
    assert_detected(Fault::Nondeterminism);
}
