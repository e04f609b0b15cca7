//! Starts the proxies of a workload.

use std::net::SocketAddr;

use seawall_testkit::servers::free_address;
use seawall_testkit::servers::proxies::{Protocol, Proxy};
use seawall_testkit::servers::seawall::{Seawall, Setup, System};
use seawall_testkit::tls::Issued;

use super::{Context, HOST, Workload, routes};
use crate::LabError;
use crate::bench::InjectedFault;
use crate::bench::comparison::Side;

/// Returns our side, then the baselines: nginx and HAProxy, or Seawall with few routes.
pub(super) async fn start(
    context: &Context<'_>,
    workload: Workload,
    origin: SocketAddr,
) -> Result<Vec<Side>, LabError> {
    let protocol = match workload {
        Workload::Tls | Workload::Http2 | Workload::Handshake => Protocol::Https(&context.tls.certificate),
        Workload::Websocket => Protocol::WebSocket,
        Workload::Tcp | Workload::TcpLarge => Protocol::Tcp,
        _ => Protocol::Http,
    };
    let proxy = Proxy { protocol, backend: origin, bulk: workload.is_bulk(), core: context.cores.server };
    let mut sides = Vec::new();
    if context.options.injects(InjectedFault::Itself) {
        sides.push(Side::new("second nginx", proxy.start_nginx().await?));
    } else if workload == Workload::Routes {
        for (name, count) in routes::SIDES {
            sides.push(start_seawall(context, name, &proxy, &routes::configuration(count)).await?);
        }
    } else {
        let route = format!("[[balancer.route]]\nhost = \"{HOST}\"\npool = \"origin\"\n");
        sides.push(start_seawall(context, "seawall", &proxy, &route).await?);
    }
    if sides.len() == 1 {
        sides.push(Side::new("nginx", proxy.start_nginx().await?));
    }
    if workload != Workload::Routes {
        sides.push(Side::new("HAProxy", proxy.start_haproxy().await?));
    }
    if context.options.injects(InjectedFault::SlowServer) {
        add_hop(&mut sides[0], proxy).await?;
    }
    Ok(sides)
}

/// Puts a TCP proxy, which suits every protocol, in front of `ours`.
pub(super) async fn add_hop(ours: &mut Side, proxy: Proxy<'_>) -> Result<(), LabError> {
    let hop = Proxy { protocol: Protocol::Tcp, backend: ours.address, ..proxy }.start_nginx().await?;
    ours.address = hop.address();
    ours.servers.push(hop);
    Ok(())
}

/// Configures only what has no default: the listener, its certificate, the pool `origin` and `routes`.
pub(super) async fn start_seawall(
    context: &Context<'_>,
    name: &'static str,
    proxy: &Proxy<'_>,
    routes: &str,
) -> Result<Side, LabError> {
    let protocol = match proxy.protocol {
        Protocol::Http | Protocol::WebSocket => "protocol = \"http\"".to_owned(),
        Protocol::Https(Issued { cert, key }) => format!(
            "protocol = \"https\"\n[[balancer.certificate]]\ncert_file = {cert:?}\nkey_file = {key:?}"
        ),
        Protocol::Tcp => "protocol = \"tcp\"\npool = \"origin\"".to_owned(),
    };
    let (address, backend) = (free_address()?, proxy.backend);
    let sections = format!(
        "[[balancer.listener]]\nname = \"bench\"\nlisten = \"{address}\"\n{protocol}\n\
         [balancer.pool.origin]\nbackends = [\"{backend}\"]\n{routes}"
    );
    let setup = Setup { sections, ..context.options.setup(&[System::Balancer], &[], context.cores) };
    Ok(Side { name, address, servers: vec![Seawall::start(&setup).await?.into_server()] })
}
