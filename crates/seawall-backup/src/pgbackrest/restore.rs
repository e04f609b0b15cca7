//! Restores a backup and replays the WAL to a target.

use std::fs;
use std::path::Path;

use seawall_policy::Wall;

use super::process::Runner;
use super::server::{PrivateServer, Server, failure};
use super::shards::{self, Sets};
use super::wal::Segment;
use super::{Backup, Error, Info, PgBackRest};

/// The most processes that copy files. More gain little on one disk.
const PROCESSES_MAX: usize = 4;

/// The state to restore.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    /// Everything that was archived.
    Latest,
    /// The commits up to this time.
    Time(Wall),
    /// The end of the backup with this label. It needs none of the WAL that expires.
    Backup(String),
}

/// The result of a restore.
#[derive(Debug, Clone)]
pub struct Restored {
    /// The backup that it started from.
    pub backup: Backup,
    /// The time of the last commit that was replayed, as PostgreSQL prints it.
    pub last_commit: Option<String>,
}

/// The stages of a restore or a verification.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    Checksums,
    Copying,
    Replaying,
    Checking,
}

pub(super) struct Plan {
    pub(super) backup: Backup,
    target: Target,
    timeline: u32,
    /// The last segment of the archive, or the first that is missing.
    end: Result<Segment, Segment>,
}

impl PgBackRest {
    /// Restores into the empty directory `data_dir`, and leaves a promoted, cleanly stopped server whose shards have a
    /// new history. After an error the directory is empty again.
    pub fn restore(
        &self,
        data_dir: &Path,
        target: &Target,
        sets: Sets,
        report: &dyn Fn(Stage),
    ) -> Result<Restored, Error> {
        let data_dir = &std::path::absolute(data_dir).map_err(Error::io("find", data_dir))?;
        if fs::read_dir(data_dir).is_ok_and(|mut entries| entries.next().is_some()) {
            return Err(Error::NotEmpty(data_dir.clone()));
        }
        let runner = Runner::new(&[data_dir, &self.config.postgres.data_dir], self.runner.stop.clone())?;
        let this = PgBackRest { runner, ..self.clone() };
        let plan = this.plan(&this.info()?, target)?;
        this.runner.create_dir(data_dir)?;
        // Of two restores into one directory, the one that fails must not delete the other's files.
        let lock = fs::File::open(data_dir).map_err(Error::io("read", data_dir))?;
        if lock.try_lock().is_err()
            || fs::read_dir(data_dir).is_ok_and(|mut entries| entries.next().is_some())
        {
            return Err(Error::NotEmpty(data_dir.clone()));
        }
        let restore = || {
            let (private, last_commit) = this.recover(&plan, data_dir, None, report)?;
            report(Stage::Checking);
            shards::start_new_history(&Server::find(&this.runner, data_dir)?, sets, self.clock.wall())?;
            private.stop().map(|()| Restored { backup: plan.backup.clone(), last_commit })
        };
        restore().inspect_err(|_| empty(data_dir))
    }

    pub(super) fn plan(&self, info: &Info, target: &Target) -> Result<Plan, Error> {
        let first = info.continuous().first().ok_or(Error::NoBackup)?;
        let until = match target {
            Target::Latest => None,
            Target::Time(time) => Some(*time),
            Target::Backup(label) => {
                let backup = info.find(label)?.clone();
                let (timeline, end) = (backup.wal.1.timeline, Ok(backup.wal.1));
                return Ok(Plan { backup, target: target.clone(), timeline, end });
            }
        };
        let too_early =
            || until.map_or(Error::NoBackup, |until| Error::TooEarly { until, earliest: first.time });
        let earlier = || info.continuous().iter().rev().filter(|b| until.is_none_or(|until| b.time <= until));
        let newest = earlier().next().ok_or_else(too_early)?;
        let archive = self.archive(info, &newest.archive)?;
        let timeline = archive.timeline_at(until, newest);
        let usable = earlier().find(|b| b.archive == newest.archive && archive.leads_to(b, timeline));
        let backup = usable.ok_or_else(too_early)?.clone();
        match archive.end(&backup, timeline) {
            Err(missing) if until.is_none() => Err(Error::MissingWal(missing.to_string())),
            end => Ok(Plan { backup, target: target.clone(), timeline, end }),
        }
    }

    /// Copies the backup and recovers it. A scratch copy has a directory for its `tablespaces`, and is not synced.
    /// Returns the promoted server and the time of its last commit.
    pub(super) fn recover(
        &self,
        plan: &Plan,
        data_dir: &Path,
        tablespaces: Option<&Path>,
        report: &dyn Fn(Stage),
    ) -> Result<(PrivateServer, Option<String>), Error> {
        report(Stage::Copying);
        self.runner.create_dir(&self.config.postgres.work_dir)?;
        let mut args = vec![
            format!("--pg1-path={}", data_dir.display()),
            format!("--set={}", plan.backup.label),
            format!("--spool-path={}", self.config.postgres.work_dir.join("spool").display()),
            // No recovery settings are left in the directory, where they would affect its future standbys.
            "--type=none".to_owned(),
        ];
        args.push(match tablespaces {
            Some(dir) => format!("--tablespace-map-all={}", dir.display()),
            None => {
                let cores = std::thread::available_parallelism().map_or(1, usize::from);
                format!("--process-max={}", cores.min(PROCESSES_MAX))
            }
        });
        self.run("restore", &args)?;

        report(Stage::Replaying);
        let mut settings = vec![
            ("restore_command", "\"$SEAWALL_PGBACKREST\" --no-config archive-get %f \"%p\"".to_owned()),
            ("recovery_target_action", "promote".to_owned()),
            ("recovery_target_timeline", plan.timeline.to_string()),
            ("fsync", tablespaces.is_none().to_string()),
        ];
        settings.extend(match &plan.target {
            Target::Latest => None,
            // The setting does not accept `Z`.
            Target::Time(time) => {
                Some(("recovery_target_time", time.to_string().replace('Z', "+00").replace('T', " ")))
            }
            Target::Backup(_) => Some(("recovery_target", "immediate".to_owned())),
        });
        let mut env = self.environment();
        env.push(("PGBACKREST_PG1_PATH".to_owned(), data_dir.display().to_string()));
        env.push(("SEAWALL_PGBACKREST".to_owned(), self.program.display().to_string()));
        let mut server = PrivateServer::start(&self.runner, data_dir, &settings, env)?;
        let (is_promoted, log) = server.recover()?;
        Ok((server, judge(plan, is_promoted, &log)?))
    }
}

/// Decides from the server's log whether the recovery reached its target, and returns the time of its last commit.
fn judge(plan: &Plan, is_promoted: bool, log: &str) -> Result<Option<String>, Error> {
    let after = |marker: &str| Some(log.rsplit_once(marker)?.1.lines().next()?.trim().to_owned());
    let last_commit = after("last completed transaction was at log time ");
    let was_read = |segment: Segment| log.contains(&format!("restored log file \"{segment}\""));
    // To PostgreSQL, a segment that cannot be fetched is the end of the log.
    let unreadable = after("unable to get ").map(|name| name.trim_end_matches(':').to_owned());
    let ended_early = log.contains("recovery ended before configured recovery target was reached");
    match (&plan.target, plan.end) {
        (Target::Latest, Ok(end)) if is_promoted && !was_read(end) => {
            Err(Error::MissingWal(unreadable.unwrap_or(format!("{end} or an earlier one"))))
        }
        _ if is_promoted => Ok(last_commit),
        (Target::Time(until), Ok(end)) if ended_early && was_read(end) => {
            Err(Error::NotReached { until: *until, last: last_commit })
        }
        (_, Err(missing)) if ended_early => Err(Error::MissingWal(unreadable.unwrap_or(missing.to_string()))),
        _ => Err(unreadable.map_or_else(|| failure(log), Error::MissingWal)),
    }
}

/// Deletes a failed restore, which could otherwise be started and taken for a complete one.
fn empty(dir: &Path) {
    for path in fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()) {
        if let Err(error) = fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)) {
            tracing::warn!(path = %path.display(), %error, "cannot delete part of a failed restore");
        }
    }
}
