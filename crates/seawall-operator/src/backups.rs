//! Reads the state of a host's scheduled backups from its metrics.

use std::time::Duration;

use seawall_policy::{Wall, duration};
use serde::Serialize;

/// As for the alert `SeawallBackupBehind`.
const LAG_SECONDS_MAX: u64 = 300;

/// The gauges, after `seawall_backup_`, that are above 0 while the backups cannot be relied on: name, further labels and
/// meaning. The first that applies is shown.
const PROBLEMS: [(&str, &str, &str); 7] = [
    (
        "blocked",
        ",reason=\"held\"",
        "waiting for the installation that holds the backup location; to replace it, run `seawall installation take-over`",
    ),
    ("blocked", ",reason=\"superseded\"", "a restored copy has taken the backup location over, see the log"),
    ("blocked", ",reason=\"stale\"", "this data directory is older than its backups, see the log"),
    ("blocked", ",reason=\"foreign\"", "the backup location belongs to another installation, see the log"),
    ("uncovered_parts", "", "a part of the installation is in no backup; run `seawall backup verify`"),
    ("uploads_missing", "", "uploaded files are in no backup; run `seawall backup verify`"),
    ("verify_problems", "", "the last test restore failed; run `seawall backup verify`"),
];
const BEHIND: &str = "changes are not being backed up, see the log";

/// The backups of one source. An age is in seconds, and absent if that has never happened.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Backups {
    pub host: String,
    pub source: &'static str,
    pub archived_age: Option<u64>,
    pub verified_age: Option<u64>,
    pub is_behind: bool,
    /// Why a restore would not give everything back.
    pub problem: Option<&'static str>,
}

impl Backups {
    /// From the text of `/metrics`.
    pub fn from_metrics(host: &str, page: &str, now: Wall) -> Vec<Backups> {
        let value = |series: &str| {
            page.lines().find_map(|line| line.strip_prefix(series)?.trim().parse::<u64>().ok())
        };
        let of_source = |source| {
            let timestamp =
                |name| value(&format!("seawall_backup_{name}_timestamp_seconds{{source=\"{source}\"}}"));
            let age = |seconds: u64| (seconds > 0).then(|| (now.0 as u64 / 1000).saturating_sub(seconds));
            let archived_age = age(timestamp("archived")?);
            let failures =
                value(&format!("seawall_backup_failures_total{{source=\"{source}\",operation=\"archive\"}}"));
            // Without a failure, the first snapshot is still on its way.
            let is_behind = archived_age.map_or(failures > Some(0), |age| age > LAG_SECONDS_MAX);
            let verified_age = timestamp("verified").and_then(age);

            let raised = PROBLEMS.iter().find(|(name, labels, _)| {
                value(&format!("seawall_backup_{name}{{source=\"{source}\"{labels}}}")) > Some(0)
            });
            let problem = raised.map(|(.., meaning)| *meaning).or(is_behind.then_some(BEHIND));
            Some(Backups { host: host.to_owned(), source, archived_age, verified_age, is_behind, problem })
        };
        ["data", "postgres"].into_iter().filter_map(of_source).collect()
    }

    pub fn line(&self) -> String {
        let ago = |seconds| format!("{} ago", duration::format(Duration::from_secs(seconds)));
        let [archived, verified] =
            [self.archived_age, self.verified_age].map(|age| age.map_or("never".into(), ago));
        format!("backups ({}) on {}: archived {archived}, verified {verified}", self.source, self.host)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archive_is_behind_when_it_is_old_or_has_only_failed() {
        for (archived, failures, is_behind) in [(999, 3, false), (600, 0, true), (0, 0, false), (0, 1, true)]
        {
            let page = format!(
                "seawall_backup_archived_timestamp_seconds{{source=\"data\"}} {archived}\n\
                 seawall_backup_failures_total{{source=\"data\",operation=\"archive\"}} {failures}\n"
            );
            let found = Backups::from_metrics("a", &page, Wall(1_000_000));
            assert_eq!(
                found.iter().map(|backups| backups.is_behind).collect::<Vec<_>>(),
                [is_behind],
                "{page}"
            );
        }
    }
}
