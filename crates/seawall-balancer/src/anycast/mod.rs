//! Anycast: decides when this node announces its addresses. BIRD speaks BGP and BFD.
//!
//! ```text
//! pools' health ─▶ health ─▶ announcer ─▶ lease (an address that expires) ─▶ BIRD ─▶ routers
//! admin API ─────▶ control ─────┘         bird: loads its configuration ───────┘
//! ```
//!
//! The announcement is a lease that the kernel keeps. BIRD's static routes have a next hop that exists only while
//! `lo` has a certain address, and this process renews that address's short lifetime. If it is killed or frozen, the
//! address expires and BIRD withdraws. Commands such as `birdc enable` would instead outlast the process, and be lost
//! when BIRD restarts or reloads.

mod announcer;
pub mod api;
mod bird;
mod bird_config;
mod control;
mod health;
mod lease;
pub(crate) mod routes;

use std::sync::Arc;

use seawall_net::host::{Fault, Host};
use tokio::sync::{oneshot, watch};

use self::announcer::Announcer;
use self::bird::Monitor;
pub(crate) use self::control::Control;
use crate::config::Config;
use crate::exchange::Balancer;
use crate::kernel_l4;
use crate::live::Directory;

/// Closes once routers send this stopping node no new connections, or another process has taken over.
pub(crate) type Withdrawn = oneshot::Receiver<()>;

/// Adds the anycast addresses to `lo`, so that listeners can bind them, and writes BIRD's file.
pub(crate) fn prepare(config: &Config) -> Result<(), Fault> {
    let Some(config) = &config.anycast else { return Ok(()) };
    lease::add_addresses(&config.addresses)
        .map_err(|error| Fault::new(format!("balancer.anycast: {error}")))?;
    bird_config::render(config).and_then(|rendered| rendered.write(&config.bird_config)).map_err(Fault::new)
}

/// What is wrong with the files that the section reads.
pub(crate) fn check_files(config: &Config) -> Option<String> {
    bird_config::render(config.anycast.as_ref()?).err()
}

/// Starts to announce, if `config` says so.
pub(crate) async fn start(
    config: &Config,
    balancer: Arc<Balancer>,
    kernel_l4: watch::Receiver<kernel_l4::api::Status>,
    directory: Directory,
    host: &Host,
) -> Result<(Option<Arc<Control>>, Withdrawn), Fault> {
    let (done, withdrawn) = oneshot::channel();
    let Some(config) = &config.anycast else { return Ok((None, withdrawn)) };
    let control = Arc::new(Control::new(config, directory.clone(), host));
    let presence = directory.read(announcer::register).await.map_err(Fault::new)?;
    control.load().await.map_err(Fault::new)?;
    let monitor = Monitor::new(config, control.clone(), host).map_err(Fault::new)?;
    host.tasks.critical("balancer-bird", monitor.run());
    let announcer = Announcer::new(config.clone(), balancer, kernel_l4, control.clone(), presence, host);
    host.tasks.critical("balancer-anycast", async move {
        announcer.run().await;
        drop(done);
    });
    Ok((Some(control), withdrawn))
}
