//! The seeds that `it.rs` leaves out. `cargo xtask soak registry-sim` runs any number more.

mod seeds;

#[test]
fn remaining_seeds_stay_correct_under_faults() {
    (seeds::IN_EVERY_RUN..100).for_each(seeds::check);
}
