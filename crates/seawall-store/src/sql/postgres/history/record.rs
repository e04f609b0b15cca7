//! What a shard stores in `sw_meta` so that lost commits can be noticed. Older builds ignore these entries.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::history;
use crate::sql::postgres::transaction::Abort;
use crate::sql::schema::ShardMeta;

/// Metadata key: the [`Lineage`] that the shard's history was last confirmed on.
pub(super) const LINEAGE: &str = "server_lineage";
/// Metadata key: the schema that these entries were written for. A split copies them to others, where they are void.
pub(super) const SCHEMA: &str = "server_schema";
/// Metadata key: earlier lineages of this history, newest first, each with the [`Mark`] at which it ended.
pub(super) const FORKS: &str = "server_forks";
/// Metadata key: the number of commits, and the position after the last one that was counted.
pub(super) const COMMITS: &str = "server_commits";
/// Prefix of one metadata key for each process that uses the shard. The value is the time of its last heartbeat,
/// followed by the lineage that it has vouched for, if any.
pub(super) const PROCESS: &str = "server_process_";

/// Earlier lineages kept. A process that has missed more promotions than this starts a new history.
const FORKS_MAX: usize = 8;

/// A database on one timeline of one cluster. Within a lineage, commits are never lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Lineage {
    /// The system identifier, the timeline and the database's OID. Each is 0 where the server does not tell.
    pub(super) system: i64,
    pub(super) timeline: i64,
    pub(super) database: i64,
}

impl Lineage {
    pub(super) fn parse(text: &str) -> Option<Lineage> {
        let mut parts = text.split('/').map(|part| part.parse().ok());
        Some(Lineage { system: parts.next()??, timeline: parts.next()??, database: parts.next()?? })
    }

    /// Unknown parts match anything, or database users with different privileges would never agree.
    pub(super) fn matches(self, other: Lineage) -> bool {
        [(self.system, other.system), (self.timeline, other.timeline), (self.database, other.database)]
            .into_iter()
            .all(|(a, b)| a == b || a == 0 || b == 0)
    }

    /// Whether exactly one promotion lies between `earlier` and this.
    pub(super) fn follows(self, earlier: Lineage) -> bool {
        earlier.timeline != 0 && self.timeline == earlier.timeline + 1 && self.system == earlier.system
    }
}

impl fmt::Display for Lineage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.system, self.timeline, self.database)
    }
}

/// A point in a shard's commits. The position alone would miss claims and leases, which take none; the count alone
/// would miss the commits of older builds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Mark {
    pub(super) position: i64,
    pub(super) commits: i64,
}

impl Mark {
    /// From the shard's position and its [`COMMITS`] entry.
    pub(super) fn new(position: i64, entry: Option<&str>) -> Mark {
        Mark { position, commits: entry.and_then(|entry| number(entry, 0)).unwrap_or(0) }
    }

    pub(super) fn includes(self, other: Mark) -> bool {
        self.position >= other.position && self.commits >= other.commits
    }

    pub(super) fn raise_to(&mut self, other: Mark) {
        self.position = self.position.max(other.position);
        self.commits = self.commits.max(other.commits);
    }
}

/// The entries of one shard.
#[derive(Debug, Clone)]
pub(super) struct Record {
    pub(super) history: u64,
    /// `None` until a build that keeps these entries has used the shard.
    pub(super) lineage: Option<Lineage>,
    pub(super) forks: Vec<(Lineage, Mark)>,
    pub(super) mark: Mark,
    /// An older build made the last commit that took a position.
    pub(super) has_older_writer: bool,
    /// Each registered process, and the lineage that it has vouched for.
    pub(super) processes: Vec<(i64, Option<Lineage>)>,
}

impl Record {
    pub(super) fn new(mut meta: ShardMeta, schema: &str, position: i64) -> Record {
        if meta.0.get(SCHEMA).is_none_or(|stored| stored != schema) {
            meta.0.retain(|name, _| name == history::KEY);
        }
        let entry = |name: &str| meta.0.get(name).map(String::as_str);
        let fork = |text: &str| {
            let mark = Mark { position: number(text, 1)?, commits: number(text, 2)? };
            Some((Lineage::parse(text.split(' ').next()?)?, mark))
        };
        let process = |(name, value): (&String, &String)| {
            Some((
                name.strip_prefix(PROCESS)?.parse().ok()?,
                value.split(' ').nth(1).and_then(Lineage::parse),
            ))
        };
        Record {
            history: history::parse(entry(history::KEY)),
            lineage: entry(LINEAGE).and_then(Lineage::parse),
            forks: entry(FORKS).unwrap_or_default().split(',').filter_map(fork).collect(),
            mark: Mark::new(position, entry(COMMITS)),
            has_older_writer: entry(COMMITS).and_then(|entry| number(entry, 1)) != Some(position),
            processes: meta.0.iter().filter_map(process).collect(),
        }
    }

    /// Every lineage of this history, newest first, with the last of its commits that the shard has.
    pub(super) fn lineages(&self) -> impl Iterator<Item = (Lineage, Mark)> {
        self.lineage.map(|lineage| (lineage, self.mark)).into_iter().chain(self.forks.iter().copied())
    }

    /// The [`FORKS`] entry once the current lineage has ended.
    pub(super) fn next_forks(&self) -> String {
        let text = |(lineage, mark): (Lineage, Mark)| format!("{lineage} {} {}", mark.position, mark.commits);
        self.lineages().take(FORKS_MAX).map(text).collect::<Vec<_>>().join(",")
    }
}

/// A process that uses a shard. Times are the server's, in microseconds.
pub(crate) struct Registration {
    pub(crate) started_at: i64,
    pub(crate) renewed_at: i64,
}

pub(crate) fn registrations(meta: &ShardMeta) -> impl Iterator<Item = Registration> {
    meta.0.iter().filter_map(|(name, value)| {
        Some(Registration {
            started_at: number(name.strip_prefix(PROCESS)?, 0)?,
            renewed_at: number(value, 0)?,
        })
    })
}

fn number(text: &str, index: usize) -> Option<i64> {
    text.split(' ').nth(index)?.parse().ok()
}

pub(super) fn missing_row() -> Abort {
    Abort::Failed("the sw_shard row is missing".to_owned())
}
