//! Plans a split: chooses the shard, checks that it can be divided, and names its halves.
//! `hk` is the shard-key hash.

use seawall_policy::placement::spread::Spread;

use super::state::SetState;
use super::{Change, engine};
use crate::layout::{Found, ShardId};
use crate::limits;
use crate::moving::MoveError;
use crate::moving::table::Table;
use crate::sql::schema::spread;

impl SetState<'_> {
    /// The split that is left to do, or `None` if an earlier attempt has cut over.
    pub(super) fn plan_split(
        &self,
        shard: Option<u32>,
        to: Option<usize>,
    ) -> Result<Option<Change>, MoveError> {
        let (set, count) = (self.set, self.layout.entries.len() as u32);
        let refuse = |reason: String| Err(MoveError::Unsupported(reason));
        if to.is_some_and(|to| to >= self.job.databases.len()) {
            return refuse("the database for the upper half must be listed in store.url".to_owned());
        }
        let matches = |index: u32, halves: &[&Found]| {
            let is_elsewhere = halves.get(1).zip(to).is_some_and(|(upper, to)| upper.database != to);
            match shard.is_some_and(|shard| shard != index) || is_elsewhere {
                true => Err(MoveError::Pending { set: set.to_owned(), command: "split".to_owned() }),
                false => Ok(()),
            }
        };
        if let Some(parent) = self.retired().first() {
            return matches(parent.id.index, &self.successors(parent)).map(|()| None);
        }
        let source = match (self.active().find(|shard| !self.copies_of(shard).is_empty()), shard) {
            (Some(begun), _) => begun,
            (None, Some(index)) if index >= count => {
                return refuse(format!("{set} has no shard {index}; its shards are 0 to {}", count - 1));
            }
            (None, Some(index)) => self.survey.get(self.layout.entries[index as usize].id)?,
            (None, None) => self.largest()?,
        };
        let copies = self.copies_of(source);
        matches(source.id.index, &copies)?;
        if spread(&source.meta) != Spread::Ranges {
            return refuse(format!("{set} places its keys on a CRC-32 ring; only hash ranges can be split"));
        }
        if count >= limits::SHARDS_MAX || self.entry(source.id)?.halves().is_none() {
            return refuse(format!("a set has at most {} shards, of one hash or more", limits::SHARDS_MAX));
        }
        let is_divisible = |table: &Table| table.is_keyed_by_hash() || table.name.starts_with("sw_");
        if let Some(table) = self.tables(source)?.iter().find(|table| !is_divisible(table)) {
            return refuse(format!(
                "cannot divide table {}: its primary key does not start with hk",
                table.name
            ));
        }
        let generation = copies.first().map_or(self.layout.generation + 1, |copy| copy.id.generation);
        let database = to.or(copies.get(1).map(|upper| upper.database)).unwrap_or(source.database);
        let targets = vec![
            (ShardId { index: source.id.index, generation }, source.database),
            (ShardId { index: count, generation }, database),
        ];
        Ok(Some(Change { set: 0, source: source.id, targets }))
    }

    fn largest(&self) -> Result<&Found, MoveError> {
        let mut largest: Option<(u64, &Found)> = None;
        for shard in self.active() {
            let (_, bytes) = engine::usage(self.job, &shard.location, &[])?;
            largest = largest.filter(|(most, _)| *most >= bytes).or(Some((bytes, shard)));
        }
        Ok(largest.expect("a layout has a shard").1)
    }
}
