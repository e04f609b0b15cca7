//! Continuous archiving, scheduled snapshots, pruning and test restores, on threads of `seawall up`.
//!
//! ```text
//! capture thread ──► spool (local files) ──► upload thread      one of each per series
//!        └─► snapshot thread, when one is due
//! claim thread: renews the claim; files thread: backs up uploaded files
//! maintenance thread: prunes and verifies
//! ```
//!
//! No system ever waits for these threads. While the repository is unreachable, changes collect in the spool. If that
//! fills, the series ends, and a new one starts when the repository is back.

mod keeper;
mod maintenance;
mod schedule;
mod series;
mod spool;
mod steps;
#[cfg(test)]
mod tests;
mod upload;

use std::fs::{self, File};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::mpsc::{self, Receiver};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use seawall_net::host::{Failpoints, chain};
use seawall_net::tasks::panic_text;
use seawall_policy::Clock;

use crate::capture::CanWait;
use crate::disk::LOCK_FILE;
use crate::metrics::SourceMetrics;
use crate::ownership::{Term, Writer};
use crate::restore::FinishFn;
use crate::uploads::Uploads;
use crate::{Config, Error, Metrics, Repository, STATE_DIR};
use series::End;

/// The pause before the first new series after a failure. It doubles, since each costs a full snapshot.
const RESTART_PAUSE_MIN: Duration = Duration::from_secs(1);
const RESTART_PAUSE_MAX: Duration = Duration::from_secs(300);
/// How often a process tries the lock, or a repository that it could not open.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// What only the systems know, which this crate cannot import.
pub struct Hooks {
    /// Lists the files to add to a snapshot.
    pub config_files: Box<dyn Fn() -> Vec<PathBuf> + Send + Sync>,
    /// Checks a test restore.
    pub finish: Box<FinishFn>,
    pub can_wait: CanWait,
    pub failpoints: Failpoints,
}

/// The handle of the archiving threads.
pub struct Archiver {
    stop: Arc<Stop>,
    /// Disconnects when the last changes are uploaded.
    done: Receiver<()>,
}

/// What the threads share.
struct Context {
    config: Config,
    data: PathBuf,
    hooks: Hooks,
    clock: Arc<dyn Clock>,
    stop: Arc<Stop>,
    uploads: Uploads,
    /// The series that is being written, once it has a snapshot.
    series: Mutex<Option<String>>,
    /// Set when the newest moment turns out not to be restorable.
    needs_snapshot: AtomicBool,
}

impl Archiver {
    /// Starts archiving `data`, as soon as no other process does. Failures are logged, counted and retried.
    pub fn start(
        config: Config,
        data: PathBuf,
        hooks: Hooks,
        clock: Arc<dyn Clock>,
        metrics: Metrics,
        uploads: Uploads,
    ) -> Result<Archiver, Error> {
        config.check_outside(&data).map_err(Error::Refused)?;
        let path = data.join(STATE_DIR).join(LOCK_FILE);
        let lock = fs::create_dir_all(data.join(STATE_DIR)).and_then(|()| File::create(&path));
        let lock = lock.map_err(Error::file("create", &path))?;
        let (stop, (running, done)) = (Arc::<Stop>::default(), mpsc::channel());
        let context = Arc::new(Context {
            config,
            data,
            hooks,
            clock,
            stop: stop.clone(),
            uploads,
            series: Mutex::default(),
            needs_snapshot: AtomicBool::default(),
        });
        spawn("backup", move || {
            let _running = running;
            while lock.try_lock().is_err() {
                if !context.stop.sleep(POLL_INTERVAL) {
                    return;
                }
            }
            run(&context, &metrics);
        })?;
        Ok(Archiver { stop, done })
    }

    /// Takes a last checkpoint and waits up to `timeout` for its upload. A test restore or a scheduled snapshot that
    /// is still running ends with the process.
    pub fn stop(self, timeout: Duration) {
        self.stop.request();
        if self.done.recv_timeout(timeout) == Err(mpsc::RecvTimeoutError::Timeout) {
            tracing::warn!("the last changes were not archived; the next start takes a snapshot");
        }
    }
}

/// Runs one series after another until a stop is requested.
fn run(context: &Arc<Context>, all_metrics: &Metrics) {
    let metrics = all_metrics.of("data");
    let mut failures = FailureLog::new("cannot archive; no changes are being backed up");
    let mut pause_after = |error: Error, pause| {
        metrics.archive_failures.inc();
        failures.record(&error, &*context.clock);
        context.stop.sleep(pause)
    };

    let (repository, mut writer) = loop {
        let error = match catch_panic(|| open(context, &metrics)) {
            Ok(opened) => break opened,
            Err(error) => error,
        };
        if !pause_after(error, POLL_INTERVAL) {
            return;
        }
    };

    let mut pause = RESTART_PAUSE_MIN;
    loop {
        let started = context.clock.now();
        let had_joined = writer.has_joined();
        let continues = match catch_panic(|| begin(&repository, &mut writer)) {
            Ok(Some(term)) => {
                all_metrics.set_blocked(None);
                match catch_panic(|| series::run(context, &repository, &metrics, term)) {
                    Ok(end) => end != End::Stopped,
                    Err(error) => {
                        let is_stable = context.clock.now().since(started) > RESTART_PAUSE_MAX;
                        pause =
                            if is_stable { RESTART_PAUSE_MIN } else { (pause * 2).min(RESTART_PAUSE_MAX) };
                        pause_after(error, pause)
                    }
                }
            }
            Ok(None) => context.stop.sleep(POLL_INTERVAL),
            Err(error @ Error::Blocked { reason, .. }) => {
                all_metrics.set_blocked(Some(reason));
                metrics.archived.clear();

                // A reinstalled host joins just after its start, and its data counts as at risk until the next attempt.
                let polls = writer.poll_interval().as_secs() / POLL_INTERVAL.as_secs();
                let mut rest = (1..polls).take_while(|_| writer.has_joined() == had_joined);
                pause_after(error, POLL_INTERVAL) && rest.all(|_| context.stop.sleep(POLL_INTERVAL))
            }
            Err(error) => pause_after(error, POLL_INTERVAL),
        };
        if !continues {
            return;
        }
    }
}

fn open(context: &Arc<Context>, metrics: &SourceMetrics) -> Result<(Arc<Repository>, Writer), Error> {
    let repository = Arc::new(Repository::create(&context.config, context.clock.clone())?);
    let mut writer = Writer::new(&repository, &context.data)?;
    writer.failpoints = context.hooks.failpoints.clone();
    maintenance::start(context, &repository, metrics);
    Ok((repository, writer))
}

fn begin(repository: &Repository, writer: &mut Writer) -> Result<Option<Term>, Error> {
    repository.location().create()?;
    let permit = writer.check(repository)?;
    writer.begin(repository, &permit)
}

fn spawn<T: Send + 'static>(
    name: &str,
    body: impl FnOnce() -> T + Send + 'static,
) -> Result<JoinHandle<T>, Error> {
    let thread = thread::Builder::new().name(name.to_owned()).spawn(body);
    thread.map_err(|error| Error::Refused(format!("cannot start a thread: {error}")))
}

fn join<T>(thread: JoinHandle<Result<T, Error>>) -> Result<T, Error> {
    catch_panic(|| thread.join().unwrap_or_else(|panic| resume_unwind(panic)))
}

/// Turns a panic into a failure, which is counted and retried. Otherwise backups would stop unnoticed.
fn catch_panic<T>(work: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
    let panicked = |panic: Box<_>| Error::Refused(format!("internal error: {}", panic_text(&*panic)));
    catch_unwind(AssertUnwindSafe(work)).map_err(panicked)?
}

#[derive(Default)]
struct Stop {
    is_requested: Mutex<bool>,
    changed: Condvar,
}

impl Stop {
    fn request(&self) {
        *self.is_requested.lock() = true;
        self.changed.notify_all();
    }

    fn is_requested(&self) -> bool {
        *self.is_requested.lock()
    }

    /// Returns false, without waiting further, once a stop is requested.
    fn sleep(&self, time: Duration) -> bool {
        let mut is_requested = self.is_requested.lock();
        self.changed.wait_while_for(&mut is_requested, |is_requested| !*is_requested, time);
        !*is_requested
    }
}

/// Logs a failure that repeats at most once a minute.
struct FailureLog {
    effect: &'static str,
    last_logged: Option<seawall_policy::Mono>,
}

impl FailureLog {
    const INTERVAL: Duration = Duration::from_secs(60);

    fn new(effect: &'static str) -> FailureLog {
        FailureLog { effect, last_logged: None }
    }

    fn record(&mut self, error: &Error, clock: &dyn Clock) {
        if self.last_logged.is_none_or(|time| clock.now().since(time) >= FailureLog::INTERVAL) {
            tracing::error!(error = chain(error), "{}", self.effect);
            self.last_logged = Some(clock.now());
        }
    }

    /// Returns whether a failure was logged since the last success.
    fn clear(&mut self) -> bool {
        self.last_logged.take().is_some()
    }
}
