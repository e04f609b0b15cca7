//! Flow movement when balancer nodes or backends change: modulo against Maglev.

use seawall_policy::placement::maglev::{self, Maglev};
use seawall_policy::placement::{Kind, compare};

use super::{named, remove_random};

#[test]
fn three_to_five_nodes_maglev_moves_half_of_modulo() {
    let modulo = compare(Kind::Modulo, 3, 5, 100_000).unwrap();
    let maglev = compare(Kind::Maglev, 3, 5, 100_000).unwrap();
    println!("{modulo}\n{maglev}");
    assert!((modulo.change.movement.due - 0.40).abs() < 1e-12);
    assert!((modulo.change.movement.moved - 0.80).abs() <= 0.005, "{modulo}");
    assert!((modulo.change.movement.between_survivors - 0.40).abs() <= 0.005, "{modulo}");
    assert!((maglev.change.movement.moved - 0.40).abs() <= 0.005, "{maglev}");
    assert!(maglev.change.movement.between_survivors <= 0.005, "{maglev}");
}

#[test]
fn losing_one_of_three_maglev_moves_half_of_modulo() {
    let moved = |kind| compare(kind, 3, 2, 100_000).unwrap().change.movement;
    let (modulo, maglev) = (moved(Kind::Modulo), moved(Kind::Maglev));
    assert!((modulo.moved - 2.0 / 3.0).abs() <= 0.005 && (maglev.moved - 1.0 / 3.0).abs() <= 0.005);
    assert!((modulo.between_survivors - 1.0 / 3.0).abs() <= 0.005 && maglev.between_survivors <= 0.005);
}

/// The fraction of entries whose member differs between the two tables.
fn changed(before: &Maglev<String>, after: &Maglev<String>) -> f64 {
    let owner = |table: &Maglev<String>, entry: usize| table.members()[table.table()[entry] as usize].clone();
    let entries = before.table().len();
    (0..entries).filter(|entry| owner(before, *entry) != owner(after, *entry)).count() as f64 / entries as f64
}

#[test]
fn maglev_shares_differ_by_at_most_one_entry() {
    for n in [1, 3, 10, 100, 655] {
        let maglev = Maglev::new(&named("backend", n), maglev::SIZE_DEFAULT);
        let mut counts = vec![0u32; n as usize];
        maglev.table().iter().for_each(|member| counts[*member as usize] += 1);
        let (max, min) = (counts.iter().max().unwrap(), counts.iter().min().unwrap());
        assert!(max - min <= 1 && f64::from(*max) / f64::from(*min) <= 1.01, "{n}: {min} to {max}");
    }
}

/// Follows Eisenbud et al. 2016, section 5.3 and figure 12. The paper has only a plot, so the bounds are our
/// own.
#[test]
fn maglev_losing_one_percent_changes_at_most_two() {
    for seed in 0..5 {
        let (all, remaining) = remove_random(seed, 100, 1);
        let build = |members: &[_]| Maglev::new(members, maglev::SIZE_DEFAULT);
        let changed = changed(&build(&all), &build(&remaining));
        println!("1 of 100 lost: {:.2} % of the entries changed, the minimum is 1 %", 100.0 * changed);
        assert!((0.0099..=0.02).contains(&changed), "{changed}");
    }
}

#[test]
fn maglev_excess_movement_is_bounded_with_1000_backends() {
    for (k, size, limit) in [
        (1, maglev::SIZE_DEFAULT, 0.010),
        (10, maglev::SIZE_DEFAULT, 0.040),
        (50, maglev::SIZE_DEFAULT, 0.090),
        (10, maglev::SIZE_MAX, 0.018),
    ] {
        let (all, remaining) = remove_random(u64::from(k), 1_000, k);
        let changed = changed(&Maglev::new(&all, size), &Maglev::new(&remaining, size));
        println!("{k} of 1000 lost in {size} entries: {:.2} % changed", 100.0 * changed);
        assert!(changed >= f64::from(k) / 1_000.0 - 0.001 && changed <= limit, "{k} in {size}: {changed}");
    }
}

#[test]
fn maglev_table_is_independent_of_member_order() {
    let mut backends = named("backend", 20);
    let first = Maglev::new(&backends, 1_009);
    backends.reverse();
    let second = Maglev::new(&backends, 1_009);
    assert_eq!((first.table(), first.members()), (second.table(), second.members()));
}
