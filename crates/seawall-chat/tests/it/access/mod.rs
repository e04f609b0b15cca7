//! Who may do what, and what text does: tests that cover every route, and examples of removing a person.

mod administration;
mod audit;
pub(crate) mod browser;
mod groups;
mod model;
mod removal;
mod rules;
mod sweep;
mod text;
mod world;

/// The seed of the random tests. `SEAWALL_SEED` picks another.
fn seed() -> u64 {
    std::env::var("SEAWALL_SEED").map_or(1, |seed| seed.parse().unwrap())
}
