//! Opens a system's shards before the system starts, and waits while its database or the registry is absent.
//!
//! Meanwhile the system's port serves the operational endpoints, with the cause in `/-/ready`, and refuses
//! everything else. The system later finds the same socket and its shards already open.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use http::Method;
use parking_lot::Mutex;
use seawall_backup::uploads::Uploads;
use seawall_cluster::descriptor::Port;
use seawall_cluster::relay::CUTOVER_WAIT_MAX;
use seawall_net::access::Requirement;
use seawall_net::exchange::{Exchange, Finish, Head, InlineResponse, Next, Step, Upstream};
use seawall_net::host::{Endpoint, Fault, Host, State, chain};
use seawall_net::listener_config::ListenerConfig;
use seawall_net::ops::Ops;
use seawall_net::problem::Problem;
use seawall_net::server::Server;
use seawall_net::tasks::Tasks;
use seawall_policy::Mono;
use seawall_store::{Files, Migration, OpenError, ShardSet, Spread, limits};
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};

use crate::config::{Config, definitions};
use crate::up::{System, uploads};

/// An ordinary open is over sooner, and connections wait for the system.
const SERVE_AFTER: Duration = Duration::from_secs(2);
/// How long the stand-in's connections get to finish.
const GRACE: Duration = Duration::from_millis(200);
/// Distinct causes that are kept for the life of the process, because a state holds a `&'static str`.
const CAUSES_MAX: usize = 64;
const OPENING: &str = "opening the store";

/// A system's shard set, and the port that reports on it.
pub(super) struct SystemStore {
    system: System,
    files: Files,
    set: (&'static str, &'static [Migration]),
    spread: Spread,
    shards: u32,
    listener: ListenerConfig,
    port: Port,
    /// `None` without backups.
    uploads: Option<Uploads>,
}

impl SystemStore {
    /// `None` if the system has no shards.
    pub(super) fn of(system: System, config: &Config, files: &Files) -> Option<SystemStore> {
        let System::Sharded(index) = system else { return None };
        let section = config.sharded()[index];
        let files = section.store(files);
        let uploads =
            config.backup.is_enabled().then(|| uploads::of(config, files.data_dir()).ok()).flatten();

        Some(SystemStore {
            system,
            files,
            set: *definitions()[index].sets.first()?,
            spread: section.spread(),
            shards: section.shards(),
            listener: section.listener(),
            port: *section.ports().first()?,
            uploads,
        })
    }

    /// Returns the shards once they are open. Calls `on_waiting` if the port is serving and an attempt has failed.
    ///
    /// # Errors
    /// Waiting cannot help, for example because the password is wrong.
    pub(super) async fn wait_until_open(
        &self,
        host: &Host,
        follows_cutover: bool,
        on_waiting: impl AsyncFnOnce(Endpoint),
    ) -> Result<ShardSet, Fault> {
        let serve_after = if follows_cutover { CUTOVER_WAIT_MAX } else { SERVE_AFTER };
        let (state, mut state_changes) = watch::channel(State::Starting(OPENING));
        let mut opening = pin!(self.open_with_retries(&state));
        tokio::select! {
            result = &mut opening => return result,
            _ = timeout(serve_after, state_changes.changed()) => {}
        }
        let bound = host.listeners.tcp(self.port.key, self.port.addr, self.port.purpose)?;
        let (addr, what) = (bound.addr, "waiting for its store");
        // Its own tasks, so that stopping it does not stop the system.
        let host = Host { tasks: Tasks::new(Handle::current()), ..host.clone() };
        let server = Server {
            exchange: Arc::new(Unavailable(self.system)),
            general: Default::default(),
            admission: self.listener.admission(&host),
            limits: self.listener.limits(),
            ops: Some(Ops::new(self.system.name(), state.subscribe(), &host)),
        };
        let report = async {
            drop(state_changes.wait_for(|state| *state != State::Starting(OPENING)).await);
            on_waiting(Endpoint {
                what,
                addr,
                try_it: format!("curl {}://{addr}/-/ready", host.node().scheme()),
            })
            .await;
            std::future::pending::<Infallible>().await
        };
        let open_then_stop = async {
            let result = tokio::select! {
                result = opening => result,
                never = report => match never {},
            };
            host.tasks.stop(GRACE);
            result
        };
        tokio::join!(open_then_stop, server.serve(bound, &host)).0
    }

    /// Call it once the shards are open, if they have lost commits.
    pub(super) async fn restore_files(&self) {
        if let Some(uploads) = &self.uploads {
            uploads::complete(uploads.clone(), self.system.name()).await;
        }
    }

    /// Whether the database or the registry is absent now.
    pub(super) async fn is_absent(&self) -> bool {
        matches!(self.open().await, Ok(Err(error)) if error.is_transient())
    }

    async fn open_with_retries(&self, state: &watch::Sender<State>) -> Result<ShardSet, Fault> {
        let system = self.system.name();
        loop {
            match self.open().await? {
                Ok(set) => {
                    if let Some(uploads) =
                        self.uploads.as_ref().filter(|uploads| uploads.needs_refill(system))
                    {
                        uploads::refill(uploads.clone(), system).await;
                    }
                    return Ok(set);
                }
                Err(error) if error.is_transient() => {
                    let waiting = State::Starting(intern(format!("waiting for the store: {error}")));
                    if state.send_replace(waiting.clone()) != waiting {
                        tracing::warn!(system, error = chain(&error), "waiting for the store");
                    }
                }
                Err(error) => {
                    return Err(Fault::because(format!("cannot open the store of {system}"), error));
                }
            }
            sleep(limits::CONNECT_PAUSE_MAX).await;
        }
    }

    /// Opens the set on a thread of its own. The runtime's shutdown would wait for its blocking pool, and an
    /// attempt may take half a minute.
    async fn open(&self) -> Result<Result<ShardSet, OpenError>, Fault> {
        let (files, (set, schema), spread, shards) = (self.files.clone(), self.set, self.spread, self.shards);
        let (reply, result) = oneshot::channel();
        let open = move || drop(reply.send(files.open_spread(set, spread, shards, schema)));
        let thread = std::thread::Builder::new().name(format!("{set}-open")).spawn(open);
        thread.map_err(|error| Fault::because("cannot start a thread", error))?;
        result.await.map_err(|_| Fault::new("opening the store panicked"))
    }
}

fn intern(cause: String) -> &'static str {
    static CAUSES: Mutex<BTreeSet<&'static str>> = Mutex::new(BTreeSet::new());
    let mut causes = CAUSES.lock();
    if !causes.contains(cause.as_str()) && causes.len() < CAUSES_MAX {
        causes.insert(cause.clone().leak());
    }
    causes.get(cause.as_str()).copied().unwrap_or("waiting for the store; the log has the cause")
}

/// Refuses every request.
struct Unavailable(System);

impl Exchange for Unavailable {
    type Held = Infallible;

    fn system(&self) -> &'static str {
        self.0.name()
    }

    /// The refusal reveals nothing, and a client should hear "try again" whatever its token.
    fn requirement(&self, _: &Method, _: &str) -> Requirement {
        Requirement::Public
    }

    fn on_head(&self, _: &Head<'_>, _: Mono, _: &mut InlineResponse) -> Next<Infallible> {
        Next::Refuse(Problem::unavailable("the system is waiting for its store").retry_after(1))
    }

    fn on_upstream(&self, held: &mut Infallible, _: Upstream<'_>, _: Mono) -> Step {
        match *held {}
    }

    fn on_end(&self, held: Infallible, _: Finish, _: Mono) {
        match held {}
    }
}
