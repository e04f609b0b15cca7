//! What the binary needs to know about this system.

use std::net::SocketAddr;

use seawall_cluster::descriptor::SystemConfig;
use seawall_net::listeners::Purpose;

use crate::Config;

impl SystemConfig for Config {
    fn policy_keys() -> &'static [(&'static str, &'static str)] {
        &[
            ("balancer.breaker", "breaker"),
            ("balancer.retry", "retry"),
            ("balancer.retry_connect", "retry"),
            ("balancer.retry_timeout", "retry"),
            ("balancer.retry_budget", "budget"),
            ("balancer.shed", "shed"),
        ]
    }

    fn problems(&self) -> Vec<String> {
        self.check()
    }

    fn file_problems(&self) -> Vec<String> {
        let mut problems = crate::check_files(self);
        if let Some(directory) = self.access_log.path.parent()
            && !directory.as_os_str().is_empty()
            && !directory.is_dir()
        {
            let directory = directory.display();
            problems.push(format!("balancer.access_log.path: there is no directory {directory}; create it"));
        }
        problems
    }

    fn warnings(&self) -> Vec<String> {
        self.route_warnings()
    }

    fn ops_addr(&self) -> SocketAddr {
        self.admin.listen
    }

    fn bound_addresses(&self) -> Vec<(String, SocketAddr, Purpose)> {
        let mut addresses = Vec::new();
        for (key, listener) in self.listeners() {
            addresses.push((key, listener.listen, listener.purpose()));
        }
        if let Some(geodns) = &self.geodns {
            addresses.extend(geodns.addresses().map(|(key, addr)| (key, addr, Purpose::Proxy)));
        }

        addresses.push(("balancer.admin.listen".to_owned(), self.admin.listen, Purpose::Api));
        addresses
    }
}
