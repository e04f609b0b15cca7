//! Tests of training on synthetic users with known behaviour.

use std::collections::HashMap;

use seawall_feed::rank::train::{Interaction, TrainingResult, train};
use seawall_feed::rank::{CandidateSignals, Features, Model};
use seawall_policy::Rng;

const USERS: u64 = 60;
/// Each user knows this many neighbours on each side in a ring.
const NEIGHBOURS: u64 = 6;
const START: u32 = 1_700_000_000;

/// How users choose their next contact.
#[derive(Clone, Copy, PartialEq)]
enum Behaviour {
    /// Mostly two favourites, sometimes the last user that contacted them.
    Favourites,
    /// Always the last user that contacted them.
    Reply,
    Random,
}

/// Generates interactions that are half an hour apart on average.
fn generate_log(behaviour: Behaviour, interactions: u64) -> Vec<Interaction> {
    let mut rng = Rng::new(7);
    let mut last_sender = HashMap::new();
    let mut at = START;
    (0..interactions)
        .map(|i| {
            at += 1 + rng.below(3_600) as u32;
            let from = rng.below(USERS);
            let step = 1 + rng.below(NEIGHBOURS);
            let random_contact = if rng.below(2) == 0 { from + step } else { from + USERS - step } % USERS;
            let favourite = (from + 1 + rng.below(2)) % USERS;
            let last = last_sender.get(&from).copied().unwrap_or(random_contact);
            let to = match (behaviour, rng.below(10)) {
                (Behaviour::Random, _) => random_contact,
                (Behaviour::Reply, _) if i < interactions / 4 => random_contact,
                (Behaviour::Reply, _) | (Behaviour::Favourites, 0..3) => last,
                (Behaviour::Favourites, 3..8) => favourite,
                (Behaviour::Favourites, _) => random_contact,
            };
            last_sender.insert(to, from);
            Interaction { from, to, at }
        })
        .collect()
}

fn train_on(behaviour: Behaviour) -> TrainingResult {
    train(&generate_log(behaviour, 6_000), false).unwrap()
}

#[test]
fn model_beats_chronological_order_when_users_have_favourites() {
    let TrainingResult { report, model } = train_on(Behaviour::Favourites);
    assert!(report.is_accepted() && report.test.is_none(), "{report}");
    let model = model.unwrap();
    assert_eq!(model.trained().unwrap().gain, report.held_out.gain);
    assert_eq!(Model::parse(model.to_json().as_bytes()).unwrap(), model);

    // A trained model never ranks the older of two otherwise equal posts first.
    let ages = [0, 60, 600, 3_600, 20_000, 90_000, 700_000, 3_000_000];
    let now = START + 10_000_000;
    let posts = ages.map(|age| CandidateSignals { posted: now - age, ..CandidateSignals::default() });
    let scores = model.scores(&Features::extract(&posts, now));
    assert!(scores.is_sorted_by(|newer, older| newer >= older), "{scores:?}");
}

#[test]
fn test_split_is_evaluated_only_on_request() {
    let log = generate_log(Behaviour::Favourites, 3_000);
    let [preliminary, is_final] = [false, true].map(|is_final| train(&log, is_final).unwrap());
    assert_eq!(preliminary.model, is_final.model);
    assert!(preliminary.report.test.is_none() && is_final.report.test.is_some());
    // Data after the split must not affect training. Reversing it keeps the query count, and therefore the
    // split point.
    let mut other = log.clone();
    for (interaction, reversed) in other[2_400..].iter_mut().zip(log[2_400..].iter().rev()) {
        (interaction.from, interaction.to) = (reversed.from, reversed.to);
    }
    assert_ne!(other, log);
    assert_eq!(train(&other, false).unwrap(), preliminary);
}

#[test]
fn model_is_rejected_when_recency_explains_everything() {
    let TrainingResult { report, model } = train_on(Behaviour::Reply);
    assert!(model.is_none() && report.to_string().contains("REFUSED"), "{report}");
}

#[test]
fn model_is_rejected_for_random_behaviour() {
    let TrainingResult { report, model } = train_on(Behaviour::Random);
    assert!(model.is_none() && !report.is_accepted(), "{report}");
}

#[test]
fn log_with_too_few_users_is_an_error() {
    let few: Vec<_> = generate_log(Behaviour::Random, 3_000)
        .into_iter()
        .filter(|interaction| interaction.from < 10)
        .collect();
    assert!(train(&few, false).is_err_and(|error| error.users <= 10));
    assert!(train(&[], true).is_err());
}
