//! The backups in the repository, as `pgbackrest info` reports them.
//!
//! Seawall keeps its own state in their annotations, so every host sees it and it survives a failover.

use std::collections::BTreeMap;

use seawall_policy::Wall;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::Error;
use super::process::summary;
use super::stamp::Stamp;
use super::tip::{TakeOver, Tip};
use super::wal::{Archive, Segment, parse_lsn};
use crate::catalog::Hold;

/// Followed by the name of a legal hold; its period in JSON. A backup that carries one never expires.
pub(super) const HOLD: &str = "seawall-hold-";
/// When a verification last passed, in milliseconds since 1970.
pub(super) const VERIFIED: &str = "seawall-verified";
/// The WAL between the backups before this one has expired.
pub(super) const WAL_START: &str = "seawall-wal-start";
/// Its [`Stamp`], in JSON.
pub(super) const STAMP: &str = "seawall-stamp";
/// The [`Tip`] when it began, in JSON.
pub(super) const FOUND: &str = "seawall-tip";
/// The last [`TakeOver`] while it was the newest backup, in JSON.
pub(super) const TAKE_OVER: &str = "seawall-take-over";

/// What a backup copies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    Full,
    /// The files changed since the last full backup.
    Diff,
    /// The files changed since the last backup of any kind.
    Incr,
}

impl Kind {
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Kind::Full => "full",
            Kind::Diff => "diff",
            Kind::Incr => "incr",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Backup {
    /// pgBackRest's name for it.
    pub label: String,
    pub kind: Kind,
    /// When it started. This decides its day, week and month.
    pub started: Wall,
    /// The earliest time that it can be restored to.
    pub time: Wall,
    /// The size of the database.
    pub database_bytes: u64,
    /// What it added to the repository.
    pub stored_bytes: u64,
    pub verified: Option<Wall>,
    pub(super) holds: BTreeMap<String, Hold>,
    /// The backup that it builds on.
    pub(super) prior: Option<String>,
    pub(super) is_wal_start: bool,
    pub(super) has_page_errors: bool,
    /// The directory of its WAL, which changes with the major version.
    pub(super) archive: String,
    /// The WAL that makes it consistent.
    pub(super) wal: (Segment, Segment),
    pub(super) lsn: (u64, u64),
    pub(super) stamp: Stamp,
    pub(super) found: Tip,
    pub(super) take_over: TakeOver,
}

impl Backup {
    pub(super) fn timeline(&self) -> u32 {
        self.wal.1.timeline
    }
}

/// All backups, oldest first. pgBackRest refuses a label that does not sort last, so no clock can change the order.
#[derive(Debug, Clone, Default)]
pub struct Info {
    pub backups: Vec<Backup>,
    /// The highest timeline that has an archived segment.
    pub(super) timeline: u32,
}

impl Info {
    /// The backups from whose first on all WAL is kept.
    #[must_use]
    pub fn continuous(&self) -> &[Backup] {
        &self.backups[self.backups.iter().rposition(|backup| backup.is_wal_start).unwrap_or(0)..]
    }

    /// The backup from which on all WAL that leads to `timeline` is kept. `archive` lists the archive directory `id`.
    pub(super) fn first_leading_to(&self, id: &str, archive: &Archive, timeline: u32) -> Option<&Backup> {
        self.continuous().iter().find(|backup| backup.archive == id && archive.leads_to(backup, timeline))
    }

    /// When a verification last passed.
    #[must_use]
    pub fn verified(&self) -> Option<Wall> {
        self.backups.iter().rev().find_map(|backup| backup.verified)
    }

    /// The legal holds, by name.
    pub fn holds(&self) -> impl Iterator<Item = (&String, &Hold)> {
        self.backups.iter().flat_map(|backup| &backup.holds)
    }

    pub(super) fn find(&self, label: &str) -> Result<&Backup, Error> {
        let found = self.backups.iter().find(|backup| backup.label == label);
        found.ok_or_else(|| Error::UnknownBackup(label.to_owned()))
    }

    pub(super) fn parse(json: &str) -> Result<Info, Error> {
        let invalid = |reason: String| Error::Output { command: "pgbackrest info", reason };
        // With a wrong passphrase, its message has the decrypted bytes without escapes.
        let json = &json.replace(char::is_control, "");
        let [stanza]: [RawStanza; 1] = serde_json::from_str(json).map_err(|e| invalid(e.to_string()))?;
        // 1 and 2: there is no stanza, or no backup, yet. The exit code is 0 in any case.
        if let Some(repo) = stanza.repo.iter().find(|repo| repo.status.code > 2) {
            return Err(Error::Repository(summary(&repo.status.message)));
        }
        let backups = stanza.backup.iter().map(|raw| {
            raw.convert(&stanza.db).ok_or_else(|| invalid(format!("backup {} is incomplete", raw.label)))
        });
        let newest = stanza.archive.last().and_then(|archive| Segment::parse(archive.max.as_deref()?));
        Ok(Info { backups: backups.collect::<Result<_, _>>()?, timeline: newest.map_or(0, |s| s.timeline) })
    }
}

#[derive(Deserialize)]
struct RawStanza {
    archive: Vec<RawArchive>,
    backup: Vec<RawBackup>,
    db: Vec<RawDatabase>,
    #[serde(default)]
    repo: Vec<RawRepo>,
}

#[derive(Deserialize)]
struct RawArchive {
    max: Option<String>,
}

#[derive(Deserialize)]
struct RawDatabase {
    id: u32,
    #[serde(default)]
    version: String,
}

#[derive(Deserialize)]
struct RawRepo {
    status: RawStatus,
}

#[derive(Deserialize)]
struct RawStatus {
    code: u32,
    message: String,
}

#[derive(Deserialize)]
struct RawBackup {
    label: String,
    #[serde(rename = "type")]
    kind: Kind,
    prior: Option<String>,
    #[serde(default)]
    annotation: BTreeMap<String, String>,
    #[serde(default)]
    error: bool,
    database: RawDatabase,
    timestamp: Range<i64>,
    archive: Range<String>,
    lsn: Range<String>,
    info: serde_json::Value,
}

#[derive(Deserialize)]
struct Range<T> {
    start: T,
    stop: T,
}

impl RawBackup {
    /// An invalid annotation counts as absent, so that it blocks no restore.
    fn parsed<T: DeserializeOwned>(&self, key: &str) -> Option<T> {
        serde_json::from_str(self.annotation.get(key)?).ok()
    }

    fn convert(&self, databases: &[RawDatabase]) -> Option<Backup> {
        let database = databases.iter().find(|database| database.id == self.database.id)?;
        let holds = self.annotation.iter().filter_map(|(key, json)| Some((key.strip_prefix(HOLD)?, json)));
        let started = Wall(self.timestamp.start.checked_mul(1000)?);
        let stamp = self.parsed(STAMP).unwrap_or(Stamp::trusting(started));

        Some(Backup {
            label: self.label.clone(),
            kind: self.kind,
            started,
            // pgBackRest rounds down to the second.
            time: stamp.floor(Wall(self.timestamp.stop.checked_add(1)?.checked_mul(1000)?)),
            database_bytes: self.info["size"].as_u64()?,
            stored_bytes: self.info["repository"]["delta"].as_u64()?,
            holds: holds
                .map(|(name, json)| Some((name.to_owned(), serde_json::from_str(json).ok()?)))
                .collect::<Option<_>>()?,
            verified: self.annotation.get(VERIFIED).and_then(|time| time.parse().ok()).map(Wall),
            prior: self.prior.clone(),
            is_wal_start: self.annotation.contains_key(WAL_START),
            has_page_errors: self.error,
            archive: format!("{}-{}", database.version, database.id),
            wal: (Segment::parse(&self.archive.start)?, Segment::parse(&self.archive.stop)?),
            lsn: (parse_lsn(&self.lsn.start)?, parse_lsn(&self.lsn.stop)?),
            stamp,
            found: self.parsed(FOUND).unwrap_or_default(),
            take_over: self.parsed(TAKE_OVER).unwrap_or_default(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrong_passphrase_is_named_without_its_garbage() {
        let message = "[FormatError] unable to load info file 'backup.info': \u{1}\u{fffd}";
        let json = format!(
            r#"[{{"archive":[],"backup":[],"db":[],"repo":[{{"status":{{"code":99,"message":"{message}"}}}}]}}]"#
        );
        let error = Info::parse(&json).unwrap_err().to_string();
        assert!(error.contains("passphrase_file is wrong") && error.is_ascii(), "{error}");
    }
}
