//! Tests of training on synthetic users with known behaviour.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::collections::HashMap;

use seawall_policy::Rng;
use seawall_rank::train::{Interaction, TrainingResult, train};
use seawall_rank::{CandidateSignals, DecayedCounts, Features, Model};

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
    /// Replies if the last message arrived within ten hours, and otherwise contacts one favourite. No weighted sum
    /// expresses this step.
    ReplyOrFavourite,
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
            let (last, last_at) = last_sender.get(&from).copied().unwrap_or((random_contact, 0));
            let to = match (behaviour, rng.below(10)) {
                (Behaviour::Random, _) => random_contact,
                (Behaviour::ReplyOrFavourite, 0) => random_contact,
                (Behaviour::ReplyOrFavourite, _) if at - last_at < 36_000 => last,
                (Behaviour::ReplyOrFavourite, _) => (from + 1) % USERS,
                (Behaviour::Reply, _) if i < interactions / 4 => random_contact,
                (Behaviour::Reply, _) | (Behaviour::Favourites, 0..3) => last,
                (Behaviour::Favourites, 3..8) => favourite,
                (Behaviour::Favourites, _) => random_contact,
            };
            last_sender.insert(to, (from, at));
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
fn heavy_model_is_included_only_if_it_beats_the_light_one() {
    let TrainingResult { report, model } = train(&generate_log(Behaviour::Favourites, 3_000), true).unwrap();
    assert!(report.to_string().contains("heavy model left out"), "{report}");
    assert!(report.held_out.heavy_gain.is_some() && report.test.unwrap().heavy_gain.is_none());
    assert!(model.unwrap().to_json().contains(r#""format": 1"#), "older builds can read it");

    let TrainingResult { report, model } =
        train(&generate_log(Behaviour::ReplyOrFavourite, 8_000), true).unwrap();
    assert!(report.to_string().contains("heavy model included"), "{report}");
    assert!(report.test.unwrap().heavy_gain.unwrap().ndcg10.low > 0.0);
    let model = model.unwrap();
    assert_eq!(model.heavy_gain(), report.held_out.heavy_gain.map(|gain| gain.ndcg10));
    assert_eq!(Model::parse(model.to_json().as_bytes()).unwrap(), model);

    // The trees, too, never rank the older of two otherwise equal posts first.
    let (now, mut rng) = (START + 10_000_000, Rng::new(1));
    for _ in 0..200 {
        let mut counts =
            || DecayedCounts::default().add(now - (1 << rng.below(22)), 1.0 + rng.below(20) as f32);
        let author = CandidateSignals { given: counts(), received: counts(), ..CandidateSignals::default() };
        let posts: Vec<_> =
            (4..24).map(|age| CandidateSignals { posted: now - (1 << age), ..author }).collect();
        let features = Features::extract(&posts, now);
        let mut scores = model.scores(&features);
        model.rerank(&features, &mut scores);
        assert!(scores.is_sorted_by(|newer, older| newer >= older), "{scores:?}");
    }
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
