//! The first seeds, and a planted bug of each class that real systems have had. `all_seeds.rs` runs the other seeds.

mod seeds;

use seawall_sim::{Fault, Options, run};

/// Seeds tried for a planted mistake; most show in the first few.
const SEEDS_MAX: u64 = 60;

#[test]
fn simulated_clusters_stay_correct_under_faults() {
    (0..seeds::IN_EVERY_RUN).for_each(seeds::check);
}

#[test]
fn a_seed_brings_back_every_message() {
    for seed in [1, 4, 7] {
        assert_eq!(run(Options::new(seed)).trace, run(Options::new(seed)).trace);
    }
}

fn is_found(fault: Fault) {
    let mut reports = (0..SEEDS_MAX).map(|seed| run(Options { fault: Some(fault), ..Options::new(seed) }));
    assert!(reports.any(|report| report.wrong.is_some()), "the mistake must be found");
}

#[test]
fn a_promise_before_the_sync_is_found() {
    is_found(Fault::PromiseBeforeSync);
}

#[test]
fn a_watcher_that_is_told_less_than_it_knew_is_found() {
    is_found(Fault::WatchBehind);
}

#[test]
fn a_watcher_that_sleeps_through_a_change_is_found() {
    is_found(Fault::ForgottenWatcher);
}

#[test]
fn a_log_cut_before_its_snapshot_is_there_is_found() {
    is_found(Fault::CutBeforeSnapshot);
}

#[test]
fn a_stopped_leader_that_answers_as_if_it_still_led_is_found() {
    is_found(Fault::ReadWithoutRound);
}

#[test]
fn an_old_snapshot_over_newer_state_is_found() {
    is_found(Fault::OldSnapshotWins);
}

#[test]
fn a_node_with_an_opinion_of_its_own_is_found() {
    is_found(Fault::OwnOpinion);
}
