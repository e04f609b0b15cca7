//! Lets the systems of a process rely on one probe of a registry, where each would send its own.
//!
//! Only a prompt success is shared. After a slow or failed probe, or if its sender's runtime hangs, every system probes
//! for itself, so none depends on another to notice a lost registry.

use std::net::SocketAddr;
use std::time::Duration;

use seawall_policy::Mono;
use tokio::sync::watch;

/// How long a system waits for another's probe. A healthy registry in the same datacenter responds sooner.
const WAIT_MAX: Duration = Duration::from_millis(20);
/// How long after its start a probe also counts for other systems. Their timers fire together.
const VALIDITY: Duration = Duration::from_millis(100);
/// Each system still sends every tenth probe itself. Its connection then stays open, and a slow registry is not also
/// asked for a handshake.
const SKIPS_MAX: u32 = 9;

/// A process's recent probes, at most one for each server. It belongs in
/// [`Node::extensions`](seawall_net::node::Node::extensions).
#[derive(Clone, Default)]
pub struct SharedProbes(watch::Sender<Vec<Probe>>);

#[derive(Clone, Copy, PartialEq, Eq)]
struct Probe {
    /// Not its name, which can stand for several servers.
    server: SocketAddr,
    sent_at: Mono,
    has_succeeded: bool,
}

/// One system's part in the probes of one registry.
pub(super) struct Participant {
    probes: watch::Sender<Vec<Probe>>,
    /// Probes left to others since its own last one.
    skips: u32,
}

impl Participant {
    pub(super) fn new(probes: &SharedProbes) -> Participant {
        Participant { probes: probes.0.clone(), skips: SKIPS_MAX }
    }

    /// The start of another system's probe of `server` that has just succeeded. Without one, the caller sends its own.
    pub(super) async fn shared_success(&mut self, server: SocketAddr, now: Mono) -> Option<Mono> {
        let mut other = None;
        self.probes.send_if_modified(|probes| {
            probes.retain(|probe| now.since(probe.sent_at) < VALIDITY);
            other = probes.iter().copied().find(|probe| probe.server == server);
            if other.is_none() {
                probes.push(Probe { server, sent_at: now, has_succeeded: false });
            }
            // Only a success is worth a wake-up.
            false
        });

        let success = match other {
            Some(probe) if self.skips < SKIPS_MAX => self.succeeds_soon(probe).await.then_some(probe.sent_at),
            _ => None,
        };
        self.skips = if success.is_some() { self.skips + 1 } else { 0 };
        success
    }

    async fn succeeds_soon(&self, probe: Probe) -> bool {
        let succeeded = Probe { has_succeeded: true, ..probe };
        let mut probes = self.probes.subscribe();
        tokio::time::timeout(WAIT_MAX, probes.wait_for(|probes| probes.contains(&succeeded))).await.is_ok()
    }

    /// Reports the success of the caller's own probe.
    pub(super) fn on_success(&self, server: SocketAddr, sent_at: Mono) {
        let pending = Probe { server, sent_at, has_succeeded: false };
        self.probes.send_if_modified(|probes| {
            let Some(own) = probes.iter_mut().find(|probe| **probe == pending) else { return false };
            own.has_succeeded = true;
            true
        });
    }
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};

    use seawall_net::host::Host;
    use seawall_net::listeners::{Exposure, Listeners};
    use seawall_net::node::Node;
    use seawall_testkit::http::receiver::Receiver;
    use seawall_testkit::wait::eventually;

    use super::*;
    use crate::discovery::Registries;

    const SERVER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 1);

    fn second(number: u64) -> Mono {
        Mono(0) + Duration::from_secs(number)
    }

    /// Two systems that have each sent a probe.
    async fn pair() -> [Participant; 2] {
        let probes = SharedProbes::default();
        let mut pair = [Participant::new(&probes), Participant::new(&probes)];
        for system in &mut pair {
            assert_eq!(system.shared_success(SERVER, second(0)).await, None);
        }
        pair
    }

    #[tokio::test]
    async fn system_leaves_nine_of_ten_probes_to_another() {
        let [mut first, mut other] = pair().await;
        for number in 1..=20 {
            let sent_at = second(number);
            assert_eq!(first.shared_success(SERVER, sent_at).await, None);

            let asking = other.shared_success(SERVER, sent_at + VALIDITY / 2);
            let (success, ()) = tokio::join!(asking, async { first.on_success(SERVER, sent_at) });
            assert_eq!(success, (number % 10 != 0).then_some(sent_at), "probe {number}");
        }
        assert_eq!(first.probes.borrow().len(), 1);
    }

    #[tokio::test]
    async fn only_a_current_success_at_the_same_server_is_shared() {
        let [mut first, mut other] = pair().await;

        first.shared_success(SERVER, second(1)).await;
        assert_eq!(other.shared_success(SERVER, second(1)).await, None, "no response");

        first.shared_success(SERVER, second(2)).await;
        first.on_success(SERVER, second(1));
        assert_eq!(other.shared_success(SERVER, second(2)).await, None, "a response to the previous probe");

        first.on_success(SERVER, second(2));
        let elsewhere = SocketAddr::new(SERVER.ip(), 2);
        assert_eq!(other.shared_success(elsewhere, second(2)).await, None, "another server");
        assert_eq!(other.shared_success(SERVER, second(2) + VALIDITY).await, None, "an old success");
    }

    #[tokio::test]
    async fn denied_or_failed_probe_counts_for_no_other_system() {
        let probes = SharedProbes::default();
        let mut node = Node::default();
        node.extensions.insert(probes.clone());
        let listeners = Listeners::for_node(Exposure::default(), node);
        let host = Host { listeners, ..seawall_testkit::host("test") };
        let registry = Receiver::start();
        let registries = Registries::at(vec![registry.url("").replace("http://", "")], &host);
        // Only a success notifies it.
        let successes = probes.0.subscribe();

        registry.respond("403 Forbidden", "");
        tokio::select! {
            _ = registries.lost(0) => {}
            () = eventually("a denial has been handled", async || registry.requests().len() >= 2) => {}
        }
        registry.respond("500 Internal Server Error", "No cluster leader");
        registries.lost(0).await;
        assert!(!successes.has_changed().unwrap());
    }
}
