//! Pins the exact behaviour of the link shortener's CRC-32 ring.

use proptest::prelude::{prop_assert, proptest};
use seawall_policy::placement::report::Imbalance;
use seawall_policy::placement::{Kind, compare, presets};

use super::{named, ring};

#[test]
fn known_key_maps_to_shard_0_of_4() {
    assert_eq!(presets::links_ring(4).shard_of(b"aB7x3K"), 0);
}

#[test]
fn each_shard_has_100_virtual_nodes() {
    for shards in [1, 4, 16] {
        let ring = presets::links_ring(shards);
        let points = |shard| ring.points().iter().filter(|(_, owner)| *owner == shard).count();
        assert!((0..shards).all(|shard| points(shard) == 100));
    }
}

#[test]
fn points_are_sorted_checksums_of_vnode_names() {
    let ring = presets::links_ring(4);
    for (shard, name) in [(0, "shard-0-vnode-0"), (2, "shard-2-vnode-37"), (3, "shard-3-vnode-99")] {
        assert!(ring.points().contains(&(crc32fast::hash(name.as_bytes()), shard)), "{name}");
    }
    assert!(ring.points().is_sorted());
}

#[test]
fn key_belongs_to_first_point_at_or_after_it() {
    let ring = presets::links_ring(4);
    for pair in ring.points().windows(2) {
        let ((point, shard), (_, next)) = (pair[0], pair[1]);
        assert_eq!((ring.shard_at(point), ring.shard_at(point + 1)), (shard, next));
    }
    // A point is the checksum of its name, so that name as a key hashes exactly onto it.
    assert_eq!(ring.shard_of(b"shard-2-vnode-37"), 2);
}

#[test]
fn lookup_wraps_around_after_the_last_point() {
    let ring = presets::links_ring(4);
    let ((first, shard), (last, _)) = (ring.points()[0], ring.points()[399]);
    assert_eq!((first, shard, last), (8_908_689, 3, 4_290_143_513));
    assert_eq!([ring.shard_at(last + 1), ring.shard_at(u32::MAX), ring.shard_at(0)], [3, 3, 3]);
}

/// Each shard's fraction of the ring.
fn crc32_shares(shards: u32) -> Vec<f64> {
    let ring = presets::links_ring(shards);
    let mut shares = vec![0.0; shards as usize];
    let mut previous = ring.points()[ring.points().len() - 1].0;
    for (point, shard) in ring.points() {
        shares[*shard as usize] += f64::from(point.wrapping_sub(previous)) / 2f64.powi(32);
        previous = *point;
    }
    shares
}

/// Exact arc lengths. A sample of codes gives 1.24, 1.41 and 1.45.
#[test]
fn busiest_shard_is_23_to_45_percent_over_mean() {
    for (shards, busiest) in [(4, 1.232), (8, 1.397), (16, 1.449)] {
        let spread = Imbalance::of(&crc32_shares(shards));
        assert!((spread.max_over_mean - busiest).abs() < 0.0005, "{spread}");
        let xxh3_ring = Imbalance::of(&ring(&named("shard", shards)).shares());
        assert!(xxh3_ring.max_over_mean <= 1.10, "{xxh3_ring}");
    }
}

#[test]
fn eleventh_shard_moves_12_percent_instead_of_9() {
    let report = compare(Kind::RingCrc32, 10, 11, 100_000).unwrap();
    println!("{report}");
    assert!((report.change.movement.moved - 0.121).abs() <= 0.003, "{report}");
    assert!(
        (report.change.movement.due - 0.0909).abs() < 0.0001
            && report.change.movement.between_survivors == 0.0
    );
    // The new shard gets more than its fair share, and exactly that moves.
    assert!((crc32_shares(11)[10] - 0.1212).abs() < 0.00005);
}

proptest! {
    /// Compares with a linear scan over all points.
    #[test]
    fn binary_search_matches_a_linear_scan(shards in 1u32..20, code in "[0-9A-Za-z]{1,8}") {
        let ring = presets::links_ring(shards);
        let hash = crc32fast::hash(code.as_bytes());
        let scanned = ring.points().iter().find(|(point, _)| *point >= hash).unwrap_or(&ring.points()[0]);
        prop_assert!(ring.shard_of(code.as_bytes()) == scanned.1);
    }
}
