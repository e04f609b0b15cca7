//! Balancer benchmark: keep-alive proxying of a small response, against nginx with upstream keepalive. It
//! measures the cost of the happy path. Both sides proxy to the same origin, an nginx on the load core.

use super::comparison::{Comparison, ExpectedResponse, Side};
use super::wrk::Wrk;
use super::{InjectedFault, Options};
use crate::LabError;
use seawall_testkit::servers::nginx::{self, ORIGIN_BODY, Role};
use seawall_testkit::servers::program::Cores;
use seawall_testkit::servers::seawall::{Route, Seawall, Setup, System};

/// The `Host` of every request and of the only route.
const HOST: &str = "bench.test";
const PATH: &str = "/sixteen";

pub(super) async fn prepare(options: &Options, cores: Cores) -> Result<Comparison, LabError> {
    let origin = nginx::start(Role::Origin, cores.load).await?;
    let proxy = Role::Proxy { to: origin.address() };
    let ours = if options.injects(InjectedFault::Itself) {
        Side::new("second nginx proxy", nginx::start(proxy, cores.server).await?)
    } else {
        let routes = vec![Route { host: HOST.to_owned(), backends: vec![origin.address()] }];
        let setup = Setup { routes, ..options.setup(&[System::Balancer], &[], cores) };
        Side::new("seawall balancer", Seawall::start(&setup).await?.into_server())
    };
    let baseline = Side::new("nginx proxy", nginx::start(proxy, cores.server).await?);
    let path = PATH.to_owned();
    Ok(Comparison {
        name: "balancer",
        operation: format!("a proxied GET of {} bytes", ORIGIN_BODY.len()),
        notes: Vec::new(),
        ours,
        baseline,
        load: Wrk::new(HOST, std::slice::from_ref(&path), cores.load)?,
        host: HOST,
        samples: vec![ExpectedResponse { path, status: 200, location: None, body: Some(ORIGIN_BODY) }],
        shared_servers: vec![origin],
    })
}
