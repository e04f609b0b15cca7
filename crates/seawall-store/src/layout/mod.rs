//! The layout of a shard set: which shards it has, and the hash range of each.
//!
//! A set starts with equal ranges, which need no record. Every cutover stores the whole new layout, with a higher
//! generation, in the shard that it retires and in those that it activates. The current layout is therefore the
//! highest that any shard has (`survey`), and a process that misses a database or a file finds a retired shard
//! that names what is missing. Retired shards stay as tombstones for that reason, and so that an older build
//! refuses the set instead of creating them again. `hk` is the shard-key hash.

pub(crate) mod address;
pub(crate) mod control;
pub(crate) mod located;
mod placement;
mod survey;

use std::fmt;

use seawall_policy::placement::ranges::Ranges;

pub(crate) use self::placement::Placement;
pub(crate) use self::survey::{Found, Storage, Survey};
use crate::error::OpenError;
use crate::limits;
use crate::outdated::Parent;
use crate::sql::schema::ShardMeta;
use crate::types::Position;

/// Metadata key: the layout after the last cutover that the shard took part in.
pub(crate) const LAYOUT: &str = "layout";
/// Metadata key: see [`ShardId::generation`].
pub(crate) const GENERATION: &str = "generation";
/// Metadata key of a retired shard: its [`Entry`] while it was active.
pub(crate) const PREVIOUS: &str = "previous";

/// Metadata key of a retired shard: its successors' change logs do not say what it lacks.
pub(crate) const STALE: &str = "stale";

/// Identifies a file or schema within a set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ShardId {
    pub(crate) index: u32,
    /// Tells apart the shards that have had this index; 0 for the one that the set was created with.
    pub(crate) generation: u32,
}

impl ShardId {
    /// The shard that a file or schema is, by its own account.
    pub(crate) fn of(meta: &ShardMeta) -> ShardId {
        let number = |name| u32::try_from(meta.number(name)).unwrap_or(0);
        ShardId { index: number("shard"), generation: number(GENERATION) }
    }

    /// `links-0.db` or `links-0-g1.db`.
    pub(crate) fn file_name(self, set: &str) -> String {
        format!("{}.db", self.name(set, '-'))
    }

    /// `links_0` or `links_0_g1`.
    pub(crate) fn schema_name(self, set: &str) -> String {
        self.name(set, '_')
    }

    fn name(self, set: &str, separator: char) -> String {
        match self.generation {
            0 => format!("{set}{separator}{}", self.index),
            generation => format!("{set}{separator}{}{separator}g{generation}", self.index),
        }
    }

    /// The inverse of [`ShardId::name`].
    pub(crate) fn parse(name: &str, set: &str, separator: char) -> Option<ShardId> {
        let rest = name.strip_prefix(set)?.strip_prefix(separator)?;
        let (index, generation) = rest.split_once(separator).unwrap_or((rest, "g0"));
        let id =
            ShardId { index: index.parse().ok()?, generation: generation.strip_prefix('g')?.parse().ok()? };
        (id.name(set, separator) == name).then_some(id)
    }
}

/// One shard of a layout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) id: ShardId,
    /// Its first and last hash. Unused on a ring.
    pub(crate) range: (i64, i64),
    /// The number of the switchover that activates it. A copy with another number lacks the last changes.
    pub(crate) switch: i64,
    pub(crate) parent: Option<Parent>,
}

impl Entry {
    /// The lower and upper half of its range, or `None` if it has one hash.
    pub(crate) fn halves(&self) -> Option<[(i64, i64); 2]> {
        let (first, last) = self.range;
        let middle = first.saturating_add_unsigned(last.abs_diff(first) / 2);
        (first < last).then(|| [(first, middle), (middle + 1, last)])
    }

    pub(crate) fn parse(text: &str) -> Option<Entry> {
        let numbers: Vec<i64> = text.split(' ').map(|word| word.parse().ok()).collect::<Option<_>>()?;
        let (&[index, generation, first, last, switch], parent) = numbers.split_first_chunk()?;
        let parent = match *parent {
            [] => None,
            [index, at] => {
                Some(Parent { index: index.try_into().ok()?, position: Position(at.try_into().ok()?) })
            }
            _ => return None,
        };
        let id = ShardId { index: index.try_into().ok()?, generation: generation.try_into().ok()? };
        Some(Entry { id, range: (first, last), switch, parent })
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Entry { id: ShardId { index, generation }, range: (first, last), switch, parent } = self;
        write!(f, "{index} {generation} {first} {last} {switch}")?;
        parent.map_or(Ok(()), |parent| write!(f, " {} {}", parent.index, parent.position.0))
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Layout {
    /// The number of cutovers so far.
    pub(crate) generation: u32,
    /// The shard count at creation.
    pub(crate) created: u32,
    /// The highest count so far. A configuration that names it must survive a rollback.
    pub(crate) highest: u32,
    /// In index order.
    pub(crate) entries: Vec<Entry>,
}

impl Layout {
    /// The layout of a new set.
    pub(crate) fn original(shards: u32) -> Layout {
        let ranges = Ranges::even(shards);
        let entry = |index| Entry {
            id: ShardId { index, generation: 0 },
            range: ranges.bounds(index),
            switch: 0,
            parent: None,
        };
        Layout { generation: 0, created: shards, highest: shards, entries: (0..shards).map(entry).collect() }
    }

    /// The latest layout that a shard knows of; `None` if its metadata is damaged.
    pub(crate) fn of(meta: &ShardMeta) -> Option<Layout> {
        match meta.0.get(LAYOUT) {
            Some(text) => Layout::parse(text),
            None => {
                let shards = u32::try_from(meta.number("shards")).ok()?;
                (1..=limits::SHARDS_MAX).contains(&shards).then(|| Layout::original(shards))
            }
        }
    }

    /// Whether it consists of the shards that the set was created with, which every build can open.
    pub(crate) fn is_original(&self) -> bool {
        self.entries.iter().all(|entry| entry.id.generation == 0)
    }

    /// Checks that a configured shard count is one that the set has had.
    pub(crate) fn check_count(&self, set: &str, asked: u32) -> Result<(), OpenError> {
        let (created, current) = (self.created, self.entries.len() as u32);
        match (created..=self.highest).contains(&asked) {
            true => Ok(()),
            false => Err(OpenError::ShardsAfterSplit { set: set.to_owned(), created, current, asked }),
        }
    }

    pub(crate) fn get(&self, id: ShardId) -> Option<&Entry> {
        self.entries.get(id.index as usize).filter(|entry| entry.id == id)
    }

    /// The next generation, with `added` in place of `removed`.
    pub(crate) fn replace(&self, removed: &[ShardId], added: &[Entry]) -> Layout {
        let kept = self.entries.iter().filter(|entry| !removed.contains(&entry.id));
        let mut entries: Vec<Entry> = kept.chain(added).copied().collect();
        entries.sort_by_key(|entry| entry.id);
        let highest = self.highest.max(entries.len() as u32);
        Layout { generation: self.generation + 1, created: self.created, highest, entries }
    }

    /// Returns `None` unless the indexes have no gap and each hash is in exactly one range.
    pub(crate) fn parse(text: &str) -> Option<Layout> {
        let mut parts = text.split(';');
        let head: Vec<u32> = parts.next()?.split(' ').map(|word| word.parse().ok()).collect::<Option<_>>()?;
        let [generation, created, highest] = head[..] else { return None };
        let entries: Vec<Entry> = parts.map(Entry::parse).collect::<Option<_>>()?;
        let mut ranges: Vec<(i64, i64)> = entries.iter().map(|entry| entry.range).collect();
        ranges.sort_unstable();
        let end = ranges.iter().try_fold(i128::from(i64::MIN), |next, &(first, last)| {
            (i128::from(first) == next && first <= last).then(|| i128::from(last) + 1)
        });
        let is_valid = end == Some(i128::from(i64::MAX) + 1)
            && (0..).zip(&entries).all(|(index, entry)| entry.id.index == index)
            && [1, created, entries.len() as u32, highest, limits::SHARDS_MAX].is_sorted();
        is_valid.then_some(Layout { generation, created, highest, entries })
    }
}

impl fmt::Display for Layout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.generation, self.created, self.highest)?;
        self.entries.iter().try_for_each(|entry| write!(f, ";{entry}"))
    }
}

#[cfg(test)]
mod tests {
    use seawall_policy::placement::spread::Spread;

    use super::*;

    fn split(layout: &Layout, index: usize) -> Layout {
        let (parent, generation) = (layout.entries[index], layout.generation + 1);
        let indexes = [parent.id.index, layout.entries.len() as u32];
        let half = |(index, range)| Entry {
            id: ShardId { index, generation },
            range,
            switch: 7,
            parent: Some(Parent { index: parent.id.index, position: Position(9) }),
        };
        let halves: Vec<Entry> = indexes.into_iter().zip(parent.halves().unwrap()).map(half).collect();
        layout.replace(&[parent.id], &halves)
    }

    proptest::proptest! {
        #[test]
        fn repeated_splits_keep_every_hash_in_one_shard(created in 1u32..6, picks: [u8; 12], hk: i64) {
            let mut layout = Layout::original(created);
            for pick in picks {
                layout = split(&layout, usize::from(pick) % layout.entries.len());
                proptest::prop_assert_eq!(Layout::parse(&layout.to_string()), Some(layout.clone()));
                let placement = Placement::new(Spread::Ranges, &layout);
                let (first, last) = layout.entries[placement.shard_of(hk) as usize].range;
                proptest::prop_assert!((first..=last).contains(&hk));
                for Entry { id, range: (first, last), .. } in &layout.entries {
                    proptest::prop_assert_eq!([*first, *last].map(|hk| placement.shard_of(hk)), [id.index; 2]);
                    proptest::prop_assert_eq!(placement.hk_min(id.index), *first);
                }
            }
        }
    }

    #[test]
    fn layout_with_a_gap_is_rejected() {
        let mut layout = split(&Layout::original(1), 0);
        layout.entries[1].range.0 += 1;
        assert_eq!(Layout::parse(&layout.to_string()), None);
        assert_eq!(Layout::parse("1 1 1"), None);
    }

    #[test]
    fn only_a_shards_own_names_parse() {
        let parse = |name| ShardId::parse(name, "links", '-').map(|id| (id.index, id.generation));
        assert_eq!([parse("links-3"), parse("links-3-g2")], [Some((3, 0)), Some((3, 2))]);
        assert!(
            ["links-03", "links-3-g0", "links-3-old", "linksx-3"].iter().all(|name| parse(name).is_none())
        );
    }
}
