//! What the binary needs to know about this system.

use std::net::SocketAddr;

use seawall_cluster::descriptor::{SystemConfig, unreadable};
use seawall_net::listeners::Purpose;

use crate::{Config, agent};

impl SystemConfig for Config {
    fn problems(&self) -> Vec<String> {
        self.check()
    }

    fn file_problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        problems.extend(unreadable("registry.cluster.key_file", &self.cluster.key_file));
        problems.extend(unreadable("registry.federation.token_file", &self.federation.token_file));
        problems
    }

    fn ops_addr(&self) -> SocketAddr {
        self.listen
    }

    fn bound_addresses(&self) -> Vec<(String, SocketAddr, Purpose)> {
        let raft =
            if self.cluster.key_file.as_os_str().is_empty() { Purpose::Proxy } else { Purpose::Sealed };
        let mut addresses = vec![
            ("registry.listen".to_owned(), self.listen, Purpose::Api),
            ("registry.cluster.listen".to_owned(), self.cluster.listen, raft),
        ];

        if let Some(dns) = self.dns.listen.address(self.listen) {
            addresses.push(("registry.dns.listen".to_owned(), dns, Purpose::Proxy));
        }
        addresses
    }
}

impl SystemConfig for agent::Config {
    fn problems(&self) -> Vec<String> {
        self.check()
    }

    fn file_problems(&self) -> Vec<String> {
        Vec::from_iter(unreadable("agent.token_file", &self.token_file))
    }

    fn ops_addr(&self) -> SocketAddr {
        self.listen
    }

    fn bound_addresses(&self) -> Vec<(String, SocketAddr, Purpose)> {
        vec![("agent.listen".to_owned(), self.listen, Purpose::Api)]
    }
}
