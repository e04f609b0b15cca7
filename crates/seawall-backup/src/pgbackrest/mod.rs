//! Backs up and restores PostgreSQL by configuring and driving pgBackRest.
//!
//! The server archives its write-ahead log (WAL) by itself, once [`PgBackRest::setup`] has told it where. Seawall
//! decides when to take which kind of backup and what expires (`retention`, `schedule`), finds and fills gaps in the WAL
//! (`wal`, `gaps`), keeps a restored copy from displacing the original (`handover`, `tip`), and recovers a restored
//! directory in a private server (`restore`, `verify`).
//!
//! Every method blocks, and runs its programs as the database's user (`process`).

mod config;
mod error;
mod gaps;
mod handover;
mod info;
mod listing;
mod process;
mod record;
mod replacement;
mod restore;
mod retention;
mod revocations;
mod schedule;
mod server;
mod setup;
mod shards;
mod stamp;
mod tip;
mod verify;
mod wal;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use seawall_net::host::chain;
use seawall_policy::{Clock, Wall};
use serde::Deserialize;
use serde_json::json;

use self::config::Options;
pub use self::config::{Postgres, validate};
pub use self::error::Error;
pub use self::info::{Backup, Info, Kind};
use self::process::Runner;
use self::record::Outcome;
pub use self::restore::{Restored, Stage, Target};
pub use self::schedule::Scheduler;
use self::server::Server;
pub use self::setup::Setup;
use self::setup::State;
pub use self::shards::Sets;
use self::stamp::Stamp;
pub use self::verify::Verification;
use self::wal::Archive;
use crate::catalog::Hold;
use crate::config::Config;
use crate::revocations::Credentials;

const LOCK_WAIT_MAX: Duration = Duration::from_secs(3600);
const LOCK_PAUSE: Duration = Duration::from_secs(2);

/// The backups of one PostgreSQL server and its standbys.
#[derive(Clone)]
pub struct PgBackRest {
    config: Config,
    options: Arc<Options>,
    program: PathBuf,
    runner: Runner,
    clock: Arc<dyn Clock>,
    /// The timeline that the user wants restored.
    along: Option<u32>,
    after_restore: Option<PathBuf>,
    credentials: &'static [Credentials],
}

impl PgBackRest {
    /// Reads the secrets and finds the program. Setting `stop` interrupts any operation.
    pub fn new(config: &Config, clock: Arc<dyn Clock>, stop: Arc<AtomicBool>) -> Result<PgBackRest, Error> {
        Ok(PgBackRest {
            options: Arc::new(Options::new(config, &|name| std::env::var(name).ok())?),
            program: process::find("pgbackrest", "pgbackrest", &[])?,
            runner: Runner::new(&[&config.postgres.data_dir, &config.postgres.work_dir], stop)?,
            config: config.clone(),
            clock,
            along: None,
            after_restore: None,
            credentials: &[],
        })
    }

    /// Makes restores follow `timeline`, if one is given.
    #[must_use]
    pub fn along(self, timeline: Option<u32>) -> PgBackRest {
        PgBackRest { along: timeline, ..self }
    }

    /// Makes restores end by running the SQL in `script`, if one is given.
    #[must_use]
    pub fn after_restore(self, script: Option<PathBuf>) -> PgBackRest {
        PgBackRest { after_restore: script, ..self }
    }

    /// Makes restores of an earlier moment repeat the later revocations of `credentials`.
    #[must_use]
    pub fn keeping_revocations(self, credentials: &'static [Credentials]) -> PgBackRest {
        PgBackRest { credentials, ..self }
    }

    /// Repeats `operation` while another has a lock that it needs, such as the scheduler's backup or verification.
    /// Calls `on_wait` before the first pause, and gives up after an hour.
    pub fn in_turn<T>(
        &self,
        on_wait: impl FnOnce(),
        operation: impl Fn(&PgBackRest) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let deadline = self.clock.now() + LOCK_WAIT_MAX;
        let mut on_wait = Some(on_wait);
        loop {
            match operation(self) {
                Err(error) if error.is_locked() && self.clock.now() < deadline => {}
                result => return result,
            }
            if let Some(on_wait) = on_wait.take() {
                on_wait();
            }
            // The next attempt notices a stop.
            std::thread::sleep(LOCK_PAUSE);
        }
    }

    /// Lists the backups.
    pub fn info(&self) -> Result<Info, Error> {
        Info::parse(&self.run("info", &["--output=json".to_owned()])?)
    }

    /// Takes a backup of the kind that is next in the calendar, or a full one.
    pub fn backup(&self, is_full: bool) -> Result<Backup, Error> {
        let server = self.server()?;
        let state = State::read(&server)?;
        if state.is_standby {
            return Err(Error::Standby);
        }
        self.require_setup(&state)?;

        let info = self.info()?;
        let tip = info.tip();
        tip.admit(state.timeline)?;
        // First, because nothing after a gap can be restored until the backup ends. A failure does not hold it up.
        let filled = self.fill_gaps(&info, &state);

        let now = self.clock.wall();
        let stamp = match info.backups.last() {
            Some(last) => last.stamp.next(now, self.config.snapshot_every),
            None => Stamp::trusting(now),
        };
        let kind = if is_full { Kind::Full } else { retention::next_kind(&info.backups, now, stamp) };
        let args = [
            format!("--type={}", kind.as_str()),
            "--compress-type=zst".to_owned(),
            format!("--annotation={}={}", info::STAMP, json!(stamp)),
            format!("--annotation={}={}", info::FOUND, json!(tip)),
            // A resumed backup keeps its label, which a wrong clock may have dated. `next_kind` guards only a full one.
            if kind == Kind::Full { "--resume" } else { "--no-resume" }.to_owned(),
        ];
        match self.run_on(&server, "backup", &args) {
            Err(Error::Failed { message, .. }) if message.contains("not later than latest backup") => {
                Err(Error::ClockBehind)
            }
            Err(error) => Err(error),
            Ok(_) => {
                let mut info = self.info()?;
                self.record(Outcome::Archiving, Some(&info));
                if let Err(error) = filled.or_else(|_| self.fill_gaps(&info, &state)) {
                    tracing::warn!(error = chain(&error), "cannot archive the WAL of an earlier primary");
                }
                info.backups.pop().ok_or(Error::NoBackup)
            }
        }
    }

    /// Deletes the backups and the WAL that have expired, and returns those backups.
    pub fn prune(&self, is_dry_run: bool) -> Result<Vec<Backup>, Error> {
        let info = self.info()?;
        info.require_uncontested()?;
        let plan = retention::plan(&info, &self.config.keep, self.clock.wall());
        if is_dry_run || info.backups.is_empty() {
            return Ok(plan.expired.into_iter().cloned().collect());
        }
        self.runner.create_dir(&self.config.postgres.work_dir)?;
        let mut deleted = Vec::new();
        // Newest first, because pgBackRest deletes a backup together with all that build on it.
        for backup in plan.expired.into_iter().rev() {
            // A hold may have been placed since.
            let current = self.info()?;
            if retention::plan(&current, &self.config.keep, self.clock.wall()).expired.contains(&backup) {
                self.run("expire", &[format!("--set={}", backup.label)])?;
                deleted.insert(0, backup.clone());
            }
        }
        if let Some(start) = plan.wal_start {
            self.expire_wal_before(&start.label)?;
        }
        Ok(deleted)
    }

    /// Older backups keep the segments that make them consistent.
    fn expire_wal_before(&self, label: &str) -> Result<(), Error> {
        let info = self.info()?;
        if !info.find(label)?.is_wal_start {
            self.annotate(label, info::WAL_START, "true")?;
        }
        let Some(count) = retention::wal_retention(&info.backups, label) else { return Ok(()) };
        let args =
            ["--repo1-retention-archive-type=incr".to_owned(), format!("--repo1-retention-archive={count}")];
        self.run("expire", &args).map(drop)
    }

    /// Places a legal hold. An existing one is not replaced, since that could shorten it.
    pub fn hold(&self, name: &str, hold: &Hold) -> Result<(), Error> {
        let info = self.info()?;
        let problem = match info.holds().find(|(other, _)| *other == name) {
            _ if !crate::config::is_name(name) => {
                "a hold's name has letters, digits, dots, dashes and underscores"
            }
            _ if hold.from.zip(hold.until).is_some_and(|(from, until)| from > until) => {
                "the hold would end before it starts"
            }
            Some((_, existing)) if existing == hold => return Ok(()),
            Some(_) => "a hold of that name exists with another period; choose another name",
            None => {
                let label = &info.backups.last().ok_or(Error::NoBackup)?.label;
                return self.annotate(label, &format!("{}{name}", info::HOLD), &json!(hold).to_string());
            }
        };
        Err(Error::Config(problem.to_owned()))
    }

    /// Removes a legal hold. Returns whether it existed.
    pub fn release(&self, name: &str) -> Result<bool, Error> {
        let Some(backup) = self.info()?.backups.into_iter().find(|b| b.holds.contains_key(name)) else {
            return Ok(false);
        };
        self.annotate(&backup.label, &format!("{}{name}", info::HOLD), "").map(|()| true)
    }

    /// An empty value removes the annotation.
    fn annotate(&self, label: &str, key: &str, value: &str) -> Result<(), Error> {
        self.runner.create_dir(&self.config.postgres.work_dir)?;
        self.run("annotate", &[format!("--set={label}"), format!("--annotation={key}={value}")]).map(drop)
    }

    fn server(&self) -> Result<Server, Error> {
        if !self.config.postgres.is_enabled() {
            return Err(Error::Config(
                "set backup.postgres.data_dir to the server's data directory".to_owned(),
            ));
        }
        Server::find(&self.runner, &self.config.postgres.data_dir)
    }

    /// Lists the WAL in the archive directory `id`.
    fn archive(&self, info: &Info, id: &str) -> Result<Archive, Error> {
        #[derive(Deserialize)]
        struct Entry {
            #[serde(default)]
            time: i64,
        }
        let dir = format!("archive/{}/{id}", self.config.postgres.stanza);
        let listing =
            self.run("repo-ls", &["--recurse".to_owned(), "--output=json".to_owned(), dir.clone()])?;
        let invalid = |error: serde_json::Error| Error::Output {
            command: "pgbackrest repo-ls",
            reason: error.to_string(),
        };
        let files: BTreeMap<String, Entry> = serde_json::from_str(&listing).map_err(invalid)?;
        let mut archive = Archive::new(&info.backups.iter().filter(|b| b.archive == id).collect::<Vec<_>>());
        for (path, entry) in files {
            match path.strip_suffix(".history").and_then(|name| u32::from_str_radix(name, 16).ok()) {
                Some(timeline) => {
                    let history = self.run("repo-get", &[format!("{dir}/{path}")])?;
                    archive.add_timeline(timeline, Wall(entry.time.saturating_mul(1000)), &history);
                }
                None => archive.add_file(&path),
            }
        }
        Ok(archive)
    }

    /// Runs a command of pgBackRest that connects to the server.
    fn run_on(&self, server: &Server, command: &str, args: &[String]) -> Result<String, Error> {
        let connection = [
            format!("--pg1-path={}", self.config.postgres.data_dir.display()),
            format!("--pg1-port={}", server.port),
            format!("--pg1-socket-path={}", server.socket_dir),
        ];
        self.run(command, &[&connection, args].concat())
    }

    fn run(&self, name: &str, args: &[String]) -> Result<String, Error> {
        let mut command = self.runner.command(&self.program);
        command.envs(self.environment()).arg("--no-config").arg(name).args(args);
        // `info` only looks at the locks, and must work for a user that may not.
        if name == "info" {
            command.env("PGBACKREST_LOCK_PATH", "/nonexistent");
        }
        self.runner.output(&format!("pgbackrest {name}"), &mut command)
    }

    /// The options as environment variables, which other users cannot read, unlike a command line.
    fn environment(&self) -> Vec<(String, String)> {
        let postgres = &self.config.postgres;
        let more = [
            ("stanza", postgres.stanza.clone()),
            ("lock-path", postgres.work_dir.join("lock").display().to_string()),
            // The default of 15 s is spent on every damaged file. Requests to S3 have retries of their own.
            ("job-retry-interval", "1".to_owned()),
        ];
        let name = |key: &str| format!("PGBACKREST_{}", key.to_uppercase().replace('-', "_"));
        self.options.pairs.iter().chain(&more).map(|(key, value)| (name(key), value.clone())).collect()
    }
}
