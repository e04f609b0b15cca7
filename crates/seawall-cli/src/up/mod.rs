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

mod advertise;
pub(crate) mod backup;
mod build_id;
mod data;
mod disk_probe;
mod facts;
#[cfg(feature = "operator")]
mod launch;
pub(crate) mod limits;
mod logging;
mod main_pid;
mod node;
#[cfg(feature = "operator")]
mod operator;
#[cfg(feature = "operator")]
mod operator_reload;
mod own_registry;
mod ports;
mod reserve;
#[cfg(feature = "operator")]
mod run;
#[cfg(feature = "operator")]
mod run_directory;
mod shortcut;
mod start;
mod supervise;
mod system;
mod table;
#[cfg(test)]
mod tests;
mod upgrade;
pub(crate) mod uploads;
#[cfg(not(feature = "operator"))]
mod without_operator;
mod workers;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use futures_util::future::{Fuse, FusedFuture, FutureExt};
use seawall_net::clock::SystemClock;
use seawall_net::host::{Endpoint, Failpoints, chain};
use seawall_net::trace::Exporter;
use seawall_policy::Clock;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{mpsc, watch};

use crate::config::{Config, ConfigSource};
use crate::exit::Failure;
pub(crate) use data::{check as check_data_directory, random_seed};
pub(crate) use logging::init as init_logging;
use main_pid::PidFile;
use operator::OperatorReload;
#[cfg(feature = "operator")]
pub(crate) use run::Run;
use shortcut::Shortcut;
use supervise::{Event, Shared, SystemThread};
pub(crate) use system::{Start, System};
use upgrade::Predecessor;
#[cfg(not(feature = "operator"))]
use without_operator as operator;

/// Capacity of the main thread's event queue. A system normally sends two events.
const EVENTS_MAX: usize = 64;

/// Minimum drain time for a system that is stopped after `up.drain` has elapsed; enough to close idle
/// connections.
const GRACE_MIN: Duration = Duration::from_millis(500);

#[derive(Args)]
pub(crate) struct Up {
    /// Systems to run in this process (default: all but the agent; with --to, the balancer)
    #[arg(value_enum)]
    systems: Vec<System>,
    #[command(flatten)]
    shortcut: Shortcut,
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
    /// Takes the place of the file, the environment and `--set`, also in a reload.
    #[arg(skip)]
    fixed_config: Option<Box<Config>>,
    /// Whether every orderly end stops the applications, as SIGINT does.
    #[arg(skip)]
    stops_apps: bool,
    /// The application that `seawall run` shows in place of the ready table.
    #[arg(skip)]
    foreground: Option<String>,
}

impl Up {
    pub(crate) fn with_config(config: Config, systems: Vec<System>, data: PathBuf, json: bool) -> Up {
        Up {
            systems,
            shortcut: Shortcut::default(),
            data,
            source: ConfigSource { file: None, set: Vec::new() },
            json,
            failpoint: Vec::new(),
            fixed_config: Some(Box::new(config)),
            stops_apps: false,
            foreground: None,
        }
    }

    /// Runs until a shutdown signal arrives.
    pub(crate) fn run(mut self) -> Result<ExitCode, Failure> {
        let mut systems = self.systems()?;
        self.source.set.extend(self.shortcut.settings());
        let config = self.load(&systems)?;
        logging::init(&config.log)?;
        if cfg!(debug_assertions) {
            tracing::warn!("debug build, not for production or benchmarks: build with --release for those");
        }
        log_warnings(&config);
        if let Some(key) = config.rival_of_operator().filter(|_| self.is_operator_optional(&config)) {
            warn_without_operator(&format!(
                "{key} has its port; choose another with --set operator.listen=ADDR"
            ));
            systems.retain(|system| *system != System::Operator);
        }
        if !self.shortcut.to.is_empty()
            && let Some(file) = crate::config::file_with_routes(self.source.file.as_deref())
        {
            tracing::warn!(file, "--to replaces the routes of the configuration file");
        }
        limits::raise_open_files();
        let failpoints = Failpoints::new(&self.failpoint).map_err(Failure::Usage)?;
        for failpoint in &self.failpoint {
            tracing::warn!(failpoint, "failpoint enabled; do not use this process in production");
        }
        data::prepare(&self.data).map_err(Failure::Failed)?;
        let _lock = backup::layout::lock_to_run(&self.data, &systems).map_err(Failure::Failed)?;
        operator::check_workers(&self.data, &systems, &config)?;
        reserve::keep(&self.data);
        backup::note_own_registry(&self.data, &systems, &config);
        let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
        let seed = data::random_seed().map_err(Failure::Failed)?;
        let discovery = data::discovery(&config, &self.data).map_err(Failure::Failed)?;
        // Dropped after the systems have stopped, so that it exports their last spans.
        let exporter = Exporter::start(&config.tracing, clock.clone())
            .map_err(|fault| Failure::Failed(chain(&fault)))?;
        let tracer = exporter.as_ref().map(Exporter::tracer);
        let listeners = node::listeners(&config, &systems, &clock, tracer).map_err(Failure::Failed)?;
        let storage = data::storage(
            &self.data,
            clock.clone(),
            seed,
            &failpoints,
            &config,
            &discovery,
            listeners.node(),
        );
        let (reloads_tx, reloads) = mpsc::channel(1);
        let shared = Arc::new(Shared {
            systems: systems.clone(),
            #[cfg(feature = "operator")]
            launch: launch::of(&self, &config, &systems),
            operator: Arc::new(OperatorReload::new(&config)),
            storage: storage.map_err(Failure::Failed)?,
            listeners,
            own_registry: own_registry::settings(&config, &systems, &discovery),
            discovery,
            clock,
            seed,
            failpoints,
            workers: config.up.workers,
            file_problems: watch::Sender::new(Vec::new()),
            reloads: (systems == [System::Registry] && !config.ignores_config_dir(&systems))
                .then_some(reloads_tx),
            backup_metrics: seawall_backup::Metrics::default(),
        });
        let predecessor = Predecessor::inherit(&shared.listeners).map_err(Failure::Failed)?;
        if predecessor.is_none() && systems.contains(&System::Balancer) {
            ports::check_free(&config, shared.listeners.exposure())?;
        }
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|e| Failure::Failed(format!("cannot start a runtime: {e}")))?;
        let live_config = watch::Sender::new(Arc::new(config));
        facts::start(&self.data, &shared, live_config.subscribe()).map_err(Failure::Failed)?;
        let scheduler =
            backup::schedule_postgres(&live_config.borrow(), &shared.clock, &shared.backup_metrics);
        let _scheduler = scheduler.map_err(Failure::Failed)?;
        let archiver = backup::start(
            &self.data,
            &systems,
            live_config.subscribe(),
            &shared.clock,
            &shared.backup_metrics,
            shared.failpoints.clone(),
        );
        let archiver = archiver.map_err(Failure::Failed)?;
        let copier = uploads::start_copier(&live_config.borrow(), &self.data, &shared.storage);
        let copier = copier.map_err(Failure::Failed)?;
        let operator = shared.operator.clone();
        let outcome =
            runtime.block_on(self.supervise_all(systems, live_config, shared, predecessor, reloads));
        if let Some(copier) = copier {
            copier.flush(backup::STOP_TIMEOUT);
        }
        if let Some(archiver) = archiver {
            archiver.stop(backup::STOP_TIMEOUT);
        }

        // Only now has the balancer finished its requests to them.
        operator::stop_applications_if_interrupted(&operator, &self.data)?;
        outcome
    }

    /// The systems to run, in the order of the ready table.
    fn systems(&self) -> Result<Vec<System>, Failure> {
        let mut systems = match (self.systems.is_empty(), self.shortcut.to.is_empty()) {
            (true, true) => System::built(),
            (true, false) => vec![System::Balancer],
            (false, _) => self.systems.clone(),
        };
        if !systems.contains(&System::Balancer) && !self.shortcut.settings().is_empty() {
            return Err(Failure::Usage(
                "--to and --listen configure the balancer; add it to the systems".into(),
            ));
        }
        crate::left_out::require(&systems)?;
        systems.sort();
        systems.dedup();
        Ok(systems)
    }

    /// Whether the operator runs only by default. The other systems then start even if it cannot.
    fn is_operator_optional(&self, config: &Config) -> bool {
        System::Operator.is_built()
            && self.systems.is_empty()
            && self.shortcut.to.is_empty()
            && !config.origin.sets_operator
    }

    async fn supervise_all(
        &self,
        systems: Vec<System>,
        live_config: watch::Sender<Arc<Config>>,
        shared: Arc<Shared>,
        mut predecessor: Option<Predecessor>,
        mut reloads: mpsc::Receiver<seawall_registry::reload::Request>,
    ) -> Result<ExitCode, Failure> {
        let config = live_config.borrow().clone();
        let (drain, clock) = (config.up.drain, shared.clock.clone());
        let mut signals = Signals::listen()?;
        let binary = upgrade::binary_path().map_err(|e| format!("cannot find this program's path: {e}"));
        // Other systems may share the data directory with the balancer's process, and keep their process id.
        let pid_file = systems.contains(&System::Balancer).then(|| PidFile::new(&self.data));
        let (events_tx, mut events) = mpsc::channel(EVENTS_MAX);
        if config.exposure.shared_tokens {
            node::follow_shared_tokens(&shared).map_err(Failure::Failed)?;
        }
        let mut watching = Box::pin(node::watch_files(config.clone(), shared.listeners.node().clone()));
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
        let is_operator_optional = self.is_operator_optional(&config);
        let mut following = Box::pin(Fuse::terminated());
        let mut upgrading = Box::pin(Fuse::terminated());
        let (mut is_upgrade_requested, mut is_replaced) = (false, false);
        loop {
            // A request during start-up waits until all sockets are bound.
            if ready.len() == systems.len() && std::mem::take(&mut is_upgrade_requested) {
                match upgrade::check_possible(&systems).and(binary.clone()) {
                    Ok(binary) => {
                        let timeout = live_config.borrow().up.upgrade_timeout;
                        upgrading
                            .set(upgrade::start_successor(binary, shared.listeners.clone(), timeout).fuse());
                    }
                    Err(reason) => tracing::error!(reason, "upgrade refused"),
                }
            }
            tokio::select! {
                event = events.recv() => match event.map(|event| skip_operator(event, is_operator_optional, &mut threads)) {
                    Some(Event::Started(system, endpoints)) => {
                        let first = ready.insert(system, endpoints).is_none();
                        if first && ready.len() == systems.len() {
                            shared.listeners.close_unclaimed();
                            pid_file.iter().for_each(PidFile::write);
                            match operator::follow_foreground(self, &ready, &config, &shared) {
                                Some(foreground) => following.set(foreground.fuse()),
                                None => table::print(&ready, &config, self.json),
                            }
                            predecessor.take().map_or_else(|| main_pid::notify(std::process::id()), Predecessor::take_over);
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
                    Some(Event::Stuck(system, limit)) => {
                        return Err(Failure::Internal(format!(
                            "{} did not shut down within {limit:?}; exiting so that a service manager can \
                                 restart the process",
                            system.name())));
                    }
                    None => break,
                },
                signal = signals.next() => match signal {
                    SignalAction::Stop => break,
                    SignalAction::Interrupt => {
                        shared.operator.interrupt();
                        break;
                    }
                    SignalAction::Reload => {
                        node::reload(&config, shared.listeners.node());
                        self.reload(&systems, &live_config, &shared);
                    }
                    SignalAction::Upgrade if upgrading.is_terminated() => is_upgrade_requested = true,
                    SignalAction::Upgrade => tracing::warn!("an upgrade is already in progress"),
                },
                Some(reply) = reloads.recv() => {
                    let are_files_valid = node::reload(&config, shared.listeners.node());
                    self.reload(&systems, &live_config, &shared);
                    _ = reply.send(are_files_valid && shared.file_problems.borrow().is_empty());
                }
                failure = &mut following => {
                    outcome = Err(failure);
                    break;
                }
                never = &mut watching => match never {},
                upgraded = &mut upgrading => match upgraded {
                    Ok(successor) => {
                        main_pid::notify(successor);
                        tracing::info!(successor, "upgrade complete, draining");
                        is_replaced = true;
                        break;
                    }
                    Err(reason) => {
                        pid_file.iter().for_each(PidFile::write);
                        tracing::error!(reason, "upgrade failed, this process keeps serving");
                    }
                },
            }
        }
        // A waiting reload would delay the drain.
        drop(reloads);
        // Kills a successor that is still starting.
        drop(upgrading);
        if self.stops_apps {
            shared.operator.interrupt();
        }
        if shared.failpoints.has("no-drain") {
            return outcome;
        }
        if is_replaced {
            let limit = live_config.borrow().up.upgrade_drain;
            tokio::select! {
                stopped = stop_all(&mut threads, &mut events, limit, &*clock) => return stopped.and(outcome),
                () = signals.next_stop() => {}
            }
            // The systems keep their first grace period, so the shorter one is enforced here.
            tokio::select! {
                stopped = stop_all(&mut threads, &mut events, drain, &*clock) => stopped?,
                () = tokio::time::sleep(drain) => tracing::info!("up.drain has elapsed, closing the open connections"),
                () = signals.next_stop() => {}
            }
            return outcome;
        }
        tokio::select! {
            stopped = stop_all(&mut threads, &mut events, drain, &*clock) => stopped?,
            () = signals.next_stop() => {
                return Err(Failure::Failed("received a second shutdown signal; exiting without draining".into()));
            }
        }
        outcome
    }

    fn load(&self, systems: &[System]) -> Result<Config, Failure> {
        if let Some(config) = &self.fixed_config {
            return Ok(Config::clone(config));
        }

        let mut config = Config::load_for(self.source.file.as_deref(), &self.source.set, systems)?;
        #[cfg(feature = "links")]
        config.default_public_url(systems);
        if self.foreground.is_some() {
            // They lead to systems that `seawall run` does not start.
            let default_routes = seawall_balancer::Config::default().route;
            config.balancer.route.retain(|route| !default_routes.contains(route));
        }
        Ok(config)
    }

    /// Reloads the configuration. An invalid one is rejected entirely, and the last valid one stays in
    /// effect.
    fn reload(&self, systems: &[System], live_config: &watch::Sender<Arc<Config>>, shared: &Shared) {
        let check_workers =
            |config: Config| operator::check_workers(&self.data, systems, &config).map(|()| config);
        match self
            .load(systems)
            .and_then(check_workers)
            .and_then(|config| check_operator_files(config, shared))
        {
            Ok(config) => {
                log_warnings(&config);
                tracing::info!(
                    "configuration reloaded; certificates, tokens, federation, store.lag, applications, the \
                     operator's settings, and the balancer's routes and policies apply now, all other keys at the next start"
                );
                shared.storage.reload(&config.store);
                shared.file_problems.send_replace(Vec::new());
                live_config.send_replace(Arc::new(config));
            }
            Err(error) => {
                tracing::error!(problems = %error, "configuration rejected, keeping the last valid one");
                shared.file_problems.send_replace(match error {
                    Failure::Config(problems) => problems,
                    other => vec![other.to_string()],
                });
            }
        }
    }
}

fn check_operator_files(config: Config, shared: &Shared) -> Result<Config, Failure> {
    if !shared.systems.contains(&System::Operator) {
        return Ok(config);
    }
    let problems = config.with_users_keys(&shared.operator.check_files(&config));
    if problems.is_empty() { Ok(config) } else { Err(Failure::Config(problems)) }
}

/// Turns the failed start of an optional operator into a start without endpoints.
fn skip_operator(event: Event, is_optional: bool, threads: &mut BTreeMap<System, SystemThread>) -> Event {
    match event {
        Event::StartFailed(System::Operator, error) if is_optional => {
            warn_without_operator(&error);
            threads.remove(&System::Operator);
            Event::Started(System::Operator, Vec::new())
        }
        other => other,
    }
}

fn warn_without_operator(reason: &str) {
    tracing::warn!(reason, "running without the operator and its console");
}

/// Logs warnings about settings that are valid but suspicious.
fn log_warnings(config: &Config) {
    for problem in &config.warnings {
        tracing::warn!(problem, "setting may not behave as intended");
    }
}

/// Stops dependencies last: first the applications, then the balancer in front of them, then the registry.
/// All of them share the `drain` period, and each gets at least `GRACE_MIN`.
///
/// The balancer waits for the applications for at most half of the period. It accepts requests until it is stopped, and
/// those need time to finish too.
async fn stop_all(
    threads: &mut BTreeMap<System, SystemThread>,
    events: &mut mpsc::Receiver<Event>,
    drain: Duration,
    clock: &dyn Clock,
) -> Result<(), Failure> {
    let started_at = clock.now();
    let mut halfway = std::pin::pin!(tokio::time::sleep(drain / 2));
    let mut is_first_half = true;
    for group in System::stop_order() {
        let grace = drain.saturating_sub(clock.now() - started_at).max(GRACE_MIN);
        for thread in group.iter().filter_map(|system| threads.get(system)) {
            thread.stop(grace);
        }
        while group.iter().any(|s| threads.contains_key(s)) {
            // The supervisor enforces a shutdown deadline, so an event always arrives.
            let event = tokio::select! {
                event = events.recv() => event,
                () = &mut halfway, if is_first_half => {
                    is_first_half = false;
                    if let Some(balancer) = threads.get(&System::Balancer) {
                        // It outlasts the applications, to relay their last responses.
                        balancer.stop(drain / 2 + GRACE_MIN);
                    }
                    continue;
                }
            };
            match event {
                Some(Event::Stopped(system) | Event::StartFailed(system, _)) => {
                    threads.remove(&system);
                }
                Some(Event::Stuck(system, _)) => {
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
    Interrupt,
    Reload,
    Upgrade,
}

struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
    user2: Signal,
}

impl Signals {
    fn listen() -> Result<Signals, Failure> {
        let listen =
            |kind| signal(kind).map_err(|e| Failure::Failed(format!("cannot listen for signals: {e}")));
        Ok(Signals {
            terminate: listen(SignalKind::terminate())?,
            interrupt: listen(SignalKind::interrupt())?,
            hangup: listen(SignalKind::hangup())?,
            user2: listen(SignalKind::user_defined2())?,
        })
    }

    /// Waits for a shutdown signal, ignoring the others.
    async fn next_stop(&mut self) {
        while let SignalAction::Reload | SignalAction::Upgrade = self.next().await {}
    }

    async fn next(&mut self) -> SignalAction {
        tokio::select! {
            _ = self.terminate.recv() => SignalAction::Stop,
            _ = self.interrupt.recv() => SignalAction::Interrupt,
            _ = self.hangup.recv() => SignalAction::Reload,
            _ = self.user2.recv() => SignalAction::Upgrade,
        }
    }
}
