//! The number of links by owner, domain and tag. `hk` is the shard-key hash.
//!
//! Only the [indexer](super::indexer) writes the counts, so creates share no row. A read corrects them by the pending
//! links. A split leaves them with the lower half, and the upper one records its changes from zero, so only the sum over
//! all shards has a meaning.

use std::collections::BTreeMap;

use seawall_policy::priority::Priority;
use seawall_store::limits::ROWS_MAX;
use seawall_store::{Op, Sql, Value};

use super::indexer::is_pending;
use super::segment::LINKS_MAX;
use super::{Storage, StorageError, Term};

/// With this many pending links on a shard, the indexer is behind.
const PENDING_MAX: i64 = 2 * LINKS_MAX as i64;
/// In place of a tag's digest: all links.
const ANY_TAG: i64 = 0;

/// What a link counts under: `OWNER@DOMAIN TAGS`, of which the first word is its scope. NULL if it is deleted.
/// The engines have no common function that finds a character, so `ltrim` removes what precedes the `@`.
macro_rules! group {
    () => {
        "CASE WHEN deleted_at IS NULL THEN coalesce(owner, '')
             || CASE WHEN code LIKE '%@%' THEN ltrim(code, replace(code, '@', '')) ELSE '' END
             || ' ' || coalesce(tags, '[]') END"
    };
}
pub(super) use group;

/// One statement, so that it sees a link either before or after the indexer has counted it.
const READ: Sql = Sql {
    name: "count links",
    text: concat!(
        "SELECT links, scope, NULL, NULL FROM links_counts WHERE tag = $1 AND links <> 0
         UNION ALL SELECT COUNT(*), NULL, counted_as, belongs_in FROM (SELECT counted_as, ",
        group!(),
        " AS belongs_in FROM links WHERE ",
        is_pending!(),
        " ORDER BY created_at DESC LIMIT $2) AS pending GROUP BY counted_as, belongs_in LIMIT $3"
    ),
};
const ADD: Sql = Sql {
    name: "change a count of links",
    text: "INSERT INTO links_counts (hk, tag, scope, links) VALUES ($1, $2, $3, $4)
           ON CONFLICT (hk, tag, scope) DO UPDATE SET links = links_counts.links + $4",
};

/// Differences in the number of links, by tag and scope.
#[derive(Default)]
pub(super) struct Changes(BTreeMap<(i64, String), i64>);

impl Changes {
    pub(super) fn add(&mut self, group: &str, links: i64) -> Result<(), StorageError> {
        let Some((scope, tags)) = group.split_once(' ') else { return Ok(()) };
        let tags: Vec<String> =
            serde_json::from_str(tags).map_err(|error| StorageError::Failed(error.to_string()))?;

        for tag in tags.iter().map(|tag| digest(tag)).chain([ANY_TAG]) {
            self.add_row(tag, scope, links);
        }
        Ok(())
    }

    fn add_row(&mut self, tag: i64, scope: &str, links: i64) {
        *self.0.entry((tag, scope.to_owned())).or_default() += links;
    }

    pub(super) fn rows(&self) -> usize {
        self.0.len()
    }

    pub(super) fn into_ops(self, hk: i64) -> impl Iterator<Item = Op> {
        let changed = self.0.into_iter().filter(|(_, links)| *links != 0);
        changed.map(move |((tag, scope), links)| {
            Op::any(&ADD, vec![hk.into(), tag.into(), scope.into(), links.into()])
        })
    }
}

fn digest(tag: &str) -> i64 {
    Term::tag(tag).digest().cast_signed()
}

impl Storage {
    /// The number of links that have `owner` and `tag`, where given, on each domain. The default one is empty. `None`
    /// while the indexer is behind, or if a shard has more counts than a read can return.
    pub async fn count_by_domain(
        &self,
        owner: Option<&str>,
        tag: Option<&str>,
    ) -> Result<Option<BTreeMap<String, i64>>, StorageError> {
        let wanted = tag.map_or(ANY_TAG, digest);
        let mut sum = Changes::default();

        for shard in 0..self.shards.len() {
            let args = [wanted, PENDING_MAX, ROWS_MAX as i64].map(Value::Int).to_vec();
            let rows = self.read(Priority::P3, self.shards.get(shard), &READ, args).await?.rows;

            let mut pending = 0;
            for row in &rows {
                let links = row.int(0)?;
                if let Some(scope) = row.opt_text(1)? {
                    sum.add_row(wanted, scope, links);
                } else {
                    pending += links;
                    sum.add(row.opt_text(2)?.unwrap_or_default(), -links)?;
                    sum.add(row.opt_text(3)?.unwrap_or_default(), links)?;
                }
            }
            if pending == PENDING_MAX || rows.len() == ROWS_MAX {
                return Ok(None);
            }
            sum.0.retain(|(tag, _), _| *tag == wanted);
        }

        let mut counts = BTreeMap::<String, i64>::new();
        for ((_, scope), links) in sum.0 {
            let (key, domain) = scope.split_once('@').unwrap_or((scope.as_str(), ""));
            if owner.is_none_or(|owner| owner == key) {
                *counts.entry(domain.to_owned()).or_default() += links;
            }
        }
        Ok(Some(counts))
    }
}
