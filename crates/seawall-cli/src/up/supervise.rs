//! Supervises one system on its own thread, restarting it after a failure or panic.
//!
//! A panic costs the affected system about a second and does not affect the others. Its sockets stay bound,
//! so the kernel queues new connections, and its files stay open, so no lock is lost.
//!
//! A system also restarts when its shard set is outdated. That is no failure: see [`reopen`]. Nor is the
//! restart by which the operator applies new settings: see [`OperatorReload`].

mod reopen;
mod store_wait;

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use seawall_cluster::relay;
use seawall_net::host::{Drained, End, Endpoint, Failpoints, Fault, Host, RestartHistory, Running, chain};
use seawall_net::listeners::Listeners;
use seawall_net::process;
use seawall_net::tasks::{Tasks, panic_text};
use seawall_net::telemetry::{Gauge, Registry, Scope};
use seawall_policy::{Clock, Rng, Wall, restart};
use seawall_store::{Outdated, ShardSet};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{mpsc, watch};

use super::System;
use super::data::Storage;
use super::operator::OperatorReload;
use crate::config::Config;
use reopen::Reopenings;
use store_wait::SystemStore;

/// If a runtime takes longer than this to shut down, it is considered stuck and the process exits.
const SHUTDOWN_MAX: Duration = Duration::from_secs(2);

/// The same limit before a reopening. A cancelled start may still be opening its shards on the blocking pool, which
/// can take half a minute during a failover.
const REOPEN_SHUTDOWN_MAX: Duration = Duration::from_secs(60);

/// Time to drain before a system restarts on a newly opened shard set. Requests fail at once on the old one.
const REOPEN_GRACE: Duration = Duration::from_millis(100);

/// Time for the operator's requests to finish before a reload. New connections wait in the socket's queue.
const RELOAD_GRACE: Duration = Duration::from_secs(2);

/// Retries of a first start that failed on the database. With the back-off they span over a minute.
const START_RETRIES_MAX: u64 = 6;

/// The same limit on SQLite. A full disk stays full, so these only outlast a pause of the machine or its disk.
const LOCAL_START_RETRIES_MAX: u64 = 3;

/// Resources shared by all systems in the process.
pub(super) struct Shared {
    pub(super) systems: Vec<System>,
    #[cfg(feature = "operator")]
    pub(super) launch: seawall_operator::scaling::Launch,
    pub(super) operator: Arc<OperatorReload>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) listeners: Listeners,
    pub(super) storage: Storage,
    pub(super) discovery: seawall_cluster::Settings,
    /// Like `discovery`, for the shared tokens, the operator and the registry itself.
    pub(super) own_registry: seawall_cluster::Settings,
    pub(super) seed: u64,
    pub(super) failpoints: Failpoints,
    /// `up.workers`, which may be 0.
    pub(super) workers: usize,
    /// Why the last reload of the file was rejected; empty if it was not.
    pub(super) file_problems: watch::Sender<Vec<String>>,
    /// For `consul reload`. `None` beside other systems, which a registry token must not reconfigure.
    pub(super) reloads: Option<seawall_registry::reload::Sender>,
    pub(super) backup_metrics: seawall_backup::Metrics,
}

/// An event from a supervisor to the main thread.
pub(super) enum Event {
    /// The system is accepting connections, if only to say that it is waiting for its store.
    Started(System, Vec<Endpoint>),
    /// The first start failed, or another process has taken over. The system is not restarted.
    StartFailed(System, String),
    Stopped(System),
    /// The system's runtime did not shut down within this limit.
    Stuck(System, Duration),
}

/// The main thread's handle to a system's thread.
pub(super) struct SystemThread {
    pub(super) stop: watch::Sender<Option<Duration>>,
}

impl SystemThread {
    pub(super) fn start(
        system: System,
        shared: Arc<Shared>,
        live_config: watch::Receiver<Arc<Config>>,
        events: mpsc::Sender<Event>,
    ) -> io::Result<SystemThread> {
        let (stop, stopped) = watch::channel(None);
        let metrics = Scope::new(system.name());
        metrics.attach(process_metrics(system, &shared.systems, shared.clock.wall()));
        metrics.attach(shared.backup_metrics.registry());
        shared.listeners.node().tracer.iter().for_each(|tracer| metrics.attach(tracer.metrics()));
        if system.stores_data() {
            let mut store = Registry::default();
            shared.storage.for_system(system).metrics().register(&mut store);
            metrics.attach(store);
        }
        let history = RestartHistory::default();
        let supervisor = Supervisor { system, shared, live_config, events, stopped, history, metrics };
        std::thread::Builder::new().name(system.name().into()).spawn(move || supervisor.run())?;
        Ok(SystemThread { stop })
    }

    /// Tells the system to drain within `grace` and not restart.
    pub(super) fn stop(&self, grace: Duration) {
        self.stop.send_replace(Some(grace));
    }
}

/// All systems of a process repeat its series, so one of them is marked for queries that count each process once.
fn process_metrics(system: System, all: &[System], now: Wall) -> Registry {
    let (mut registry, is_primary) = (process::metrics(), <Gauge>::default());
    let started = <Gauge>::default();
    started.set(now.0 / 1000);
    registry.register("process_start_time_seconds", "When the process started, in Unix seconds", started);
    // One with the store's series, if any has them.
    is_primary.set((all.iter().max_by_key(|system| system.stores_data()) == Some(&system)).into());
    registry.register(
        "seawall_process_primary",
        "1 on one system of each process, 0 on the others",
        is_primary,
    );
    registry
}

/// Why an incarnation is over.
enum Exit {
    Ended(End),
    /// The operator has new settings.
    Reload,
    /// Its shards must be opened again.
    Outdated {
        reason: Outdated,
        /// Its connections are open, and pass their requests to the next incarnation.
        is_relaying: bool,
    },
}

impl Exit {
    fn shutdown_limit(&self) -> Duration {
        match self {
            Exit::Ended(_) | Exit::Reload => SHUTDOWN_MAX,
            Exit::Outdated { .. } => REOPEN_SHUTDOWN_MAX,
        }
    }
}

/// What the supervisor knows of one incarnation.
struct Incarnation {
    /// Counts all starts.
    number: u64,
    /// Its shards, once they are open.
    set: Option<ShardSet>,
    /// The database has lost commits, which may have deleted files.
    may_lack_files: bool,
    /// The histories of the shards that were opened last; empty before the first opening.
    histories: Vec<u64>,
    follows_cutover: bool,
}

struct Supervisor {
    system: System,
    shared: Arc<Shared>,
    live_config: watch::Receiver<Arc<Config>>,
    events: mpsc::Sender<Event>,
    stopped: watch::Receiver<Option<Duration>>,
    history: RestartHistory,
    metrics: Scope,
}

impl Supervisor {
    fn run(self) {
        let mut reopenings = Reopenings::new(self.system, &self.metrics);
        let event = self.keep_running(&mut reopenings);
        // Before the event, which lets the process exit.
        drop(reopenings);
        self.notify(event);
    }

    /// Returns why the system is not restarted again.
    fn keep_running(&self, reopenings: &mut Reopenings) -> Event {
        let mut restart = restart::Core::new(restart::Policy::default());
        let (mut has_started, mut starts) = (false, 0);
        let mut start_retries = 0;
        let mut may_lack_files = false;
        let mut histories = Vec::new();
        let mut follows_cutover = false;
        loop {
            let runtime = match self.runtime() {
                Ok(runtime) => runtime,
                Err(e) => return Event::StartFailed(self.system, format!("cannot start a runtime: {e}")),
            };
            let mut incarnation =
                Incarnation { number: starts, set: None, may_lack_files, histories, follows_cutover };
            starts += 1;
            let exit = self.run_once(&runtime, &mut incarnation, &mut restart, &mut has_started);
            may_lack_files = incarnation.may_lack_files
                || matches!(exit, Exit::Outdated { reason: Outdated::Diverged, .. });
            histories = incarnation.histories;
            follows_cutover = matches!(exit, Exit::Outdated { reason: Outdated::Resharded, .. });
            let limit = exit.shutdown_limit();
            let relaying = match exit {
                Exit::Outdated { is_relaying: true, .. } => Some(runtime),
                _ if self.shut_down(runtime, limit) => None,
                // A slow name lookup or query must not turn a reload into the end of the process.
                Exit::Reload => None,
                _ => return Event::Stuck(self.system, limit),
            };
            let end = match exit {
                // Also if a stop was requested meanwhile: only a running operator stops its local processes.
                Exit::Reload => continue,
                Exit::Ended(end) if self.revert_reload(&end) => continue,
                Exit::Ended(end) => end,
                Exit::Outdated { reason, .. } => {
                    reopenings.retire(relaying, incarnation.set);
                    let pause = reopenings.record(reason, self.shared.clock.now());
                    let is_slow = self.shared.failpoints.has("slow-reopen");
                    let pause = if is_slow { Duration::from_secs(1) } else { pause };
                    if self.wait_before_restart(pause) {
                        continue;
                    }
                    End::Stopped(Drained { left: 0 })
                }
            };
            let why = match end {
                End::Stopped(Drained { left }) => {
                    // Other systems may drain for long. A refused client fails over, but a queued one waits.
                    self.shared.listeners.release_section(self.system.name());
                    tracing::info!(system = self.system.name(), connections_cut = left, "stopped");
                    return Event::Stopped(self.system);
                }
                End::Failed(fault)
                    if fault.is_final() || !(has_started || self.may_retry_start(&fault, start_retries)) =>
                {
                    return Event::StartFailed(self.system, chain(&fault));
                }
                // Like the wait for the store, this is part of the start and counts as no restart.
                End::Failed(fault) if !has_started => {
                    start_retries += 1;
                    tracing::warn!(
                        system = self.system.name(),
                        error = chain(&fault),
                        "the store is not ready, retrying the start"
                    );
                    if self.wait_before_restart(restart.ended(self.shared.clock.now())) {
                        continue;
                    }
                    return Event::Stopped(self.system);
                }
                End::Failed(fault) => format!("failed: {}", chain(&fault)),
                End::Panicked { task, message } => format!("panicked in {task}: {message}"),
            };
            reopenings.stop_lingering();
            let pause = restart.ended(self.shared.clock.now());
            self.history.record_restart(why.clone());
            if let Some(operator) = self.operator() {
                operator.discard_kept();
            }
            let system = self.system.name();
            tracing::error!(system, why, ?pause, "system failed, restarting after a pause");
            if !self.wait_before_restart(pause) {
                return Event::Stopped(self.system);
            }
            if let Some(operator) = self.operator() {
                operator.adopt_while_down(&self.live_config);
            }
        }
    }

    fn operator(&self) -> Option<&OperatorReload> {
        (self.system == System::Operator).then_some(&*self.shared.operator)
    }

    /// Returns true if `end` is a failed start with reloaded settings, which are now undone.
    fn revert_reload(&self, end: &End) -> bool {
        let problem = match end {
            End::Stopped(_) => return false,
            End::Failed(fault) => chain(fault),
            End::Panicked { message, .. } => message.clone(),
        };
        if !self.operator().is_some_and(OperatorReload::revert) {
            return false;
        }

        tracing::error!(problem, "the operator cannot start with its new settings, keeping the old ones");
        self.shared.file_problems.send_replace(vec![problem]);
        true
    }

    async fn until_reload(&self) {
        match self.operator() {
            Some(operator) => operator.until_due(self.live_config.clone()).await,
            None => std::future::pending().await,
        }
    }

    /// A database server is slow when several hosts start at once, as is a disk while its machine boots. Giving up would
    /// also stop this process's registry and balancer.
    fn may_retry_start(&self, fault: &Fault, retries: u64) -> bool {
        // A system opens its shards again if their history has changed since the wait for the store.
        let open_error = std::error::Error::source(fault).and_then(|source| source.downcast_ref());
        let is_local = self.live_config.borrow().store.url.is_empty();
        (fault.is_transient() || open_error.is_some_and(seawall_store::OpenError::is_transient))
            && retries < if is_local { LOCAL_START_RETRIES_MAX } else { START_RETRIES_MAX }
    }

    fn runtime(&self) -> io::Result<Runtime> {
        Builder::new_multi_thread()
            .worker_threads(super::workers::count(self.system, self.shared.workers))
            .thread_name(self.system.name())
            .enable_all()
            .build()
    }

    fn run_once(
        &self,
        runtime: &Runtime,
        incarnation: &mut Incarnation,
        restart: &mut restart::Core,
        has_started: &mut bool,
    ) -> Exit {
        let tasks = Tasks::new(runtime.handle().clone());
        let host = Host {
            clock: self.shared.clock.clone(),
            listeners: self.shared.listeners.clone(),
            metrics: self.metrics.clone(),
            tasks: tasks.clone(),
            workers: runtime.metrics().num_workers(),
            // Ids come from it, so it must differ for every start. It is mixed, because systems combine it with
            // counters of their own, which would cancel a difference of a few bits.
            seed: Rng::new(self.shared.seed ^ incarnation.number).next_u64(),
            life: self.history.clone(),
            plants: self.shared.failpoints.clone(),
        };
        let mut stopped = self.stopped.clone();
        let start = async {
            tokio::select! {
                biased;
                started = self.start(host, incarnation, has_started) => Some(started),
                // A hung start (usually on disk I/O) must not block shutdown.
                _ = stopped.wait_for(Option::is_some) => None,
            }
        };
        let started = catch_unwind(AssertUnwindSafe(|| runtime.block_on(start)));
        let set = incarnation.set.as_ref();
        match (started, set.and_then(ShardSet::outdated)) {
            (Err(panic), _) => Exit::Ended(End::Panicked { task: "start", message: panic_text(&*panic) }),
            (Ok(None), _) => Exit::Ended(End::Stopped(Drained { left: 0 })),
            // The system may have opened a newer set than `set`, and would then not end by itself.
            (Ok(Some(_)), Some(reason)) => {
                tasks.stop(Duration::ZERO);
                Exit::Outdated { reason, is_relaying: false }
            }
            (Ok(Some(Err(fault))), None) => Exit::Ended(End::Failed(fault)),
            (Ok(Some(Ok(running))), None) => {
                *has_started = true;
                if let Some(operator) = self.operator() {
                    operator.confirm_start();
                }
                restart.started(self.shared.clock.now());
                self.notify(Event::Started(self.system, running.endpoints.clone()));
                runtime.block_on(self.wait_for_exit(&running, set))
            }
        }
    }

    /// Waits for the system's store, then starts the system.
    async fn start(
        &self,
        host: Host,
        incarnation: &mut Incarnation,
        has_started: &mut bool,
    ) -> Result<Running, Fault> {
        let Incarnation { set, may_lack_files, histories, follows_cutover, .. } = incarnation;
        let files = self.shared.storage.for_system(self.system);
        let store = SystemStore::of(self.system, &self.live_config.borrow(), files);
        if let Some(store) = &store {
            // Start-up is reported as complete, or a service manager would kill the process and its registry.
            let report =
                async |endpoint| drop(self.events.send(Event::Started(self.system, vec![endpoint])).await);
            let opened = store.wait_until_open(&host, *follows_cutover, report).await?;

            // If the database has lost a cutover, the old shards are gone, and look replaced instead of diverged.
            let previous = std::mem::replace(histories, opened.topology().histories().to_vec());
            *may_lack_files |= has_new_history(&previous, histories);
            *set = Some(opened);
            if std::mem::take(may_lack_files) {
                store.restore_files().await;
            }
        }
        let started = tokio::select! {
            started = super::start::start(self.system, host, &self.shared, self.live_config.clone()) => started,
            // A start that retries on its store would never end.
            reason = until_outdated(set.as_ref()) => return Err(Fault::new(reason.to_string())),
        };
        if let (Err(_), Some(store), false) = (&started, &store, *has_started) {
            // A database that went away during the start is awaited by the next incarnation.
            *has_started = store.is_absent().await;
        }
        started
    }

    async fn wait_for_exit(&self, running: &Running, set: Option<&ShardSet>) -> Exit {
        let mut stopped = self.stopped.clone();
        let mut ended = std::pin::pin!(running.ended());
        tokio::select! {
            biased;
            reason = until_outdated(set) => {
                let has_ended = self.drain(running, ended, REOPEN_GRACE).await.is_some();
                Exit::Outdated { reason, is_relaying: has_ended && relay::is_relaying(self.system.name()) }
            }
            end = ended.as_mut() => match set.and_then(ShardSet::outdated) {
                // The system noticed first.
                Some(reason) => {
                    running.stop(REOPEN_GRACE);
                    let is_relaying = matches!(end, End::Stopped(_)) && relay::is_relaying(self.system.name());
                    Exit::Outdated { reason, is_relaying }
                }
                None => Exit::Ended(end),
            },
            grace = async { stopped.wait_for(Option::is_some).await.ok().and_then(|grace| *grace) } => {
                let drained = self.drain(running, ended, grace.unwrap_or_default()).await;
                Exit::Ended(End::Stopped(drained.unwrap_or(Drained { left: 0 })))
            }
            () = self.until_reload() => {
                self.drain(running, ended, RELOAD_GRACE).await;
                Exit::Reload
            }
        }
    }

    /// Stops the system. Returns `None` unless it ends in good order.
    async fn drain(
        &self,
        running: &Running,
        ended: impl Future<Output = End>,
        grace: Duration,
    ) -> Option<Drained> {
        running.stop(grace);
        // Allow one extra second for the system to report the connections it closed.
        match tokio::time::timeout(grace + Duration::from_secs(1), ended).await {
            Ok(End::Stopped(drained)) => Some(drained),
            Ok(End::Failed(fault)) => {
                tracing::warn!(system = self.system.name(), error = %chain(&fault), "failed while draining");
                None
            }
            Ok(End::Panicked { .. }) | Err(_) => None,
        }
    }

    /// Returns true if the runtime shut down in time.
    fn shut_down(&self, runtime: Runtime, limit: Duration) -> bool {
        let started_at = self.shared.clock.now();
        runtime.shutdown_timeout(limit);
        self.shared.clock.now() - started_at < limit
    }

    /// Sleeps before a restart. Returns false if a stop is requested meanwhile.
    fn wait_before_restart(&self, time: Duration) -> bool {
        if time.is_zero() {
            return self.stopped.borrow().is_none();
        }
        let Ok(runtime) = Builder::new_current_thread().enable_time().build() else { return false };
        let mut stopped = self.stopped.clone();
        runtime.block_on(async {
            tokio::select! {
                () = tokio::time::sleep(time) => true,
                _ = stopped.wait_for(Option::is_some) => false,
            }
        })
    }

    fn notify(&self, event: Event) {
        // Sending fails only if the main thread is gone, in which case the process is exiting.
        drop(self.events.blocking_send(event));
    }
}

async fn until_outdated(set: Option<&ShardSet>) -> Outdated {
    match set {
        Some(set) => set.until_outdated().await,
        None => std::future::pending().await,
    }
}

/// A split or a rebalance passes each history on. The rollback of a split starts a new one, and cannot be told from
/// a lost cutover here.
fn has_new_history(previous: &[u64], current: &[u64]) -> bool {
    !previous.is_empty() && current.iter().any(|history| !previous.contains(history))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_history_that_the_previous_shards_lacked_is_new() {
        assert!(!has_new_history(&[], &[7]), "first start");
        assert!(!has_new_history(&[7, 0], &[7, 0]), "restart");
        assert!(!has_new_history(&[7, 0], &[7, 0, 7]), "split");
        assert!(has_new_history(&[0, 0], &[7]), "lost cutover");
        assert!(has_new_history(&[7, 0, 7], &[8, 0]), "lost cutover of one shard");
        assert!(has_new_history(&[7], &[8, 9]), "lost rollback");
    }
}
