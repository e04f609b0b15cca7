//! Consistent hashing with bounded loads, for hot keys and for sets of keys.

use std::collections::BTreeMap;

use proptest::prelude::{ProptestConfig, any, prop_assert, proptest};
use seawall_policy::Rng;
use seawall_policy::placement::hash;
use seawall_policy::placement::report::sample;
use seawall_policy::placement::ring::{Bound, Ring};

use super::{keys, loads_by_owner, named, remove_random, ring};

#[test]
fn hot_key_keeps_every_member_within_the_bound() {
    let ring = ring(&named("backend", 10));
    let (mut loads, mut rng) = (BTreeMap::<String, u64>::new(), Rng::new(29));
    let load_of = |loads: &BTreeMap<String, u64>, name: &String| loads.get(name).copied().unwrap_or(0);
    for in_flight in 0..10_000 {
        let key = if rng.below(2) == 0 { hash::of(b"popular") } else { rng.next_u64() };
        let member = ring.owner_below(key, Bound::default(), in_flight, |name| load_of(&loads, name));
        *loads.entry(member.unwrap().clone()).or_default() += 1;
    }
    // Without the bound, the owner would get 5,500.
    assert_eq!(loads.values().copied().max(), Some(1_100));
    // Overflow follows ring order, so few members have to cache the hot key.
    let owners = ring.owners(hash::of(b"popular"), 2);
    assert!(owners.iter().all(|name| loads[*name] == 1_100), "{loads:?}");
}

#[test]
fn owner_serves_requests_below_the_bound() {
    let ring = ring(&named("backend", 10));
    for key in sample(2_000) {
        assert_eq!(ring.owner_below(key, Bound::default(), 1_000, |_| 100), ring.owner(key));
    }
}

#[test]
fn finds_the_only_member_with_capacity_or_none() {
    let ring = ring(&named("backend", 10));
    assert_eq!(ring.owner_below(1, Bound::default(), 100, |_| 12), None);
    for key in sample(200) {
        let only =
            ring.owner_below(key, Bound::default(), 100, |name| if name == "backend-7" { 11 } else { 12 });
        assert_eq!(only.unwrap(), "backend-7");
    }
    assert_eq!(Ring::<String>::new(&[], 1_000).owner_below(1, Bound::default(), 0, |_| 0), None);
}

#[test]
fn cap_has_no_floating_point_rounding_error() {
    let bound = Bound::default();
    assert_eq!([bound.cap(100, 1, 10), bound.cap(101, 1, 10), bound.cap(0, 1, 10)], [11, 12, 0]);
    assert_eq!(
        (bound.cap(100, 3, 4), Bound::new(1.1), Bound::new(1.0).map(|b| b.cap(100, 1, 3))),
        (83, Ok(bound), Ok(34))
    );
    assert_eq!(bound.cap(u64::MAX, u32::MAX, 1), u64::MAX);
}

#[test]
fn bound_outside_one_to_ten_is_rejected() {
    for invalid in [0.99, 0.0, -1.0, 10.01, f64::NAN, f64::INFINITY] {
        assert!(Bound::new(invalid).is_err(), "{invalid}");
    }
    assert_eq!(Bound::new(0.5).unwrap_err().to_string(), "bound: must be 1 to 10, such as 1.10, got 0.5");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn assign_respects_the_bound_in_any_key_order(
        weights in proptest::collection::vec(0u32..4, 1..9),
        seed in any::<u64>(),
        n in 0u64..600,
    ) {
        let members: Vec<_> = named("node", weights.len() as u32).into_iter().zip(&weights).map(|(m, w)| (m.0, *w)).collect();
        let (ring, mut keys) = (Ring::new(&members, 1_000), keys(seed, n));
        let total: u32 = weights.iter().sum();
        let Some(owners) = ring.assign(&keys, Bound::default()) else {
            prop_assert!(total == 0);
            return Ok(());
        };
        let loads = loads_by_owner(&owners);
        for (name, weight) in &members {
            let cap = (11 * n * u64::from(*weight)).div_ceil(10 * u64::from(total));
            prop_assert!(loads.get(name).copied().unwrap_or(0) <= cap, "{loads:?} above {cap}");
        }
        let assignment: BTreeMap<u64, &String> = keys.iter().copied().zip(owners).collect();
        keys.reverse();
        let again = ring.assign(&keys, Bound::default()).unwrap();
        prop_assert!(keys.iter().zip(again).all(|(key, owner)| assignment[key] == owner));
    }

    #[test]
    fn reassign_moves_only_keys_of_removed_members(
        seed in any::<u64>(), n in 2u32..12, k in 1u32..11, keys_per_member in 1u64..40,
    ) {
        let (all, remaining) = remove_random(seed, n, k.min(n - 1));
        let (before, after) = (Ring::new(&all, 1_000), Ring::new(&remaining, 1_000));
        let keys = keys(seed, keys_per_member * u64::from(n));
        let previous = before.assign(&keys, Bound::default()).unwrap();
        let current: Vec<_> = keys.iter().copied().zip(previous.iter().map(|name| Some(*name))).collect();
        let moved = after.reassign(&before, &current, Bound::default()).unwrap();
        for (old, new) in previous.iter().zip(&moved) {
            prop_assert!((old == new) == after.members().contains(old), "{old} to {new}");
        }
        let cap = Bound::default().cap(keys.len() as u64, 1, remaining.len() as u64);
        prop_assert!(loads_by_owner(&moved).values().all(|load| *load <= cap));
    }

    #[test]
    fn reassign_moves_only_the_minimum_to_new_members(
        seed in any::<u64>(), n in 2u32..12, k in 1u32..11, keys_per_member in 1u64..40,
    ) {
        let k = k.min(n - 1);
        let (all, initial) = remove_random(seed, n, k);
        let (before, after) = (Ring::new(&initial, 1_000), Ring::new(&all, 1_000));
        let keys = keys(seed, keys_per_member * u64::from(n));
        let previous = before.assign(&keys, Bound::default()).unwrap();
        let current: Vec<_> = keys.iter().copied().zip(previous.iter().map(|name| Some(*name))).collect();
        let owners = after.reassign(&before, &current, Bound::default()).unwrap();
        let moved = previous.iter().zip(&owners).filter(|(old, new)| old != new).count() as u64;
        // k/n of the keys, plus one per member for rounding.
        let minimum = keys_per_member * u64::from(k);
        prop_assert!(moved <= minimum + u64::from(n), "{moved} moved, the minimum is {minimum}");
        let (loads, cap) = (loads_by_owner(&owners), Bound::default().cap(keys.len() as u64, 1, n.into()));
        prop_assert!(loads.values().all(|load| *load <= cap), "{loads:?} above {cap}");
        // A new member below the mean has taken every key for which it precedes the owner.
        for (key, owner) in keys.iter().zip(&owners) {
            let mut earlier = after.owners(*key, n as usize).into_iter().take_while(|name| name != owner);
            let has_mean = |name: &&String| loads.get(*name).copied().unwrap_or(0) >= keys.len().div_ceil(n as usize) as u64;
            prop_assert!(earlier.all(|name| before.members().contains(name) || has_mean(&name)));
        }
        // Reassigning again changes nothing.
        let current: Vec<_> = keys.iter().copied().zip(owners.iter().map(|name| Some(*name))).collect();
        prop_assert!(after.reassign(&before, &current, Bound::default()).unwrap() == owners);
    }
}

#[test]
fn reassigning_unowned_keys_equals_assign() {
    let ring = ring(&named("node", 8));
    let keys = keys(1, 2_000);
    let unowned: Vec<_> = keys.iter().map(|key| (*key, None)).collect();
    assert_eq!(ring.reassign(&ring, &unowned, Bound::default()), ring.assign(&keys, Bound::default()));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(8))]

    /// Uses 40,000 keys, so that sampling error is small.
    #[test]
    fn assign_moves_within_two_percent_of_minimum(
        seed in any::<u64>(), n in 4u32..16, k in 1u32..15,
    ) {
        let k = k.min(n - 1);
        let (all, remaining) = remove_random(seed, n, k);
        let (before, after, keys) = (ring(&all), ring(&remaining), keys(seed, 40_000));
        let (old, new) =
            (before.assign(&keys, Bound::default()).unwrap(), after.assign(&keys, Bound::default()).unwrap());
        let moved = old.iter().zip(&new).filter(|(old, new)| old != new).count() as f64 / 40_000.0;
        prop_assert!(moved <= f64::from(k) / f64::from(n) + 0.02, "{k} of {n} moved {moved}");
    }
}

/// Checks the table in the module documentation: 10 members that lose or gain one.
#[test]
fn assign_movement_matches_the_documented_table() {
    const SETS: u64 = 16;
    let mut between = BTreeMap::<(u64, usize), f64>::new();
    for seed in 0..SETS {
        let names = named(&format!("set-{seed}"), 11);
        let rings = [9, 10, 11].map(|n| (n, ring(&names[..n])));
        for keys_per_member in [10, 100, 1_000] {
            let keys = keys(seed, 10 * keys_per_member);
            let [nine, ten, eleven] =
                rings.each_ref().map(|(n, ring)| (n, ring.assign(&keys, Bound::default()).unwrap()));
            for (n, other) in [nine, eleven] {
                // The surviving members are the first nine or ten.
                let stays = |name: &String| names[..*n.min(&10)].iter().any(|member| member.0 == *name);
                let moved = ten.1.iter().zip(other).filter(|(a, b)| *a != b && stays(a) && stays(b)).count();
                *between.entry((keys_per_member, *n)).or_default() +=
                    moved as f64 / keys.len() as f64 / SETS as f64;
            }
        }
    }
    println!("movement between survivors by (keys per member, members after): {between:?}");
    for n in [9, 11] {
        assert!(between[&(1_000, n)] == 0.0 && between[&(100, n)] <= 0.006);
        assert!((0.02..0.06).contains(&between[&(10, n)]));
    }
}
