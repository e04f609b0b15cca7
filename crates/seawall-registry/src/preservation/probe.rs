//! Connects to held instances, to tell those that died from those whose heartbeats do not arrive.
//!
//! Only a refused connection proves a death. A timeout is also what the partition that stopped the heartbeats looks
//! like, and evicting on it would defeat self-preservation in the very case that it exists for.

use std::io::ErrorKind;
use std::time::Duration;

use futures_util::future::join_all;
use seawall_net::resolve::{Resolver, with_port};
use tokio::net::TcpStream;

use super::group::address;
use super::{Key, Mode};
use crate::checks::Reachability;
use crate::machine::Machine;
use crate::service::Registry;

/// 12 rounds of 256 probes per window keep up with the eviction cap of a group of 20,000.
const ROUNDS_PER_WINDOW: u32 = 12;
const PROBES_PER_ROUND: usize = 256;
const TIMEOUT: Duration = Duration::from_secs(1);

impl Registry {
    /// Runs until shutdown.
    pub(crate) async fn run_preservation_probes(&self, resolver: Resolver) {
        while self.tasks.sleep(self.preservation.window / ROUNDS_PER_WINDOW).await {
            if !self.preservation.probe || !self.sync_leadership() {
                continue;
            }
            let sample = self.state.leases().policy().map(|policy| policy.sample(PROBES_PER_ROUND));
            let (keys, targets): (Vec<Key>, Vec<String>) = {
                let machine = self.state.machine();
                let with_target = |key| self.probe_target(&machine, &key).map(|target| (key, target));
                sample.into_iter().flatten().filter_map(with_target).unzip()
            };
            let results = targets.iter().zip(self.is_reachable(&targets).await);
            let dead = join_all(results.map(|(target, result)| is_dead(&resolver, target, result))).await;
            if let Some(policy) = self.state.leases().policy() {
                keys.iter()
                    .zip(dead)
                    .filter(|(_, is_dead)| *is_dead)
                    .for_each(|(key, _)| policy.confirm_dead(key));
            }
        }
    }

    /// `None` if the check has no port, or if its eviction would change nothing.
    fn probe_target(&self, machine: &Machine, (node, id): &Key) -> Option<String> {
        let check = machine.check(node, id)?;
        let service = machine.service(node, &check.service_id)?;
        let host = address(machine.node(node)?, Some(service));
        let has_effect = self.preservation.mode == Mode::Full || check.deregister_after_ms.is_some();
        (has_effect && service.port != 0).then(|| with_port(host, service.port))
    }
}

/// Whether no server could connect, and the reason is that every address of `target` refuses.
async fn is_dead(resolver: &Resolver, target: &str, reachability: Reachability) -> bool {
    let is_refused = async {
        let Ok(addrs) = resolver.resolve(target).await else { return false };
        for addr in &addrs {
            if !TcpStream::connect(addr)
                .await
                .is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
            {
                return false;
            }
        }
        !addrs.is_empty()
    };
    reachability == Reachability::Unreachable
        && tokio::time::timeout(TIMEOUT, is_refused).await.unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use seawall_testkit::clock::ManualClock;
    use tokio::net::TcpSocket;

    use super::*;

    #[tokio::test]
    async fn only_a_refusal_that_no_server_contradicts_is_a_death() {
        let (resolver, socket) = (Resolver::new(ManualClock::new()), TcpSocket::new_v4().unwrap());
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let target = socket.local_addr().unwrap().to_string();
        assert!(is_dead(&resolver, &target, Reachability::Unreachable).await);
        assert!(!is_dead(&resolver, &target, Reachability::Reachable).await);
        // With its backlog full, the listener drops further connection attempts.
        let _listener = socket.listen(0).unwrap();
        let _queued = TcpStream::connect(&target).await.unwrap();
        assert!(!is_dead(&resolver, &target, Reachability::Unreachable).await);
    }
}
