//! The drill's hosts: a router, three L7 balancers that announce one address, and five kernel L4 nodes that announce
//! another and forward it to those balancers by direct server return.

use std::collections::HashMap;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use seawall_policy::Mono;
use seawall_rig::fault::process::{POLL_INTERVAL, Process};
use seawall_rig::hosts::{Host, Network, Router};

use crate::scenario::{DrillError, Mechanism, RunContext};

/// The fifth is the client.
pub(super) const HOSTS: [&str; 10] =
    ["router", "web1", "web2", "web3", "client", "edge1", "edge2", "edge3", "edge4", "edge5"];
pub(super) const L7: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(203, 0, 113, 10)), 80);
pub(super) const L4: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(203, 0, 113, 20)), 80);
/// Well above BGP's hold time and BIRD's delay after an error.
const WAIT_MAX: Duration = Duration::from_secs(45);

pub(super) struct Site<'a> {
    pub(super) ctx: &'a RunContext,
    pub(super) webs: Vec<&'a Host>,
    pub(super) edges: Vec<&'a Host>,
    pub(super) events: Vec<(Mono, String)>,
    router: Router,
    /// By host name.
    balancers: HashMap<&'a str, Process>,
    _birds: Vec<Process>,
}

impl<'a> Site<'a> {
    /// Starts BIRD everywhere, and no balancer.
    pub(super) fn new(ctx: &'a RunContext, network: &'a Network) -> Result<Site<'a>, DrillError> {
        let hosts = network.hosts();
        let (webs, edges) = (Vec::from_iter(&hosts[1..4]), Vec::from_iter(&hosts[5..]));
        let nodes = [&webs[..], &edges[..]].concat();
        let router = Router::start(&hosts[0], &nodes)?;
        router.add_client(&hosts[4])?;
        let _birds = nodes.iter().map(|node| Router::start_peer(node)).collect::<Result<_, _>>()?;
        Ok(Site { ctx, webs, edges, events: Vec::new(), router, balancers: HashMap::new(), _birds })
    }

    pub(super) fn lacks(&self, mechanism: Mechanism) -> bool {
        self.ctx.options.without.contains(&mechanism)
    }

    pub(super) fn note(&mut self, event: String) {
        tracing::info!("{event}");
        self.events.push((self.ctx.clock.now(), event));
    }

    pub(super) fn start_web(&mut self, index: usize) -> Result<(), DrillError> {
        self.webs[index].run(&format!("ip address replace {}/32 dev lo", L4.ip()))?;
        self.start(self.webs[index], L7, "listen = '0.0.0.0:80'\nroute = [{ redirect.to = '/elsewhere' }]")
    }

    /// Each node lists the backends in another order.
    pub(super) fn start_edge(&mut self, index: usize) -> Result<(), DrillError> {
        let backend = |web: &&Host| {
            let is_skewed = self.lacks(Mechanism::Maglev) && web.ip() == self.webs[0].ip();
            format!("{{ address = '{}:80', weight = {} }}", web.ip(), if is_skewed { 1 + index } else { 1 })
        };
        let backends: Vec<String> = self.webs.iter().cycle().skip(index).take(3).map(backend).collect();
        let keys = format!(
            "route = []\npool.web.backends = [{}]\n\
             kernel_l4 = [{{ listen = '{L4}', mode = 'dsr', interface = 'eth0', pool = 'web' }}]",
            backends.join(", ")
        );
        self.start(self.edges[index], L4, &keys)
    }

    fn start(&mut self, host: &'a Host, address: SocketAddr, keys: &str) -> Result<(), DrillError> {
        let anycast = self.router.anycast_keys(host, &[address.ip()], !self.lacks(Mechanism::Bfd));
        let text = format!(
            "exposure.insecure = true\n[balancer]\nworkers = 1\n{keys}\n[balancer.anycast]\n{anycast}"
        );
        let [config, data] = ["seawall.toml", "data"].map(|name| host.dir().join(name).display().to_string());
        fs::write(&config, text).map_err(DrillError::setup("write a configuration"))?;
        let mut args = vec!["up", "balancer", "--config", &config, "--data", &data];
        args.extend(self.ctx.options.failpoint.iter().flat_map(|name| ["--failpoint", name.as_str()]));
        self.balancers.insert(host.name(), host.start("seawall", &self.ctx.options.binary, &args)?);
        Ok(())
    }

    /// Stops a balancer with SIGTERM, or else SIGKILL, and waits for it to exit.
    pub(super) fn stop(&mut self, host: &Host, is_graceful: bool) -> Result<(), DrillError> {
        let Some(mut process) = self.balancers.remove(host.name()) else { return Ok(()) };
        self.note(format!("{} gets {}", host.name(), if is_graceful { "SIGTERM" } else { "SIGKILL" }));
        if is_graceful { process.terminate() } else { process.kill() }?;
        self.wait(&format!("{} did not exit", host.name()), |_| Ok(process.check_alive().is_err()))
    }

    /// Waits until the router sends `address` to exactly `nodes`.
    pub(super) fn wait_for_routes(&mut self, address: SocketAddr, nodes: &[&Host]) -> Result<(), DrillError> {
        let names = nodes.iter().map(|node| node.name()).collect::<Vec<_>>().join(", ");
        let problem = format!("the router did not send {} to {names}", address.ip());
        self.wait(&problem, |site| Ok(site.router.routes_to(address.ip(), nodes)?))?;
        self.note(format!("the router sends {} to {names}", address.ip()));
        Ok(())
    }

    /// BFD starts after BGP, and slowly.
    pub(super) fn wait_for_bfd(&mut self, node: &Host) -> Result<(), DrillError> {
        self.wait("BFD did not come up", |site| Ok(site.lacks(Mechanism::Bfd) || site.router.has_bfd(node)?))
    }

    fn wait(
        &mut self,
        problem: &str,
        mut condition: impl FnMut(&Self) -> Result<bool, DrillError>,
    ) -> Result<(), DrillError> {
        let deadline = self.ctx.clock.now() + WAIT_MAX;
        while !condition(self)? {
            self.balancers.values_mut().try_for_each(Process::check_alive)?;
            if self.ctx.clock.now() > deadline {
                return Err(DrillError::not_serving(problem, WAIT_MAX));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }
}
