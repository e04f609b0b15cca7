//! What the binary needs to know about this system.

use std::net::SocketAddr;

use seawall_cluster::Deps;
use seawall_cluster::descriptor::{Definition, OwnDatabase, Port, ShardedSystem, unreadable};
use seawall_net::host::Starting;
use seawall_net::listener_config::ListenerConfig;
use seawall_net::listeners::Purpose;
use seawall_store::{Files, Spread};

use crate::{Config, abuse, analytics, notifications, storage};

const DEFINITION: Definition = Definition {
    sets: &[(storage::SET, storage::SCHEMA), (analytics::SET, analytics::SCHEMA)],
    credentials: storage::CREDENTIALS,
    user_tables: None,
    policy_keys: &[
        ("links.store_breaker", "breaker"),
        ("links.redis.breaker", "breaker"),
        ("links.shed", "shed"),
        ("links.create_rate", "rate"),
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
        let mut copy = Config {
            shards: self.shards,
            spread: self.spread,
            public_url: self.public_url.clone(),
            domains: self.domains.clone(),
            ..Config::default()
        };
        copy.listener.shed = self.listener.shed.clone();
        copy
    }

    fn check(&self) -> Vec<String> {
        Config::check(self)
    }

    fn check_files(&self) -> Vec<String> {
        let mut problems = notifications::check_files(self);
        problems.extend(abuse::check_files(&self.abuse));
        problems.extend(self.geo.check_file());
        problems.extend(unreadable("links.analytics.password_file", &self.analytics.password_file));
        problems
    }

    fn listener(&self) -> ListenerConfig {
        self.listener.clone()
    }

    fn ports(&self) -> Vec<Port> {
        vec![Port::new("links.listen", self.listener.listen, Purpose::Api)]
    }

    fn addresses_mut(&mut self) -> Vec<&mut SocketAddr> {
        vec![&mut self.listener.listen]
    }

    fn shards(&self) -> u32 {
        self.shards
    }

    fn spread(&self) -> Spread {
        self.spread
    }

    fn store(&self, files: &Files) -> Files {
        self.link_files(files)
    }

    fn urls_mut(&mut self) -> Vec<&mut String> {
        vec![&mut self.redis.url, &mut self.analytics.database]
    }

    fn own_database(&self) -> Option<OwnDatabase> {
        (!self.analytics.database.is_empty()).then(|| OwnDatabase {
            set: analytics::SET,
            server: self.analytics.server().ok().flatten(),
            is_used: self.analytics.enabled,
        })
    }

    fn run_without(&mut self, set: &str) {
        if set == analytics::SET {
            self.analytics.enabled = false;
        }
    }

    fn read_command(&self, addr: SocketAddr, token_file: &str) -> Option<String> {
        Some(format!("seawall links ls --addr {addr} --token-file {token_file}"))
    }
}
