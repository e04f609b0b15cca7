//! A balancer process in front of pools of the drill's own backends.
//!
//! Every configuration has a version, which its routes put into a response header. The drill thus learns from
//! a client's position which configuration is in effect.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, StatusCode};
use http_body_util::Full;
use rustix::process::{Pid, Signal, kill_process};
use seawall_policy::Rng;
use seawall_rig::client::Client;
use tokio::time::{sleep, timeout};

use super::{
    DisableArgs, DrillError, Member, POLL_INTERVAL, READY_TIMEOUT, RunContext, free_addresses, spec, wire,
};
use crate::balancer::backend::{Backend, Capacity, Mode};
use crate::balancer::traffic::{TIMEOUT, exchange};

const VERSION_HEADER: &str = "x-drill-version";

/// The registry key that holds the configuration.
const CONFIG_KEY: &str = "drill/balancer";

/// What a drill changes from the defaults. The strings are lines of TOML.
#[derive(Clone)]
pub(in crate::scenario) struct Layout {
    /// Names of the pools. Each has one route, for the host of the same name.
    pub(in crate::scenario) pools: Vec<&'static str>,
    pub(in crate::scenario) backends_per_pool: usize,
    pub(in crate::scenario) capacity: Capacity,
    pub(in crate::scenario) balancer_keys: String,
    pub(in crate::scenario) pool_keys: String,
    pub(in crate::scenario) route_keys: String,
    /// Starts a registry, and has the balancer follow a key in it.
    pub(in crate::scenario) follows_registry: bool,
}

impl Default for Layout {
    fn default() -> Layout {
        Layout {
            pools: vec!["app"],
            backends_per_pool: 3,
            capacity: Capacity::UNLIMITED,
            balancer_keys: String::new(),
            pool_keys: String::new(),
            route_keys: String::new(),
            follows_registry: false,
        }
    }
}

/// The running balancer and its backends. Dropping it ends them all.
pub(in crate::scenario) struct Balanced {
    pub(in crate::scenario) layout: Layout,
    /// The address that clients connect to.
    pub(in crate::scenario) address: SocketAddr,
    /// The backends of each pool.
    pub(in crate::scenario) backends: Vec<Vec<Backend>>,
    admin: SocketAddr,
    /// Set even without a registry, so that the balancer never contacts one at the default address.
    registry_address: SocketAddr,
    registry: Option<Member>,
    balancer: Option<Member>,
    dir: PathBuf,
}

impl Balanced {
    /// Starts everything with version 0 of the configuration, and waits until it serves.
    pub(in crate::scenario) async fn start(ctx: &RunContext, layout: Layout) -> Result<Balanced, DrillError> {
        let [address, admin, registry_address] = free_addresses()?;
        let mut backends = Vec::new();
        for _ in &layout.pools {
            let mut pool = Vec::new();
            for _ in 0..layout.backends_per_pool {
                let [address] = free_addresses()?;
                let backend = Backend::start(address, layout.capacity).await;
                pool.push(backend.map_err(DrillError::setup("start a backend"))?);
            }
            backends.push(pool);
        }
        let (registry, balancer, dir) = (None, None, ctx.dir.clone());
        let mut fleet =
            Balanced { layout, address, backends, admin, registry_address, registry, balancer, dir };

        let follow = format!("balancer.config_key={CONFIG_KEY}");
        let discovery = format!("discovery.registry=[\"{registry_address}\"]");
        let mut set = DisableArgs::new(&ctx.options.without).front;
        // Only the retry keys apply: the other mechanisms are the scenarios' to disable.
        set.retain(|pair| pair.starts_with("balancer."));
        let mut set = [&set[..], &[discovery.as_str()]].concat();
        if fleet.layout.follows_registry {
            let config = format!(
                "[registry]\nlisten = \"{registry_address}\"\ncluster = {{ listen = \"127.0.0.1:0\" }}\n"
            );
            let spec = spec(ctx, "registry", &["registry"], "registry-data", &config, &[&discovery])?;
            fleet.registry = Some(Member::start_ready(registry_address, spec).await?);
            set.push(&follow);
        }
        let spec = spec(ctx, "balancer", &["balancer"], "balancer-data", &fleet.config(0, None), &set)?;
        fleet.balancer = Some(Member::start_ready(admin, spec).await?);
        fleet.wait_serving().await?;
        Ok(fleet)
    }

    /// The text of a configuration. It leaves out the backend with index `omitted` of each pool.
    pub(in crate::scenario) fn config(&self, version: u32, omitted: Option<usize>) -> String {
        let Layout { balancer_keys, pool_keys, route_keys, .. } = &self.layout;
        let mut text = format!(
            "[balancer]\nlisten = \"{}\"\nadmin.listen = \"{}\"\n{balancer_keys}\n",
            self.address, self.admin
        );
        for (name, backends) in self.layout.pools.iter().zip(&self.backends) {
            let kept = backends.iter().enumerate().filter(|(index, _)| Some(*index) != omitted);
            let addresses: Vec<String> = kept.map(|(_, backend)| backend.address.to_string()).collect();
            text.push_str(&format!(
                "[balancer.pool.{name}]\nbackends = {addresses:?}\n{pool_keys}\n\
                 [[balancer.route]]\nhost = \"{name}\"\npool = \"{name}\"\n\
                 response_headers.set.{VERSION_HEADER} = \"{version}\"\n{route_keys}\n"
            ));
        }
        text
    }

    pub(in crate::scenario) async fn set_mode(
        &mut self,
        pool: usize,
        backend: usize,
        mode: Mode,
    ) -> Result<(), DrillError> {
        self.backends[pool][backend].set(mode).await.map_err(DrillError::setup("restart a backend"))
    }

    /// Replaces the configuration file atomically, without telling the balancer.
    pub(in crate::scenario) fn write(&self, config: &str) -> Result<(), DrillError> {
        let staged = self.dir.join("balancer.toml.new");
        fs::write(&staged, config)
            .and_then(|()| fs::rename(&staged, self.config_path()))
            .map_err(DrillError::setup("write a configuration file"))
    }

    /// Replaces the configuration file and sends SIGHUP.
    pub(in crate::scenario) fn reload(&mut self, config: &str) -> Result<(), DrillError> {
        self.write(config)?;
        Ok(self.balancer().process.hang_up()?)
    }

    /// How many configurations the balancer has logged as rejected.
    pub(in crate::scenario) fn rejections(&self) -> usize {
        let log = fs::read_to_string(self.dir.join("balancer.stderr")).unwrap_or_default();
        log.matches("configuration rejected").count()
    }

    /// The version that answers a new client; `None` if its request fails.
    pub(in crate::scenario) async fn version(&self) -> Option<u32> {
        let mut client = Client::new(self.address, TIMEOUT);
        let response = exchange(&mut client, self.layout.pools[0], &mut Rng::new(0)).await.ok()?;
        response.headers().get(VERSION_HEADER)?.to_str().ok()?.parse().ok()
    }

    /// Waits for the first successful response and returns its version.
    pub(in crate::scenario) async fn wait_serving(&self) -> Result<u32, DrillError> {
        let version = poll(READY_TIMEOUT, async || self.version().await).await;
        version.ok_or_else(|| DrillError::not_serving("the balancer did not reach a backend", READY_TIMEOUT))
    }

    /// Whether `version` takes effect within `limit`.
    pub(in crate::scenario) async fn serves(&self, version: u32, limit: Duration) -> bool {
        poll(limit, async || self.version().await.filter(|served| *served == version)).await.is_some()
    }

    /// Stops the balancer with SIGTERM and waits for it to exit.
    pub(in crate::scenario) async fn stop(&mut self) -> Result<(), DrillError> {
        let process = &mut self.balancer().process;
        process.terminate()?;
        process.wait_exit(READY_TIMEOUT).await?;
        Ok(())
    }

    /// Starts a stopped balancer and returns the version of its first successful response.
    pub(in crate::scenario) async fn start_again(&mut self) -> Result<u32, DrillError> {
        self.balancer().respawn().await?;
        self.wait_serving().await
    }

    pub(in crate::scenario) fn erase_data(&self) -> Result<(), DrillError> {
        fs::remove_dir_all(self.dir.join("balancer-data"))
            .map_err(DrillError::setup("erase a data directory"))
    }

    /// Sends SIGUSR2. Returns whether a successor took over and the old process exited in time.
    pub(in crate::scenario) async fn upgrade(&mut self) -> Result<bool, DrillError> {
        let old = self.pid();
        let Some(old) = old.filter(|pid| self.is_balancer(*pid)) else { return Ok(false) };
        kill_process(old, Signal::USR2).map_err(|error| DrillError::setup("send SIGUSR2")(error.into()))?;
        let is_replaced = async || self.pid_in_file().filter(|_| !self.is_balancer(old));
        Ok(poll(READY_TIMEOUT, is_replaced).await.is_some())
    }

    /// The process that serves: the drill's child, or its latest successor.
    pub(in crate::scenario) fn pid(&self) -> Option<Pid> {
        self.pid_in_file().or_else(|| Pid::from_raw(self.balancer.as_ref()?.process.pid().try_into().ok()?))
    }

    fn pid_in_file(&self) -> Option<Pid> {
        let text = fs::read_to_string(self.dir.join("balancer-data/seawall.pid")).ok()?;
        let pid = Pid::from_raw(text.trim().parse().ok().filter(|pid| *pid > 0)?)?;
        self.is_balancer(pid).then_some(pid)
    }

    /// Whether `pid` runs with this drill's configuration file. A successor is not our child, so its id may
    /// have been reused.
    fn is_balancer(&self, pid: Pid) -> bool {
        let command = fs::read(format!("/proc/{}/cmdline", pid.as_raw_nonzero())).unwrap_or_default();
        let path = self.config_path();
        command.split(|byte| *byte == 0).any(|argument| argument == path.as_os_str().as_encoded_bytes())
    }

    /// Writes the configuration to the registry, retrying while a restarted one elects itself.
    pub(in crate::scenario) async fn publish(&self, config: &str) -> Result<(), DrillError> {
        let put = async || {
            let mut request = wire::get(&format!("/v1/kv/{CONFIG_KEY}"), &self.registry_address.to_string());
            *request.method_mut() = Method::PUT;
            *request.body_mut() = Full::new(Bytes::from(config.to_owned()));
            let response = Client::new(self.registry_address, TIMEOUT).send(request, TIMEOUT).await.ok();
            response.filter(|response| response.status() == StatusCode::OK)
        };
        let stored = poll(READY_TIMEOUT, put).await.map(drop);
        stored.ok_or_else(|| DrillError::not_serving("the registry did not store a key", READY_TIMEOUT))
    }

    pub(in crate::scenario) fn kill_registry(&mut self) -> Result<(), DrillError> {
        self.registry.as_mut().map_or(Ok(()), Member::kill)
    }

    pub(in crate::scenario) async fn restart_registry(&mut self) -> Result<(), DrillError> {
        match &mut self.registry {
            Some(registry) => registry.restart().await,
            None => Ok(()),
        }
    }

    fn balancer(&mut self) -> &mut Member {
        self.balancer.as_mut().unwrap_or_else(|| unreachable!("`start` returns only with a balancer"))
    }

    fn config_path(&self) -> PathBuf {
        self.dir.join("balancer.toml")
    }
}

impl Drop for Balanced {
    fn drop(&mut self) {
        if let Some(successor) = self.pid_in_file() {
            // Fails only if it has just exited.
            let _ = kill_process(successor, Signal::KILL);
        }
    }
}

/// Calls `check` until it returns something; `None` after `limit`.
pub(in crate::scenario) async fn poll<T>(limit: Duration, check: impl AsyncFn() -> Option<T>) -> Option<T> {
    let polling = async {
        loop {
            match check().await {
                Some(value) => return value,
                None => sleep(POLL_INTERVAL).await,
            }
        }
    };
    timeout(limit, polling).await.ok()
}
