//! What the binary needs to know about this system.

use std::net::SocketAddr;

use seawall_cluster::descriptor::SystemConfig;
use seawall_net::listeners::Purpose;

use crate::{Config, LISTEN_KEY};

impl SystemConfig for Config {
    fn policy_keys() -> &'static [(&'static str, &'static str)] {
        &[("operator.shed", "shed")]
    }

    fn problems(&self) -> Vec<String> {
        self.check()
    }

    fn file_problems(&self) -> Vec<String> {
        self.check_files()
    }

    fn warnings(&self) -> Vec<String> {
        self.alerts.warnings()
    }

    fn ops_addr(&self) -> SocketAddr {
        self.listener.listen
    }

    fn bound_addresses(&self) -> Vec<(String, SocketAddr, Purpose)> {
        vec![(LISTEN_KEY.to_owned(), self.listener.listen, Purpose::Api)]
    }
}
