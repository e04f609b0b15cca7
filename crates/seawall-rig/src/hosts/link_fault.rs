//! Loss and delay between hosts. Any number may overlap, each ends on its own, and they last through a power loss.

use std::sync::Arc;
use std::time::Duration;

use seawall_policy::Clock;

use super::program::{self, NFT};
use super::wan::Wan;
use super::{Host, Network, RigError, random_hex};

/// A fault in one direction. It lasts until [`LinkFault::end`], or as long as the network.
#[derive(Debug)]
#[must_use = "dropping it does not end the fault"]
pub struct LinkFault(Kind);

#[derive(Debug)]
enum Kind {
    Loss { network: Network, table: String },
    Delay { wan: Wan, from: Vec<Host>, to: Vec<Host>, delay: Duration },
}

impl LinkFault {
    /// Drops `percent` of the packets at random, with no error for the sender. It needs nftables.
    pub fn loss(network: &Network, from: &[&Host], to: &[&Host], percent: u8) -> Result<LinkFault, RigError> {
        if !(1..=100).contains(&percent) {
            return Err(RigError::Invalid(format!("cannot lose {percent} % of the packets")));
        }
        let table = format!("bridge loss{}", random_hex()?);
        let mut rules =
            format!("add table {table}; add chain {table} loss {{ type filter hook forward priority 0; }}");
        if !from.is_empty() && !to.is_empty() {
            // A delayed packet crosses the bridge a second time, from the port `wan`.
            rules += &format!(
                "; add rule {table} loss iifname != wan ip saddr {{ {} }} ip daddr {{ {} }} numgen random mod 100 <= {} drop",
                addresses(from),
                addresses(to),
                percent - 1
            );
        }
        nft(network, &rules)?;
        Ok(LinkFault(Kind::Loss { network: network.clone(), table }))
    }

    /// Adds `delay` to every packet. It needs a kernel with VXLAN.
    pub fn delay(
        network: &Network,
        from: &[&Host],
        to: &[&Host],
        delay: Duration,
        clock: Arc<dyn Clock>,
    ) -> Result<LinkFault, RigError> {
        let wan = network.wan(clock)?;
        let from: Vec<Host> = from.iter().copied().cloned().collect();
        let to: Vec<Host> = to.iter().copied().cloned().collect();
        for host in &from {
            host.change_delay_to(&to, &wan, |total| total.saturating_add(delay))?;
        }
        Ok(LinkFault(Kind::Delay { wan, from, to, delay }))
    }

    pub fn end(self) -> Result<(), RigError> {
        match self.0 {
            Kind::Loss { network, table } => nft(&network, &format!("delete table {table}")),
            Kind::Delay { wan, from, to, delay } => {
                for host in &from {
                    host.change_delay_to(&to, &wan, |total| total.saturating_sub(delay))?;
                }
                Ok(())
            }
        }
    }
}

fn addresses(hosts: &[&Host]) -> String {
    hosts.iter().map(|host| host.ip().to_string()).collect::<Vec<_>>().join(", ")
}

fn nft(network: &Network, commands: &str) -> Result<(), RigError> {
    program::output("nft", network.bridge.namespace.command(NFT.find()?).arg(commands)).map(drop)
}
