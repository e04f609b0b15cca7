//! Names the placement algorithms and compares them under a membership change.

use std::collections::HashMap;
use std::fmt;
use std::str::FromStr;

use serde::Serialize;

use super::maglev::{self, Maglev};
use super::presets;
use super::rendezvous::Rendezvous;
use super::report::{Change, View, sample};
use super::ring::{Bound, POINTS_DEFAULT, Ring};

/// Maximum members in a comparison: the capacity of a ring with the default number of points.
pub const MEMBERS_MAX: u32 = 256;

/// Maximum number of sample keys in a comparison.
pub const KEYS_MAX: u64 = 1_000_000;

/// A placement algorithm.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Kind {
    /// A [`Ring`] with its default points.
    Ring,
    /// A [`Ring`] with the default load [`Bound`].
    RingBounded,
    /// [`Rendezvous`].
    Rendezvous,
    /// [`Maglev`] with its default size.
    Maglev,
    /// The [CRC-32 ring](super::ring_crc32).
    RingCrc32,
    /// `hash % n`. Only a baseline for comparison.
    Modulo,
}

/// Error for an unknown [`Kind`] name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown placement {name:?}; use one of {}", names())]
pub struct KindError {
    /// The invalid name.
    pub name: String,
}

/// Error for a comparison parameter that is zero or too large.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{what}: must be 1 to {max}, got {found}")]
pub struct OutOfRange {
    /// The parameter's name.
    pub what: &'static str,
    /// The maximum value.
    pub max: u64,
    /// The given value.
    pub found: u64,
}

/// The key distribution before and after a membership change, and the keys that move.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct Comparison {
    /// The algorithm.
    pub kind: Kind,
    /// Number of sample keys.
    pub keys: u64,
    /// Shares before and after, and movement.
    #[serde(flatten)]
    pub change: Change,
}

impl Kind {
    /// All algorithms.
    pub const ALL: [Kind; 6] =
        [Kind::Ring, Kind::RingBounded, Kind::Rendezvous, Kind::Maglev, Kind::RingCrc32, Kind::Modulo];

    /// The name used in commands and reports.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Kind::Ring => "ring",
            Kind::RingBounded => "ring-bounded",
            Kind::Rendezvous => "rendezvous",
            Kind::Maglev => "maglev",
            Kind::RingCrc32 => "ring-crc32",
            Kind::Modulo => "modulo",
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl FromStr for Kind {
    type Err = KindError;

    fn from_str(name: &str) -> Result<Kind, KindError> {
        let found = Kind::ALL.into_iter().find(|kind| kind.as_str() == name);
        found.ok_or_else(|| KindError { name: name.to_owned() })
    }
}

impl Serialize for Kind {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

fn names() -> String {
    Kind::ALL.map(Kind::as_str).join(", ")
}

/// A member in a comparison, named `node-0`, `node-1` and so on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Node(u32);

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node-{}", self.0)
    }
}

/// Measures `kind` on a sample of `keys` when the member count changes from `before` to `after`.
///
/// # Errors
/// If a number is 0, or above [`MEMBERS_MAX`] or [`KEYS_MAX`].
pub fn compare(kind: Kind, before: u32, after: u32, keys: u64) -> Result<Comparison, OutOfRange> {
    let check_range = |parameter, found: u64, max: u64| {
        if (1..=max).contains(&found) { Ok(()) } else { Err(OutOfRange { what: parameter, max, found }) }
    };
    check_range("members before", before.into(), MEMBERS_MAX.into())?;
    check_range("members after", after.into(), MEMBERS_MAX.into())?;
    check_range("keys", keys, KEYS_MAX)?;
    let members: Vec<Node> = (0..before.max(after)).map(Node).collect();
    let view = |n: u32| {
        let members = &members[..n as usize];
        View { members, place: locator(kind, members, keys) }
    };
    Ok(Comparison { kind, keys, change: Change::measure(&view(before), &view(after), keys) })
}

/// Builds the function that maps a sample key's hash to its member.
fn locator(kind: Kind, members: &[Node], keys: u64) -> Box<dyn Fn(u64) -> Option<Node>> {
    let weighted: Vec<(Node, u32)> = members.iter().map(|member| (*member, 1)).collect();
    let ring = || Ring::new(&weighted, POINTS_DEFAULT);
    let n = members.len() as u32;
    match kind {
        Kind::Ring => {
            let ring = ring();
            Box::new(move |hash| ring.owner(hash).copied())
        }
        Kind::RingBounded => {
            let owners = assign_bounded(&ring(), keys);
            Box::new(move |hash| owners.get(&hash).copied())
        }
        Kind::Rendezvous => {
            let members = Rendezvous::new(&weighted);
            Box::new(move |hash| members.owner(hash).copied())
        }
        Kind::Maglev => {
            let table = Maglev::new(&weighted, maglev::SIZE_DEFAULT);
            Box::new(move |hash| table.lookup(hash).copied())
        }
        Kind::RingCrc32 => {
            let ring = presets::links_ring(n);
            // The sample has only hashes, so use the upper half in place of a checksum.
            Box::new(move |hash| Some(Node(ring.shard_at((hash >> 32) as u32))))
        }
        Kind::Modulo => Box::new(move |hash| Some(Node((hash % u64::from(n)) as u32))),
    }
}

/// Assigns the whole sample with bounded load.
fn assign_bounded(ring: &Ring<Node>, keys: u64) -> HashMap<u64, Node> {
    let hashes: Vec<u64> = sample(keys).collect();
    let owners = ring.assign(&hashes, Bound::default()).into_iter().flatten().copied();
    hashes.iter().copied().zip(owners).collect()
}

impl fmt::Display for Comparison {
    /// Four lines.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, {} keys\n{}", self.kind, self.keys, self.change)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kind_names_round_trip_and_errors_list_them() {
        assert!(Kind::ALL.into_iter().all(|kind| kind.to_string().parse() == Ok(kind)));
        let error = "rng".parse::<Kind>().unwrap_err().to_string();
        assert_eq!(
            error,
            "unknown placement \"rng\"; use one of ring, ring-bounded, rendezvous, maglev, ring-crc32, \
                 modulo"
        );
    }

    #[test]
    fn comparison_formats_as_text_and_json() {
        let report = compare(Kind::Modulo, 1, 2, 4).unwrap();
        let text = report.to_string();
        assert!(
            text.starts_with("modulo, 4 keys\nbefore: 1 member: ") && text.lines().count() == 4,
            "{text}"
        );
        let object = serde_json::to_value(report).unwrap();
        assert_eq!((&object["kind"], &object["movement"]["due"]), (&"modulo".into(), &0.5.into()));
    }

    #[test]
    fn out_of_range_errors_give_the_valid_range() {
        let error = |before, after, keys| compare(Kind::Ring, before, after, keys).unwrap_err().to_string();
        assert_eq!(error(0, 1, 1), "members before: must be 1 to 256, got 0");
        assert_eq!(error(1, 257, 1), "members after: must be 1 to 256, got 257");
        assert_eq!(error(1, 1, 1_000_001), "keys: must be 1 to 1000000, got 1000001");
    }
}
