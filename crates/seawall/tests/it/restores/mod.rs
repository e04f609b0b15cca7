//! Restores of a whole installation: random sequences against a model, and the cases that they do not reach.

#![expect(clippy::print_stdout, reason = "a failure shows the steps that led to it")]

mod cases;
pub(crate) mod credentials;
mod fixture;
mod items;
mod walk;

use std::panic::catch_unwind;
use std::sync::Mutex;
use std::thread;

use seawall_testkit::needs;

const SEEDS: u64 = 200;
/// Random steps in a long sequence, besides the seed's share of all kinds.
const EXTRA_STEPS: usize = 5;

#[test]
fn first_short_sequence_equals_the_model() {
    needs!(POSTGRES, FAKETIME);
    walk::run(0, 0);
}

#[test]
fn second_short_sequence_equals_the_model() {
    needs!(POSTGRES, FAKETIME);
    walk::run(1, 0);
}

#[test]
fn third_short_sequence_equals_the_model() {
    needs!(POSTGRES, FAKETIME);
    walk::run(2, 0);
}

/// `SEAWALL_SEED` may name several, separated by commas.
fn chosen_seeds() -> Vec<u64> {
    let Ok(list) = std::env::var("SEAWALL_SEED") else { return (0..SEEDS).collect() };
    list.split(',').map(|seed| seed.parse().unwrap()).collect()
}

#[test]
#[ignore = "cargo xtask verify restores"]
fn long_sequences_equal_the_model() {
    needs!(POSTGRES, FAKETIME);
    let seeds = Mutex::new(chosen_seeds().into_iter());
    let next_seed = || seeds.lock().unwrap().next();

    let failed = Mutex::new(Vec::new());
    let work = || {
        while let Some(seed) = next_seed() {
            if catch_unwind(|| walk::run(seed, EXTRA_STEPS)).is_err() {
                println!("seed {seed} failed");
                failed.lock().unwrap().push(seed);
            }
        }
    };
    thread::scope(|scope| {
        // A sequence mostly waits for a process to start or stop.
        for _ in 0..2 * thread::available_parallelism().unwrap().get() {
            scope.spawn(work);
        }
    });
    assert_eq!(failed.into_inner().unwrap(), [0; 0], "repeat one with SEAWALL_SEED=N");
}
