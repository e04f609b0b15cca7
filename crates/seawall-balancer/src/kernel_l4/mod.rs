//! Kernel L4: nftables forwards packets to a pool by NAT or direct server return. No packet reaches this process.
//!
//! `selection` chooses the backends, `ruleset` turns them into a Maglev table and rules, and `sync` keeps the
//! kernel's copy current through `nft`.
//!
//! ## Invariants
//!
//! Each service has an nftables table of its own, and no other table is touched. The rules depend only on the
//! service and its backends' addresses and weights, so nodes that agree on health send a flow to the same backend. The
//! rules outlast the process: a restart or an upgrade interrupts no connection.

pub mod api;
mod interfaces;
mod nft;
mod ruleset;
mod selection;
mod sync;

use std::sync::Arc;

use seawall_net::host::Host;
use tokio::sync::watch;

use self::api::Status;
use self::ruleset::Ruleset;
use self::sync::Synchronizer;
use crate::config::Config;
use crate::exchange::Balancer;
use crate::live::Directory;

/// Fails if the kernel would not accept the rules of a service. Changes nothing.
pub(crate) async fn check(config: &Config) -> Result<(), String> {
    for (index, service) in config.kernel_l4.iter().enumerate() {
        let failed = |error| format!("balancer.kernel_l4[{index}]: {error}");
        interfaces::check_exist(service).map_err(failed)?;
        nft::check(&Ruleset::new(service, &[]).script).await.map_err(failed)?;
        nft::check_forwarding(service).map_err(failed)?;
    }
    Ok(())
}

/// Starts to follow the configuration's services.
pub(crate) fn start(balancer: Arc<Balancer>, directory: Directory, host: &Host) -> watch::Receiver<Status> {
    let (synchronizer, status) = Synchronizer::new(balancer, directory, host);
    host.tasks.critical("balancer-kernel-l4", synchronizer.run());
    status
}
