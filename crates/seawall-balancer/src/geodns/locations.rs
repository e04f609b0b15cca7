//! Maps a client's address to its location: the set of regions that are nearest to it.
//!
//! The database and the regions' networks are flattened into one sorted list of ranges, in which neighbours differ.
//! The scope of an answer is the largest prefix around the client that lies within its range. That is as wide as a
//! resolver can safely cache, and never covers a more specific network that gets another answer (RFC 7871 §7.2.1).

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::path::Path;

use seawall_input::Source;
use seawall_input::lines::Lines;
use seawall_net::access::Network;

use super::config::GeoDns;
use super::database;

const LINE_BYTES_MAX: usize = 1024;
/// In one file. The Internet's routing table has about a million.
const NETWORKS_MAX: usize = 2_000_000;
/// Different sets of nearest regions. Each is planned ten times a second.
const LOCATIONS_MAX: usize = 1024;

/// Bit `i` stands for the region at position `i` of the configuration.
pub(super) type RegionSet = u64;

/// The positions of the regions in `set`, in ascending order.
pub(super) fn members(set: RegionSet) -> impl Iterator<Item = usize> + Clone {
    let rest = std::iter::successors(Some(set), |rest| Some(rest & rest.wrapping_sub(1)));
    rest.take_while(|rest| *rest != 0).map(|rest| rest.trailing_zeros() as usize)
}

pub(super) fn set_of(positions: impl Iterator<Item = usize>) -> RegionSet {
    positions.fold(0, |set, position| set | 1 << position)
}

/// 0 for IPv4 and 1 for IPv6, and the address aligned to the left.
pub(super) fn family_and_bits(address: IpAddr) -> (usize, u128) {
    match address {
        IpAddr::V4(v4) => (0, u128::from(v4.to_bits()) << 96),
        IpAddr::V6(v6) => (1, v6.to_bits()),
    }
}

/// Ordered so that a prefix comes before those within it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Prefix {
    len: u32,
    family: usize,
    first: u128,
}

impl Prefix {
    pub(super) fn new(address: IpAddr, len: u32) -> Prefix {
        let (family, bits) = family_and_bits(address);
        Prefix { len, family, first: bits & !host_bits(len) }
    }
}

fn host_bits(prefix_len: u32) -> u128 {
    u128::MAX.checked_shr(prefix_len).unwrap_or(0)
}

pub(super) struct Locations {
    /// The nearest regions of each location.
    pub nearest: Vec<RegionSet>,
    /// Per family, the first address of each range and its location. The first range starts at 0.
    ranges: [Vec<(u128, u16)>; 2],
}

impl Locations {
    /// The location of `address`, and the length of the shortest prefix whose addresses all share it.
    pub(super) fn find(&self, address: IpAddr) -> (usize, u8) {
        let (family, bits) = family_and_bits(address);
        let ranges = &self.ranges[family];
        let next = ranges.partition_point(|(first, _)| *first <= bits);
        let (first, location) = ranges[next - 1];
        let excluding = |other: u128| (bits ^ other).leading_zeros() as u8 + 1;
        let below = first.checked_sub(1).map_or(0, excluding);
        let above = ranges.get(next).map_or(0, |(first, _)| excluding(*first));
        (location.into(), below.max(above))
    }

    /// Blocks. The error starts with its key.
    pub(super) fn load(config: &GeoDns) -> Result<Locations, String> {
        let default = match set_of(config.default_regions.iter().filter_map(|name| config.position(name))) {
            0 => set_of(0..config.region.len()),
            listed => listed,
        };
        // Before the database, because a changed file that is invalid is read again every second.
        let mut claims = BTreeMap::<Prefix, RegionSet>::new();
        for (i, region) in config.region.iter().enumerate() {
            let mut networks = region.networks.clone();
            if let Some(file) = &region.networks_file {
                let at_key = |problem| format!("region[{i}].networks_file: {}: {problem}", file.display());
                networks.extend(read_networks(file).map_err(at_key)?);
            }
            for (address, len) in networks.iter().map(Network::parts) {
                *claims.entry(Prefix::new(address, len)).or_default() |= 1 << i;
            }
        }
        let mut starts = [(); 2].map(|()| BTreeMap::from([(0, default)]));
        let mut assign = |prefix: Prefix, nearest| assign(&mut starts[prefix.family], prefix, nearest);
        if let Some(file) = &config.database_file {
            database::read(file, &config.region, &mut assign)
                .map_err(|problem| format!("database_file: {} {problem}", file.display()))?;
        }
        claims.into_iter().for_each(|(prefix, nearest)| assign(prefix, nearest));
        Locations::number(starts)
    }

    fn number(starts: [BTreeMap<u128, RegionSet>; 2]) -> Result<Locations, String> {
        let mut nearest: Vec<RegionSet> = starts.iter().flat_map(BTreeMap::values).copied().collect();
        nearest.sort_unstable();
        nearest.dedup();
        nearest.shrink_to_fit();
        if nearest.len() > LOCATIONS_MAX {
            return Err(format!(
                "region: share clients between at most {LOCATIONS_MAX} combinations of regions"
            ));
        }
        let numbers: HashMap<RegionSet, u16> = nearest.iter().copied().zip(0..).collect();
        let ranges = starts.map(|starts| starts.iter().map(|(first, set)| (*first, numbers[set])).collect());
        Ok(Locations { nearest, ranges })
    }
}

/// Gives the addresses of `prefix` to `nearest`, and keeps neighbouring ranges different.
fn assign(starts: &mut BTreeMap<u128, RegionSet>, prefix: Prefix, nearest: RegionSet) {
    let at = |address: u128| Some((address, *starts.range(..=address).next_back()?.1));
    let last = prefix.first | host_bits(prefix.len);
    let (before, after) = (prefix.first.checked_sub(1).and_then(at), last.checked_add(1).and_then(at));
    while let Some((&covered, _)) = starts.range(prefix.first..=last.saturating_add(1)).next() {
        starts.remove(&covered);
    }
    if before.is_none_or(|(_, other)| other != nearest) {
        starts.insert(prefix.first, nearest);
    }
    starts.extend(after.filter(|(_, other)| *other != nearest));
}

fn read_networks(file: &Path) -> Result<Vec<Network>, String> {
    let file = std::fs::File::open(file).map_err(|error| format!("cannot be read ({error})"))?;
    let mut lines =
        Lines::new(&Source::file(file, None), LINE_BYTES_MAX).map_err(|error| error.to_string())?;
    let mut networks = Vec::new();
    while let Some((number, line)) = lines.next_text().map_err(|error| error.to_string())? {
        if networks.len() == NETWORKS_MAX {
            return Err(format!("list at most {NETWORKS_MAX} networks"));
        }
        let text = line.split('#').next().unwrap_or_default().trim().to_owned();
        networks.push(Network::try_from(text).map_err(|problem| format!("line {number}: {problem}"))?);
    }
    Ok(networks)
}
