//! Takes, verifies and prunes backups on a schedule, while this host's server is the primary.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use seawall_net::host::chain;
use seawall_net::telemetry::Counter;
use seawall_policy::{Clock, Wall};
use serde::Deserialize;

use super::listing::Listing;
use super::record::Outcome;
use super::setup::State;
use super::{Error, Info, PgBackRest, Sets, Target};
use crate::time::before;
use crate::verify::Extent;
use crate::verify_schedule::Verifications;
use crate::{Config, Metrics};

/// The label of the metrics.
const SOURCE: &str = "postgres";
/// The longest time between two looks at the server, and before a failed backup is repeated.
const INTERVAL_MAX: Duration = Duration::from_secs(60);
/// How long archiving may fail or lag before it is recorded as stalled. As for the alert `SeawallBackupBehind`.
const STALL_MAX: Duration = Duration::from_secs(300);
/// A segment that has waited for longer is not merely being uploaded.
const PUSH_TIME_MAX: Duration = Duration::from_secs(10);
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The handle of the scheduling threads. Dropping it interrupts their programs and waits for them.
pub struct Scheduler {
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

#[derive(Clone)]
struct Context {
    config: Config,
    sets: Sets,
    listing: Arc<Listing>,
    metrics: Metrics,
    clock: Arc<dyn Clock>,
    stop: Arc<AtomicBool>,
}

impl Scheduler {
    /// Starts the threads. Their failures are logged, counted and retried, because the server may start later.
    pub fn start(
        config: &Config,
        sets: Sets,
        metrics: Metrics,
        clock: Arc<dyn Clock>,
    ) -> Result<Scheduler, Error> {
        super::validate(config).map_err(Error::Config)?;
        let mut scheduler = Scheduler { stop: Arc::default(), threads: Vec::new() };
        let listing = Arc::new(Listing::new(config.snapshot_every));
        let context =
            Context { config: config.clone(), sets, listing, metrics, clock, stop: scheduler.stop.clone() };
        // Two, so that the metrics stay current during a long backup.
        for body in [Context::monitor, Context::work] {
            let context = context.clone();
            let thread =
                thread::Builder::new().name("backup-postgres".to_owned()).spawn(move || body(&context));
            scheduler
                .threads
                .push(thread.map_err(|error| Error::Setup(format!("cannot start a thread: {error}")))?);
        }
        Ok(scheduler)
    }
}

impl Drop for Scheduler {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        self.threads.drain(..).for_each(|thread| drop(thread.join()));
    }
}

impl Context {
    /// Reads the secrets again, so that a corrected file needs no restart.
    fn open(&self) -> Result<PgBackRest, Error> {
        PgBackRest::new(&self.config, self.clock.clone(), self.stop.clone())
    }

    /// Waits for the next round. False if there is none.
    fn sleep(&self) -> bool {
        let end = self.clock.now() + INTERVAL_MAX.min(self.config.snapshot_every);
        while self.clock.now() < end && !self.stop.load(Ordering::Relaxed) {
            thread::sleep(STOP_POLL_INTERVAL);
        }
        !self.stop.load(Ordering::Relaxed)
    }

    fn monitor(&self) {
        let mut succeeded_at = self.clock.now();
        loop {
            if let Err(error) = self.update_metrics() {
                self.listing.forget();
                report(
                    &error,
                    &self.metrics.of(SOURCE).archive_failures,
                    "PostgreSQL is not being backed up",
                );
                if self.clock.now().since(succeeded_at) > STALL_MAX
                    && let Ok(backups) = self.open()
                {
                    backups.record(Outcome::Stalled, None);
                }
            } else {
                succeeded_at = self.clock.now();
            }
            if !self.sleep() {
                return;
            }
        }
    }

    fn update_metrics(&self) -> Result<(), Error> {
        #[derive(Deserialize)]
        struct Backlog {
            since_ms: i64,
            bytes: i64,
        }
        let backups = self.open()?;
        let server = backups.server()?;
        let state = State::read(&server)?;
        if state.is_standby {
            self.metrics.remove(SOURCE);
            return Ok(());
        }

        let metrics = self.metrics.of(SOURCE);
        let recent = self.listing.recent(state.timeline, self.clock.now());
        let is_fresh = recent.is_none();
        let info = recent.map_or_else(|| backups.info(), Ok)?;
        if is_fresh {
            self.listing.store(&info, state.timeline, self.clock.now());
        }
        info.backups.last().inspect(|backup| metrics.snapshot.set(backup.time));
        info.verified().inspect(|time| metrics.verified.set(*time));
        backups.require_setup(&state)?;
        // What this server archives counts only if a restore would follow it.
        info.tip().admit(state.timeline)?;
        info.require_uncontested()?;
        let sql =
            "SELECT (extract(epoch FROM coalesce(min(modification), now())) * 1000)::bigint AS since_ms,
            count(*) * pg_size_bytes(current_setting('wal_segment_size')) AS bytes
            FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready'";
        for Backlog { since_ms, bytes } in server.query("postgres", sql)? {
            metrics.spooled_bytes.set(bytes);
            let is_current = is_within(Wall(since_ms), self.clock.wall(), STALL_MAX);
            // An older listing would overwrite what `backup run` or `verify` has recorded since.
            backups.record(
                if is_current { Outcome::Archiving } else { Outcome::Stalled },
                is_fresh.then_some(&info),
            );
            if !is_within(Wall(since_ms), self.clock.wall(), PUSH_TIME_MAX) {
                // If the repository is at fault, the next listing names the cause.
                self.listing.forget();
            }
            // A segment is closed at most `archive_timeout` after its first commit.
            if !info.backups.is_empty() {
                metrics.archived.set(before(Wall(since_ms), self.config.postgres.archive_timeout));
            }
        }
        Ok(())
    }

    /// The first round waits too, so that the systems have created their tables.
    fn work(&self) {
        let mut verifications = Verifications::default();
        while self.sleep() {
            // `monitor` reports why there is no primary to back up.
            let Ok(backups) = self.open() else { continue };
            let state = backups.server().and_then(|server| State::read(&server));
            let Some(state) = state.ok().filter(|state| !state.is_standby) else { continue };

            // `monitor` renews the listing.
            let has_work = |info: Info| {
                self.is_backup_due(&info, &state) || self.is_verification_due(&info, &state, &verifications)
            };
            if self.listing.last(state.timeline).or_else(|| backups.info().ok()).is_none_or(has_work) {
                self.round(&backups, &state, &mut verifications);
                self.listing.forget();
            }
        }
    }

    fn round(&self, backups: &PgBackRest, state: &State, verifications: &mut Verifications) {
        let metrics = self.metrics.of(SOURCE);
        match self.back_up_if_due(backups, state) {
            // The next round looks again.
            Err(error) if error.is_locked() => return,
            Err(error) => report(&error, &metrics.snapshot_failures, "cannot back up PostgreSQL"),
            // Ages count from the newest backup, so only a new one makes others expire.
            Ok(true) if self.config.prune => match backups.prune(false) {
                Ok(deleted) if deleted.is_empty() => {}
                Err(error) if error.is_locked() => {}
                Ok(deleted) => tracing::info!(backups = deleted.len(), "PostgreSQL backups pruned"),
                Err(error) => report(&error, &metrics.prune_failures, "cannot prune PostgreSQL's backups"),
            },
            Ok(_) => {}
        }
        if !backups.info().is_ok_and(|info| self.is_verification_due(&info, state, verifications)) {
            return;
        }
        let verified = backups.verify(&Target::Latest, Extent::Target, self.sets, &|_| ()).and_then(
            |result| match result.problems.is_empty() {
                true => Ok(result.rows),
                false => Err(Error::Repository(result.problems.join("; "))),
            },
        );
        if verified.as_ref().is_err_and(Error::is_locked) {
            return;
        }
        verifications.record(verified.is_err(), self.clock.now(), self.config.verify_every);
        match verified {
            Ok(rows) => tracing::info!(rows, "PostgreSQL backup verified"),
            Err(error) => report(&error, &metrics.verify_failures, "PostgreSQL backup verification failed"),
        }
    }

    fn is_verification_due(&self, info: &Info, state: &State, verifications: &Verifications) -> bool {
        let every = self.config.verify_every;
        // The failure may be that of a command, or of an earlier primary's scheduler.
        let has_recent_success = !state.needs_verify_retry
            && info.verified().is_some_and(|time| is_within(time, self.clock.wall(), every));
        !every.is_zero()
            && !info.backups.is_empty()
            && verifications.is_due(has_recent_success, self.clock.now())
    }

    fn is_backup_due(&self, info: &Info, state: &State) -> bool {
        let tip = info.tip();
        let now = self.clock.wall();
        // A failover may have lost WAL that the old primary had not archived, and only a new backup gets past that.
        let is_current = |last: &super::Backup| {
            is_within(last.started, now, self.config.snapshot_every)
                && (last.timeline() == tip.timeline || last.found == tip)
        };
        // The repository shows a promotion only after `archive_timeout`.
        let is_promoted = state.timeline > tip.timeline && tip.admit(state.timeline).is_ok();
        is_promoted || !info.backups.last().is_some_and(is_current)
    }

    fn back_up_if_due(&self, backups: &PgBackRest, state: &State) -> Result<bool, Error> {
        if !self.is_backup_due(&backups.info()?, state) {
            return Ok(false);
        }
        let backup = backups.backup(false)?;
        tracing::info!(label = backup.label, stored_bytes = backup.stored_bytes, "PostgreSQL backed up");
        Ok(true)
    }
}

/// In either direction, so that a time from a wrong clock does not suspend the schedule.
fn is_within(time: Wall, now: Wall, period: Duration) -> bool {
    Duration::from_millis(time.0.abs_diff(now.0)) < period
}

fn report(error: &Error, failures: &Counter, effect: &str) {
    if !matches!(error, Error::Stopped) {
        failures.inc();
        tracing::error!(error = chain(error), "{effect}");
    }
}
