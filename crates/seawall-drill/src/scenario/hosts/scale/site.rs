//! The hosts and processes of a scaling drill, and the ranges that each process owns.

use std::sync::Arc;
use std::time::Duration;

use seawall_policy::Mono;
use seawall_rig::Endpoint;
use seawall_rig::fault::process::Process;
use seawall_rig::hosts::{Host, Network, Postgres};
use tokio::time::sleep;

use super::super::setup::{self, Setup};
use super::super::{POLL_INTERVAL, api, members};
use super::pacer::{Pacer, Work};
use crate::scenario::traffic::{TIMEOUT, Traffic};
use crate::scenario::{DrillError, Mechanism, Repeat, RunContext, Value};

pub(super) const NAMES: [&str; 7] = ["app1", "app2", "app3", "app4", "client", "db", "edge"];
pub(super) const APPS: usize = 4;
const RANGES: usize = 256;

/// All clients have one address.
const SETTINGS: &[&str] = &[
    "discovery.registry=[\"edge:8500\"]",
    "feed.sign_up_rate.rate=60000/m",
    "feed.sign_up_rate.burst=60000",
];
const UNPACED: &[&str] = &["balancer.gateway_upgrades_per_second=0", "chat.handshakes.resumes_per_second=0"];
const FIXED_RATE: &[&str] = &["balancer.gateway_upgrades_per_second=40"];
/// Every system's requests go by the client's address, of which there is one.
const UNBALANCED: &[&str] = &[
    "balancer.pool.one-graph={ service = 'graph', algorithm = 'hash', hash_bound = 0.0 }",
    "balancer.pool.one-chat={ service = 'chat', algorithm = 'hash', hash_bound = 0.0 }",
    "balancer.pool.one-feed={ service = 'feed', algorithm = 'hash', hash_bound = 0.0 }",
    "balancer.route=[{ host = 'graph.seawall.test', pool = 'one-graph' }, \
     { host = 'chat.seawall.test', pool = 'one-chat' }, { host = 'feed.seawall.test', pool = 'one-feed' }]",
];

/// Only keeps a broken build from hanging the drill.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Time for the balancer to learn of a new instance and to probe it.
const DISCOVERY_TIME: Duration = Duration::from_secs(2);

/// Dropping it kills every process.
pub(super) struct Site<'a> {
    pub(super) ctx: &'a RunContext,
    network: &'a Network,
    setup: Setup,
    /// The systems of each app host, and the one whose ranges are watched.
    systems: &'static [&'static str],
    apps: [Option<Process>; APPS],
    edge: Option<Process>,
    _postgres: Postgres,
    started: Mono,
    events: Vec<(Mono, String)>,
    pub(super) repeat: Repeat,
}

impl<'a> Site<'a> {
    pub(super) fn create(ctx: &'a RunContext, network: &'a Network) -> Result<Site<'a>, DrillError> {
        let hosts = network.hosts();
        let postgres = Postgres::create(&hosts[APPS + 1], &["max_connections=200"])?;
        let setup = Setup::init(ctx, &hosts[APPS + 2..], &["--postgres", &postgres.url()])?;
        hosts[..APPS].iter().try_for_each(|app| setup.add(ctx, app))?;
        Ok(Site {
            ctx,
            network,
            setup,
            systems: &[],
            apps: Default::default(),
            edge: None,
            _postgres: postgres,
            started: ctx.clock.now(),
            events: Vec::new(),
            repeat: Repeat::new(ctx.seed),
        })
    }

    /// Replaces all processes: `systems` run on the first `count` app hosts, and `on_edge` beside the balancer.
    pub(super) async fn launch(
        &mut self,
        systems: &'static [&'static str],
        count: usize,
        on_edge: &[&str],
    ) -> Result<(), DrillError> {
        for app in 0..APPS {
            self.stop(app).await?;
        }
        (self.systems, self.edge) = (systems, None);
        self.edge = Some(self.up(self.edge(), &[&["registry", "balancer"], on_edge].concat())?);
        (0..count).try_for_each(|app| self.start(app))?;
        self.settle().await.map(drop)
    }

    fn up(&self, host: &Host, systems: &[&str]) -> Result<Process, DrillError> {
        let (args, options) = (self.setup.up_args(host, systems), &self.ctx.options);
        let failpoints = options.failpoint.iter().flat_map(|name| ["--failpoint", name]);
        let disabled = options.without.iter().flat_map(|mechanism| match mechanism {
            Mechanism::Shed => UNPACED,
            Mechanism::Adaptation => FIXED_RATE,
            Mechanism::Balancing => UNBALANCED,
            _ => &[],
        });
        let settings = SETTINGS.iter().chain(disabled).flat_map(|setting| ["--set", setting]);
        let args = args.iter().map(String::as_str).chain(settings).chain(failpoints);
        Ok(host.start("seawall", &options.binary, &args.collect::<Vec<_>>())?)
    }

    pub(super) fn start(&mut self, app: usize) -> Result<(), DrillError> {
        self.apps[app] = None;
        self.apps[app] = Some(self.up(self.app(app), self.systems)?);
        Ok(())
    }

    /// Sends SIGTERM and waits for the exit.
    pub(super) async fn stop(&mut self, app: usize) -> Result<(), DrillError> {
        let Some(mut process) = self.apps[app].take() else { return Ok(()) };
        process.terminate()?;
        Ok(process.wait_exit(SETTLE_TIMEOUT).await.map(drop)?)
    }

    pub(super) fn app(&self, app: usize) -> &'a Host {
        &self.network.hosts()[app]
    }

    pub(super) fn db(&self) -> &'a Host {
        &self.network.hosts()[APPS + 1]
    }

    fn edge(&self) -> &'a Host {
        &self.network.hosts()[APPS + 2]
    }

    pub(super) fn running(&self) -> Vec<usize> {
        (0..APPS).filter(|app| self.apps[*app].is_some()).collect()
    }

    /// The system through the balancer, with the admin token.
    pub(super) fn balanced(&self) -> Endpoint {
        self.setup.balanced(self.edge(), self.system()).with_token(&self.setup.admin_token)
    }

    pub(super) fn start_load(&self, work: Arc<dyn Work>, workers: usize, per_second: f64) -> Pacer {
        Pacer::start(self.balanced(), self.ctx.clock.clone(), work, workers, per_second)
    }

    /// The system's own port on an app host, with the admin token.
    pub(super) fn direct(&self, app: usize) -> Endpoint {
        let port = match self.system() {
            "chat" => setup::CHAT_PORT,
            "graph" => setup::GRAPH_PORT,
            _ => setup::FEED_PORT,
        };
        self.setup.direct(self.app(app), port)
    }

    pub(super) fn system(&self) -> &'static str {
        self.systems.last().copied().unwrap_or_default()
    }

    /// Waits until every running process is ready and serves a share of the ranges. Returns the owner of each range.
    pub(super) async fn settle(&mut self) -> Result<Vec<usize>, DrillError> {
        let deadline = self.now() + SETTLE_TIMEOUT;
        loop {
            let problem = match self.owners().await {
                Ok(owners) => {
                    sleep(DISCOVERY_TIME).await;
                    return Ok(owners);
                }
                Err(problem) => problem,
            };
            self.apps.iter_mut().chain([&mut self.edge]).flatten().try_for_each(Process::check_alive)?;
            if self.now() > deadline {
                return Err(DrillError::not_serving(problem, SETTLE_TIMEOUT));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn owners(&self) -> Result<Vec<usize>, String> {
        let mut owners = vec![None; RANGES];
        for app in self.running() {
            for range in members::owned_ranges(self.direct(app), self.running().len()).await? {
                owners[range as usize % RANGES] = Some(app);
            }
        }
        let mut client = Traffic::connect(self.balanced());
        let response = client.send(api::get("/-/ownership"), TIMEOUT).await;
        if !response.is_ok_and(|response| response.status().as_u16() < 500) {
            return Err(format!("the balancer did not serve ({})", client.describe_attempts()));
        }
        owners.into_iter().collect::<Option<_>>().ok_or_else(|| "some range had no owner".to_owned())
    }

    pub(super) fn now(&self) -> Mono {
        self.ctx.clock.now()
    }

    /// Picks a value for a `--quick` or a full run.
    pub(super) fn pick<T>(&self, quick: T, full: T) -> T {
        if self.ctx.options.quick { quick } else { full }
    }

    pub(super) fn note(&mut self, event: &str) {
        tracing::info!("{event}");
        self.events.push((self.now(), event.to_owned()));
    }

    pub(super) fn record(&mut self, measure: &str, value: Value) {
        self.repeat.record(measure, value);
    }

    pub(super) fn count(&mut self, measure: &str, count: u64) {
        self.record(measure, Value::Measured(count as f64));
    }

    pub(super) fn finish(mut self) -> Repeat {
        self.repeat.add_events(self.started, self.events);
        self.repeat
    }
}
