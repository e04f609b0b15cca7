//! `seawall up`: starts and supervises the systems, each on its own thread and runtime.
//!
//! ```text
//! main thread                        one thread per system
//! ───────────                        ─────────────────────
//! configuration, log, data directory
//! bound sockets, files, clock  ───►  loop { build runtime, start, wait for exit,
//! signals, ready table         ◄───         shut down the runtime, back off }
//! ```
//! State that survives a restart lives on the left; anything tied to a runtime is dropped on the right.

mod data;
mod limits;
mod logging;
mod supervise;
mod system;
mod table;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use seawall_net::clock::SystemClock;
use seawall_net::host::{Endpoint, Failpoints};
use seawall_net::listeners::Listeners;
use seawall_policy::Clock;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{mpsc, watch};

use crate::cli::ConfigSource;
use crate::config::Config;
use crate::exit::Failure;
pub(crate) use data::random_seed;
use supervise::{Event, Shared, SystemThread};
pub(crate) use system::System;

/// Capacity of the main thread's event queue. A system normally sends two events.
const EVENTS_MAX: usize = 64;

/// Minimum drain time for a system that is stopped after `up.drain` has elapsed; enough to close idle
/// connections.
const GRACE_MIN: Duration = Duration::from_millis(500);

#[derive(Args)]
pub(crate) struct Up {
    /// Systems to run in this process (default: all)
    #[arg(value_enum)]
    systems: Vec<System>,
    /// Data directory
    #[arg(long, value_name = "DIR", default_value = "./seawall-data")]
    data: PathBuf,
    #[command(flatten)]
    source: ConfigSource,
    /// Print the startup table as JSON
    #[arg(long)]
    json: bool,
    /// Enable a failpoint, to verify that a test or drill detects the fault
    #[arg(long, alias = "plant", hide = true, value_name = "FAULT")]
    failpoint: Vec<String>,
}

impl Up {
    /// Runs until a shutdown signal arrives.
    pub(crate) fn run(self) -> Result<ExitCode, Failure> {
        let config = self.source.load()?;
        logging::init(&config.log)?;
        log_warnings(&config);
        limits::raise_open_files();
        let failpoints = Failpoints::new(&self.failpoint).map_err(Failure::Usage)?;
        for failpoint in &self.failpoint {
            tracing::warn!(failpoint, "failpoint enabled; do not use this process in production");
        }
        data::prepare(&self.data).map_err(Failure::Failed)?;
        let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
        let seed = data::random_seed().map_err(Failure::Failed)?;
        let discovery = data::discovery(&config, &self.data).map_err(Failure::Failed)?;
        let storage = data::storage(&self.data, clock.clone(), seed, &failpoints, &config.store, &discovery);
        let shared = Arc::new(Shared {
            storage: storage.map_err(Failure::Failed)?,
            listeners: Listeners::new(config.exposure()?),
            discovery,
            clock,
            seed,
            failpoints,
            workers: config.up.workers,
        });
        let mut systems = if self.systems.is_empty() { System::ALL.to_vec() } else { self.systems.clone() };
        systems.sort();
        systems.dedup();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|e| Failure::Failed(format!("cannot start a runtime: {e}")))?;
        runtime.block_on(self.supervise_all(systems, config, shared))
    }

    async fn supervise_all(
        &self,
        systems: Vec<System>,
        config: Config,
        shared: Arc<Shared>,
    ) -> Result<ExitCode, Failure> {
        let (drain, clock) = (config.up.drain, shared.clock.clone());
        let mut signals = Signals::listen()?;
        let (events_tx, mut events) = mpsc::channel(EVENTS_MAX);
        let live_config = watch::Sender::new(Arc::new(config));
        let mut threads = BTreeMap::new();
        for system in &systems {
            let failed = |e| Failure::Failed(format!("cannot start a thread for {}: {e}", system.name()));
            let thread =
                SystemThread::start(*system, shared.clone(), live_config.subscribe(), events_tx.clone());
            threads.insert(*system, thread.map_err(failed)?);
        }
        drop(events_tx);

        let mut ready: BTreeMap<System, Vec<Endpoint>> = BTreeMap::new();
        let mut outcome = Ok(ExitCode::SUCCESS);
        loop {
            tokio::select! {
                event = events.recv() => match event {
                    Some(Event::Started(system, endpoints)) => {
                        let first = ready.insert(system, endpoints).is_none();
                        if first && ready.len() == systems.len() {
                            table::print(&ready, self.json);
                        }
                    }
                    Some(Event::StartFailed(system, error)) => {
                        // Its thread has exited, so `stop_all` must not wait for it.
                        threads.remove(&system);
                        outcome = Err(Failure::Failed(error));
                        break;
                    }
                    Some(Event::Stopped(system)) => {
                        threads.remove(&system);
                        if threads.is_empty() { break }
                    }
                    Some(Event::Stuck(system)) => {
                        return Err(Failure::Internal(format!(
                            "{} did not shut down within {:?}; exiting so that a service manager can \
                                 restart the process",
                            system.name(), supervise::SHUTDOWN_MAX)));
                    }
                    None => break,
                },
                signal = signals.next() => match signal {
                    SignalAction::Stop => break,
                    SignalAction::Reload => self.reload(&live_config),
                },
            }
        }
        tokio::select! {
            stopped = stop_all(&mut threads, &mut events, drain, &*clock) => stopped?,
            () = signals.next_stop() => {
                return Err(Failure::Failed("received a second shutdown signal; exiting without draining".into()));
            }
        }
        outcome
    }

    /// Reloads the configuration. An invalid one is rejected entirely, and the last valid one stays in
    /// effect.
    fn reload(&self, live_config: &watch::Sender<Arc<Config>>) {
        match self.source.load() {
            Ok(config) => {
                log_warnings(&config);
                tracing::info!(
                    "configuration reloaded; the balancer's routes and policies apply now, all other \
                         keys at the next start"
                );
                live_config.send_replace(Arc::new(config));
            }
            Err(error) => {
                tracing::error!(problems = %error, "configuration rejected, keeping the last valid one")
            }
        }
    }
}

/// Logs warnings about policies that are valid but suspicious.
fn log_warnings(config: &Config) {
    for problem in &config.warnings {
        tracing::warn!(problem, "policy may not behave as intended");
    }
}

/// Stops dependencies last: first the applications, then the balancer in front of them, then the registry.
/// All of them share the `drain` period, and each gets at least `GRACE_MIN`.
async fn stop_all(
    threads: &mut BTreeMap<System, SystemThread>,
    events: &mut mpsc::Receiver<Event>,
    drain: Duration,
    clock: &dyn Clock,
) -> Result<(), Failure> {
    let started_at = clock.now();
    for group in System::STOP_ORDER {
        let grace = drain.saturating_sub(clock.now() - started_at).max(GRACE_MIN);
        for thread in group.iter().filter_map(|system| threads.get(system)) {
            thread.stop(grace);
        }
        while group.iter().any(|s| threads.contains_key(s)) {
            // The supervisor enforces a shutdown deadline, so an event always arrives.
            match events.recv().await {
                Some(Event::Stopped(system) | Event::StartFailed(system, _)) => {
                    threads.remove(&system);
                }
                Some(Event::Stuck(system)) => {
                    let message = format!("{} did not shut down when requested", system.name());
                    return Err(Failure::Internal(message));
                }
                Some(Event::Started(..)) => {}
                None => return Ok(()),
            }
        }
    }
    Ok(())
}

enum SignalAction {
    Stop,
    Reload,
}

struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
}

impl Signals {
    fn listen() -> Result<Signals, Failure> {
        let listen =
            |kind| signal(kind).map_err(|e| Failure::Failed(format!("cannot listen for signals: {e}")));
        Ok(Signals {
            terminate: listen(SignalKind::terminate())?,
            interrupt: listen(SignalKind::interrupt())?,
            hangup: listen(SignalKind::hangup())?,
        })
    }

    /// Waits for a shutdown signal, ignoring SIGHUP.
    async fn next_stop(&mut self) {
        while let SignalAction::Reload = self.next().await {}
    }

    async fn next(&mut self) -> SignalAction {
        tokio::select! {
            _ = self.terminate.recv() => SignalAction::Stop,
            _ = self.interrupt.recv() => SignalAction::Stop,
            _ = self.hangup.recv() => SignalAction::Reload,
        }
    }
}
