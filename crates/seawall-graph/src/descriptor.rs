//! What the binary needs to know about this system.

use std::net::SocketAddr;

use seawall_cluster::Deps;
use seawall_cluster::descriptor::{Definition, Port, ShardedSystem};
use seawall_net::host::Starting;
use seawall_net::listener_config::ListenerConfig;
use seawall_net::listeners::Purpose;

use crate::{Config, NAME, RESP_NAME, storage};

const DEFINITION: Definition = Definition {
    sets: &[(storage::SET, storage::SCHEMA)],
    credentials: &[],
    user_tables: None,
    policy_keys: &[
        ("graph.store_breaker", "breaker"),
        ("graph.degradation", "degradation"),
        ("graph.shed", "shed"),
    ],
};

impl ShardedSystem for Config {
    fn definition() -> Definition {
        DEFINITION
    }

    fn start(self, deps: Deps<Config>) -> Starting {
        crate::start(self, deps)
    }

    fn for_copy(&self) -> Config {
        let mut copy = Config { shards: self.shards, ..Config::default() };
        copy.listener.shed = self.listener.shed.clone();
        copy
    }

    fn check(&self) -> Vec<String> {
        Config::check(self)
    }

    fn listener(&self) -> ListenerConfig {
        self.listener.clone()
    }

    fn ports(&self) -> Vec<Port> {
        let http = Port::new("graph.listen", self.listener.listen, Purpose::Api);
        let resp = Port::new("graph.resp_listen", self.resp_listen, Purpose::Api);
        vec![Port { called_as: Some(NAME), ..http }, Port { called_as: Some(RESP_NAME), ..resp }]
    }

    fn addresses_mut(&mut self) -> Vec<&mut SocketAddr> {
        vec![&mut self.listener.listen, &mut self.resp_listen]
    }

    fn shards(&self) -> u32 {
        self.shards
    }

    fn read_command(&self, addr: SocketAddr, token_file: &str) -> Option<String> {
        Some(if addr == self.resp_listen {
            format!("REDISCLI_AUTH=$(cat {token_file}) redis-cli -p {} PING", addr.port())
        } else {
            format!("seawall graph schema show --addr {addr} --token-file {token_file}")
        })
    }
}
