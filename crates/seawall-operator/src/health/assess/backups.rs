//! Whether a restore would give everything back.

use super::Findings;
use crate::health::database::{BackupRecord, Reading};
use crate::health::{Level, Observation, checks, format_millis};

/// In milliseconds. A new server archives before `seawall backup setup` has run, and retries once a minute.
const ARCHIVE_GRACE: i64 = 2 * 60_000;
/// From a server's start to its first backup.
const FIRST_BACKUP_GRACE: i64 = 10 * 60_000;
/// A full backup or a test restore of a large database takes hours.
const LATE_MAX: i64 = 86_400_000;

pub(super) fn check(seen: &Observation, found: &mut Findings) {
    let reported = seen.backups();
    for backups in &reported {
        if let Some(problem) = backups.problem {
            let message = format!("backups of {} on {}: {problem}", backups.source, backups.host);
            found.add(checks::BACKUP_FAILING, Level::DataAtRisk, &backups.host, message);
        }
    }

    // A single machine has no backups at its first start, which is no reason for an alarm.
    let mut lacking =
        Vec::from_iter(seen.processes().filter(|(_, process)| process.lacks_backups).map(|(host, _)| host));
    lacking.dedup();
    if !lacking.is_empty() && seen.hosts().len() > 1 {
        let message = format!("the data directory is not backed up on {}", lacking.join(", "));
        found.add(checks::BACKUP_OFF, Level::Warning, "data", message);
    }

    // Release 0.2.0 leaves no record in the database, and its metrics do not say which one they describe.
    let is_in_metrics =
        seen.databases.len() == 1 && reported.iter().any(|backups| backups.source == "postgres");
    for database in &seen.databases {
        let Some(primary) = database.primary() else { continue };
        let name = &database.name;
        check_archiver(name, primary, found);
        if let Some(record) = primary.backups() {
            check_record(name, primary, &record, found);
            check_schedule(name, primary, &record, found);
        } else if !is_in_metrics {
            let message = format!("no backup of the database {name} is known");
            found.add(checks::POSTGRES_BACKUP_UNKNOWN, Level::Unknown, name, message);
        }
    }
}

fn check_archiver(name: &str, primary: &Reading, found: &mut Findings) {
    // A failure while the clock was ahead would otherwise look newer than every success since.
    let failed = primary.archive_failed.filter(|time| *time <= primary.now);
    if primary.is_archiving && failed > primary.archived {
        // The statistics survive a clean restart, and the time that the server was stopped does not count.
        let duration = primary.age(primary.archived.unwrap_or(0).max(primary.started));
        let level = if duration > ARCHIVE_GRACE { Level::DataAtRisk } else { Level::Warning };
        let message =
            format!("the database {name} has failed to archive its WAL for {}", format_millis(duration));
        found.add(checks::POSTGRES_BACKUP_FAILING, level, name, message);
    }
}

fn check_record(name: &str, primary: &Reading, record: &BackupRecord, found: &mut Findings) {
    let is_new = primary.age(primary.started) < FIRST_BACKUP_GRACE;
    let (level, problem) = match record {
        _ if !primary.is_archiving => (Level::DataAtRisk, "no longer archives its WAL"),
        BackupRecord { has_verify_failed: true, .. } => (Level::DataAtRisk, "failed its last test restore"),
        BackupRecord { is_stalled: true, .. } => {
            (Level::DataAtRisk, "has changes that do not reach its backups")
        }
        BackupRecord { last_backup: None, .. } if is_new => (Level::Warning, "awaits its first backup"),
        BackupRecord { last_backup: None, .. } => (Level::DataAtRisk, "has no backup"),
        _ => return,
    };
    found.add(checks::POSTGRES_BACKUP_FAILING, level, name, format!("the database {name} {problem}"));
}

fn check_schedule(name: &str, primary: &Reading, record: &BackupRecord, found: &mut Findings) {
    for (what, last, every) in [
        ("backup", record.last_backup, record.backup_every),
        ("test restore", record.verified.or(record.first_backup), record.verify_every),
    ] {
        let age = last.map_or(0, |time| primary.age(time));
        if every > 0 && age - every > LATE_MAX {
            let message = format!("the database {name} has had no {what} for {}", format_millis(age));
            found.add(checks::POSTGRES_BACKUP_OVERDUE, Level::Warning, name, message);
        }
    }
}
