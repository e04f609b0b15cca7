//! Supervises one system on its own thread, restarting it after a failure or panic.
//!
//! A panic costs the affected system about a second and does not affect the others. Its sockets stay bound,
//! so the kernel queues new connections, and its files stay open, so no lock is lost.

mod store_wait;

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use seawall_net::host::{Drained, End, Endpoint, Failpoints, Fault, Host, RestartHistory, Running, chain};
use seawall_net::listeners::Listeners;
use seawall_net::process;
use seawall_net::tasks::{Tasks, panic_text};
use seawall_net::telemetry::{Registry, Scope};
use seawall_policy::{Clock, restart};
use seawall_store::Outdated;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{mpsc, watch};

use super::System;
use super::data::Storage;
use crate::config::Config;
use store_wait::SystemStore;

/// If a runtime takes longer than this to shut down, it is considered stuck and the process exits.
pub(super) const SHUTDOWN_MAX: Duration = Duration::from_secs(2);

/// Time for requests to finish before a system restarts on a newly opened shard set. They fail at once on the old one.
const REOPEN_GRACE: Duration = Duration::from_millis(100);

/// Retries of a first start that failed on the database. With the back-off they span over a minute.
const START_RETRIES_MAX: u64 = 6;

/// Resources shared by all systems in the process.
pub(super) struct Shared {
    pub(super) clock: Arc<dyn Clock>,
    pub(super) listeners: Listeners,
    pub(super) storage: Storage,
    pub(super) discovery: seawall_cluster::Settings,
    pub(super) seed: u64,
    pub(super) failpoints: Failpoints,
    pub(super) workers: usize,
    /// Why the last reload of the file was rejected; empty if it was not.
    pub(super) file_problems: watch::Sender<Vec<String>>,
    pub(super) backup_metrics: seawall_backup::Metrics,
}

/// An event from a supervisor to the main thread.
pub(super) enum Event {
    /// The system is accepting connections, if only to say that it is waiting for its store.
    Started(System, Vec<Endpoint>),
    /// The first start failed, or another process has taken over. The system is not restarted.
    StartFailed(System, String),
    Stopped(System),
    /// The system's runtime did not shut down in time.
    Stuck(System),
}

/// The main thread's handle to a system's thread.
pub(super) struct SystemThread {
    stop: watch::Sender<Option<Duration>>,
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
        metrics.attach(process::metrics());
        metrics.attach(shared.backup_metrics.registry());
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

/// Why an incarnation is over.
enum Exit {
    Ended(End),
    /// Its shards must be opened again, so it restarts without a pause.
    Outdated(Outdated),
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
        let mut restart = restart::Core::new(restart::Policy::default());
        let mut has_started = false;
        loop {
            let runtime = match self.runtime() {
                Ok(runtime) => runtime,
                Err(e) => {
                    return self
                        .notify(Event::StartFailed(self.system, format!("cannot start a runtime: {e}")));
                }
            };
            let end = self.run_once(&runtime, &mut restart, &mut has_started);
            if !self.shut_down(runtime) {
                return self.notify(Event::Stuck(self.system));
            }
            let end = match end {
                Exit::Ended(end) => end,
                Exit::Outdated(_) if self.stopped.borrow().is_some() => End::Stopped(Drained { left: 0 }),
                Exit::Outdated(reason) => {
                    tracing::warn!(system = self.system.name(), %reason, "restarting to reopen the store");
                    self.history.record_restart(reason.to_string());
                    continue;
                }
            };
            let why = match end {
                End::Stopped(Drained { left }) => {
                    // Other systems may drain for long. A refused client fails over, but a queued one waits.
                    self.shared.listeners.release_section(self.system.name());
                    tracing::info!(system = self.system.name(), connections_cut = left, "stopped");
                    return self.notify(Event::Stopped(self.system));
                }
                End::Failed(fault) if fault.is_final() || !(has_started || self.may_retry_start(&fault)) => {
                    return self.notify(Event::StartFailed(self.system, chain(&fault)));
                }
                End::Failed(fault) => format!("failed: {}", chain(&fault)),
                End::Panicked { task, message } => format!("panicked in {task}: {message}"),
            };
            let pause = restart.ended(self.shared.clock.now());
            self.history.record_restart(why.clone());
            let system = self.system.name();
            tracing::error!(system, why, ?pause, "system failed, restarting after a pause");
            if !self.wait_before_restart(pause) {
                return self.notify(Event::Stopped(self.system));
            }
        }
    }

    /// A database server is slow when several hosts start at once, and giving up would also stop this process's
    /// registry and balancer. A local file that fails once will fail again.
    fn may_retry_start(&self, fault: &Fault) -> bool {
        fault.is_transient()
            && !self.live_config.borrow().store.url.is_empty()
            && self.history.record().restarts < START_RETRIES_MAX
    }

    fn runtime(&self) -> io::Result<Runtime> {
        Builder::new_multi_thread()
            .worker_threads(self.shared.workers)
            .thread_name(self.system.name())
            .enable_all()
            .build()
    }

    fn run_once(&self, runtime: &Runtime, restart: &mut restart::Core, has_started: &mut bool) -> Exit {
        let tasks = Tasks::new(runtime.handle().clone());
        let host = Host {
            clock: self.shared.clock.clone(),
            listeners: self.shared.listeners.clone(),
            metrics: self.metrics.clone(),
            tasks: tasks.clone(),
            workers: self.shared.workers,
            seed: self.shared.seed ^ self.history.record().restarts.rotate_left(32),
            life: self.history.clone(),
            plants: self.shared.failpoints.clone(),
        };
        let mut stopped = self.stopped.clone();
        let start = async {
            tokio::select! {
                started = self.start(host, has_started) => Some(started),
                // A hung start (usually on disk I/O) must not block shutdown.
                _ = stopped.wait_for(Option::is_some) => None,
            }
        };
        match catch_unwind(AssertUnwindSafe(|| runtime.block_on(start))) {
            Err(panic) => Exit::Ended(End::Panicked { task: "start", message: panic_text(&*panic) }),
            Ok(None) => Exit::Ended(End::Stopped(Drained { left: 0 })),
            Ok(Some(Err(fault))) => Exit::Ended(End::Failed(fault)),
            Ok(Some(Ok(running))) => {
                *has_started = true;
                restart.started(self.shared.clock.now());
                self.notify(Event::Started(self.system, running.endpoints.clone()));
                runtime.block_on(self.wait_for_exit(&running))
            }
        }
    }

    /// Waits for the system's store, then starts the system.
    async fn start(&self, host: Host, has_started: &mut bool) -> Result<Running, Fault> {
        let files = self.shared.storage.for_system(self.system);
        let store = SystemStore::of(self.system, &self.live_config.borrow(), files);
        if let Some(store) = &store {
            // Start-up is reported as complete, or a service manager would kill the process and its registry.
            let report =
                async |endpoint| drop(self.events.send(Event::Started(self.system, vec![endpoint])).await);
            store.wait_until_open(&host, report).await?;
        }
        let started = self.system.start(host, &self.shared, self.live_config.clone()).await;
        if let (Err(_), Some(store), false) = (&started, &store, *has_started) {
            // A database that went away during the start is awaited by the next incarnation.
            *has_started = store.is_absent().await;
        }
        started
    }

    async fn wait_for_exit(&self, running: &Running) -> Exit {
        let mut stopped = self.stopped.clone();
        let mut ended = std::pin::pin!(running.ended());
        // A system's set has the system's name.
        let outdated = self.shared.storage.for_system(self.system).outdated(self.system.name());
        let (grace, outdated) = tokio::select! {
            biased;
            reason = outdated => (REOPEN_GRACE, Some(reason)),
            end = ended.as_mut() => return Exit::Ended(end),
            request = stopped.wait_for(Option::is_some) => (request.ok().and_then(|g| *g).unwrap_or_default(), None),
        };
        running.stop(grace);
        // Allow one extra second for the system to report the connections it closed.
        let end = match tokio::time::timeout(grace + Duration::from_secs(1), ended).await {
            Ok(End::Stopped(drained)) => End::Stopped(drained),
            Ok(End::Failed(fault)) => {
                tracing::warn!(system = self.system.name(), error = %chain(&fault), "failed while draining");
                End::Stopped(Drained { left: 0 })
            }
            Ok(End::Panicked { .. }) | Err(_) => End::Stopped(Drained { left: 0 }),
        };
        outdated.map_or(Exit::Ended(end), Exit::Outdated)
    }

    /// Returns true if the runtime shut down in time.
    fn shut_down(&self, runtime: Runtime) -> bool {
        let started_at = self.shared.clock.now();
        runtime.shutdown_timeout(SHUTDOWN_MAX);
        self.shared.clock.now() - started_at < SHUTDOWN_MAX
    }

    /// Sleeps before a restart. Returns false if a stop is requested meanwhile.
    fn wait_before_restart(&self, time: Duration) -> bool {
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
