//! Balance, key movement and stability of each placement. Submodules cover bounded loads, Maglev and the
//! CRC-32 ring.

mod bounded;
mod flows;
mod links;

use std::collections::BTreeMap;

use proptest::prelude::{any, prop_assert, proptest};
use seawall_policy::Rng;
use seawall_policy::placement::maglev::{self, Maglev};
use seawall_policy::placement::ranges::Ranges;
use seawall_policy::placement::rendezvous::Rendezvous;
use seawall_policy::placement::report::{Change, Imbalance, View, sample};
use seawall_policy::placement::ring::{Bound, POINTS_DEFAULT, Ring};
use seawall_policy::placement::{Kind, compare, hash, presets};

/// Names and weights.
type Members = Vec<(String, u32)>;

/// `name-0` to `name-(n-1)`, all with weight 1.
fn named(name: &str, n: u32) -> Members {
    (0..n).map(|i| (format!("{name}-{i}"), 1)).collect()
}

fn ring(members: &[(String, u32)]) -> Ring<String> {
    Ring::new(members, POINTS_DEFAULT)
}

/// `n` random members, and those left after removing `k`.
fn remove_random(seed: u64, n: u32, k: u32) -> (Members, Members) {
    let mut rng = Rng::new(seed);
    let all = named(&format!("{:x}", rng.next_u64()), n);
    let mut remaining = all.clone();
    (0..k).for_each(|_| drop(remaining.swap_remove(rng.below(remaining.len() as u64) as usize)));
    (all, remaining)
}

fn keys(seed: u64, n: u64) -> Vec<u64> {
    (0..n).map(|i| hash::of(&[seed.to_be_bytes(), i.to_be_bytes()].concat())).collect()
}

fn loads_by_owner<'a>(owners: &[&'a String]) -> BTreeMap<&'a String, u64> {
    let mut loads = BTreeMap::new();
    owners.iter().for_each(|owner| *loads.entry(*owner).or_default() += 1);
    loads
}

#[test]
fn default_ring_is_balanced_within_ten_percent() {
    for n in [1, 2, 4, 8, 16, 75, 128] {
        let spread = Imbalance::of(&ring(&named("gateway", n)).shares());
        println!("{spread}");
        assert!(spread.max_over_mean <= 1.10 && spread.min_over_mean >= 0.90, "{spread}");
    }
}

#[test]
fn eleventh_member_moves_only_nine_percent() {
    for kind in [Kind::Ring, Kind::RingBounded, Kind::Rendezvous] {
        let report = compare(kind, 10, 11, 100_000).unwrap();
        let movement = report.change.movement;
        assert!((movement.due - 1.0 / 11.0).abs() < 1e-12, "expected 1/(N+1), not N/(N+1) = {}", 10.0 / 11.0);
        assert!(movement.excess.abs() <= 0.01 && movement.between_survivors == 0.0, "{report}");
    }
}

proptest! {
    #![proptest_config(proptest::prelude::ProptestConfig::with_cases(24))]

    /// Removing k of n, which in reverse is adding k to n - k. Exact, because a key moves if and only if its
    /// owner is removed.
    #[test]
    fn ring_moves_within_two_percent_of_minimum(seed in any::<u64>(), n in 2u32..20, k in 1u32..19) {
        let k = k.min(n - 1);
        let (all, remaining) = remove_random(seed, n, k);
        let (before, after) = (ring(&all), ring(&remaining));
        let lost = |name: &String| !after.members().contains(name);
        let shares = before.members().iter().zip(before.shares());
        let moved: f64 = shares.filter(|(name, _)| lost(name)).map(|(_, share)| share).sum();
        prop_assert!(moved <= f64::from(k) / f64::from(n) + 0.02, "{k} of {n} moved {moved}");
        for key in sample(2_000) {
            let owner = before.owner(key).unwrap();
            prop_assert!((after.owner(key) == Some(owner)) != lost(owner));
        }
    }

    #[test]
    fn rendezvous_moves_within_two_percent_of_minimum(seed in any::<u64>(), n in 2u32..20, k in 1u32..19) {
        let k = k.min(n - 1);
        let (all, remaining) = remove_random(seed, n, k);
        let (before, after) = (Rendezvous::new(&all), Rendezvous::new(&remaining));
        let old = View { members: &all.iter().map(|m| &m.0).collect::<Vec<_>>(), place: |key| before.owner(key) };
        let new = View { members: &remaining.iter().map(|m| &m.0).collect::<Vec<_>>(), place: |key| after.owner(key) };
        let change = Change::measure(&old, &new, 20_000);
        prop_assert!(change.movement.excess <= 0.02 && change.movement.between_survivors == 0.0, "{change}");
        let back = Change::measure(&new, &old, 20_000);
        prop_assert!(back.movement.excess <= 0.02 && back.movement.between_survivors == 0.0, "{back}");
    }
}

#[test]
fn removed_members_keys_spread_over_all_others() {
    let five = ring(&["CS1", "CS2", "CS3", "CS4", "CS5"].map(|name| (name.to_owned(), 1)));
    let four = ring(&["CS1", "CS2", "CS4", "CS5"].map(|name| (name.to_owned(), 1)));
    let lost: Vec<u64> = sample(200_000).filter(|key| five.owner(*key).unwrap() == "CS3").collect();
    let successors = loads_by_owner(&lost.iter().map(|key| four.owner(*key).unwrap()).collect::<Vec<_>>());
    // With one point per member they would all go to CS4 and double its load.
    assert_eq!(successors.len(), 4);
    for (name, channels) in successors {
        let share = channels as f64 / lost.len() as f64;
        println!("{name} inherits {:.1} %", 100.0 * share);
        assert!((share - 0.25).abs() <= 0.02, "{name} inherits {share}");
    }
}

#[test]
fn new_member_takes_its_share_in_any_member_order() {
    let mut members = named("10.0.0.1:7020", 7);
    let before = ring(&members[..6]);
    let (first, names) = (ring(&members), members.iter().map(|m| m.0.clone()).collect::<Vec<_>>());
    members.reverse();
    let second = ring(&members);
    assert!(sample(20_000).all(|key| first.owner(key) == second.owner(key)));
    let old = View { members: &names[..6], place: |key| before.owner(key).cloned() };
    let new = View { members: &names[..], place: |key| second.owner(key).cloned() };
    let movement = Change::measure(&old, &new, 20_000).movement;
    assert!(movement.excess.abs() <= 0.02 && movement.between_survivors == 0.0, "{movement}");
}

#[test]
fn nine_to_ten_members_moves_ten_percent() {
    for (before, after) in [(9, 10), (10, 9)] {
        let movement = compare(Kind::Ring, before, after, 100_000).unwrap().change.movement;
        assert!((movement.moved - 0.10).abs() <= 0.01, "{before} to {after}: {movement}");
    }
}

#[test]
fn modulo_from_ten_to_eleven_moves_ten_elevenths() {
    let movement = compare(Kind::Modulo, 10, 11, 100_000).unwrap().change.movement;
    assert!((movement.moved - 10.0 / 11.0).abs() <= 0.005, "{movement}");
}

#[test]
fn only_crc32_and_modulo_miss_balance_or_movement_targets() {
    for (before, after) in [(3, 5), (5, 3), (10, 11), (16, 9)] {
        for kind in Kind::ALL {
            let report = compare(kind, before, after, 20_000).unwrap();
            println!("{report}");
            let (movement, busiest) = (report.change.movement, report.change.before.max_over_mean);
            match kind {
                Kind::Modulo => assert!(movement.excess > 0.2, "{report}"),
                Kind::RingCrc32 => assert!(busiest > 1.10 && movement.between_survivors == 0.0, "{report}"),
                _ => assert!(busiest <= 1.10 && movement.excess <= 0.02, "{report}"),
            }
        }
    }
}

/// xxh3 has separate code paths for 1 to 3, 4 to 8, 9 to 16 and more bytes, and mixes short inputs weakly.
#[test]
fn similar_names_share_evenly_at_any_length() {
    for prefix in
        ["", "C", "CS", "db-", "node", "node-", "10.0.0.1:701", "guild-owner-eu-west-", &"x".repeat(300)]
    {
        let names: Members = (1..=5).map(|i| (format!("{prefix}{i}"), 1)).collect();
        let spread = Imbalance::of(&ring(&names).shares());
        assert!(spread.max_over_mean <= 1.10 && spread.min_over_mean >= 0.90, "{prefix:?}: {spread}");
        let (rendezvous, maglev) = (Rendezvous::new(&names), Maglev::new(&names, maglev::SIZE_DEFAULT));
        let names: Vec<String> = names.into_iter().map(|m| m.0).collect();
        let spread = |locate: &dyn Fn(u64) -> Option<String>| {
            Imbalance::measure(&View { members: &names, place: locate }, 20_000).max_over_mean
        };
        let rendezvous_max = spread(&|key| rendezvous.owner(key).cloned());
        let maglev_max = spread(&|key| maglev.lookup(key).cloned());
        assert!(rendezvous_max <= 1.05 && maglev_max <= 1.05, "{prefix:?}: {rendezvous_max}, {maglev_max}");
    }
}

/// Re-dividing ranges is as bad as modulo, which is why a split shard keeps its number.
#[test]
fn redividing_four_ranges_into_eight_moves_seven_eighths() {
    let (four, eight) = (Ranges::even(4), Ranges::even(8));
    let shards: Vec<u32> = (0..8).collect();
    let hk = |hash: u64| (hash ^ (1 << 63)).cast_signed();
    let old = View { members: &shards[..4], place: |hash| Some(four.shard_of(hk(hash))) };
    let new = View { members: &shards[..], place: |hash| Some(eight.shard_of(hk(hash))) };
    let change = Change::measure(&old, &new, 100_000);
    assert!(
        (change.movement.moved - 0.875).abs() <= 0.005 && (change.movement.due - 0.5).abs() < 1e-12,
        "{change}"
    );
}

/// A change in any of these checksums moves all placed data.
#[test]
fn owners_are_stable_across_platforms_and_versions() {
    let members = named("node", 7);
    let weighted: Vec<_> = members.iter().zip([1, 2, 3, 1, 1, 2, 5]).map(|(m, w)| (m.0.clone(), w)).collect();
    let checksum = |owner: &dyn Fn(u64) -> String| {
        let all: String = sample(10_000).map(owner).collect();
        hash::of(all.as_bytes())
    };
    let (ring, even) = (ring(&weighted), Rendezvous::new(&members));
    let (weighted, maglev) = (Rendezvous::new(&weighted), Maglev::new(&weighted, maglev::SIZE_DEFAULT));
    let sums = [
        checksum(&|key| ring.owner(key).unwrap().clone()),
        checksum(&|key| even.owner(key).unwrap().clone()),
        checksum(&|key| weighted.owner(key).unwrap().clone()),
        checksum(&|key| maglev.lookup(key).unwrap().clone()),
    ];
    let expected = [
        13_297_889_489_702_694_699,
        12_510_181_146_372_923_769,
        10_328_587_575_985_091_294,
        11_488_991_821_097_890_806,
    ];
    assert_eq!(sums, expected);
}

#[test]
fn lookups_do_not_allocate() {
    let members = named("node", 20);
    let weighted: Vec<_> = members.iter().zip(1..).map(|(m, w)| (m.0.clone(), w)).collect();
    let (ring, even, uneven) = (ring(&members), Rendezvous::new(&members), Rendezvous::new(&weighted));
    let (maglev, crc32_ring) = (Maglev::new(&members, 1_009), presets::links_ring(4));
    let keys: Vec<u64> = sample(1_000).collect();
    let allocated = allocation_counter::measure(|| {
        for key in &keys {
            let load = |name: &String| if name.ends_with('3') { 0 } else { 9 };
            let found = [
                ring.owner(*key),
                ring.owner_below(*key, Bound::default(), 20, load),
                even.owner(*key),
                uneven.owner(*key),
                maglev.lookup(*key),
            ];
            assert!(found.iter().all(Option::is_some) && crc32_ring.shard_of(&key.to_be_bytes()) < 4);
        }
    });
    assert_eq!(allocated.count_total, 0);
}
