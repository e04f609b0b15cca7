//! What the binary needs to know about this system.

use std::net::SocketAddr;
use std::path::Path;

use seawall_cluster::Deps;
use seawall_cluster::descriptor::{Definition, Port, ShardedSystem};
use seawall_net::host::Starting;
use seawall_net::listener_config::ListenerConfig;
use seawall_net::listeners::Purpose;
use seawall_store::uploads::FileStore;

use crate::{Config, NAME, Role, home, storage};

const DEFINITION: Definition = Definition {
    sets: &[(storage::SET, storage::SCHEMA)],
    credentials: storage::CREDENTIALS,
    user_tables: Some(storage::user_tables::USER_TABLES),
    policy_keys: &[
        ("feed.rank_breaker", "breaker"),
        ("feed.degradation", "degradation"),
        ("feed.shed", "shed"),
        ("feed.sign_up_rate", "rate"),
        ("feed.follow_rate", "rate"),
        ("feed.write_rate", "rate"),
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
        copy.private = self.private;
        copy.sign_up = self.sign_up;
        copy.listener.shed = self.listener.shed.clone();
        copy
    }

    fn check(&self) -> Vec<String> {
        Config::check(self)
    }

    fn check_files(&self) -> Vec<String> {
        self.files.check_files(NAME)
    }

    fn listener(&self) -> ListenerConfig {
        self.listener.clone()
    }

    fn ports(&self) -> Vec<Port> {
        let ranker = Port {
            is_bound: self.role != Role::Api,
            called_as: Some(home::rank::SERVICE),
            ..Port::new("feed.ranker_listen", self.ranker_listen, Purpose::Proxy)
        };
        vec![Port::new("feed.listen", self.listener.listen, Purpose::Proxy), ranker]
    }

    fn addresses_mut(&mut self) -> Vec<&mut SocketAddr> {
        vec![&mut self.listener.listen, &mut self.ranker_listen]
    }

    fn shards(&self) -> u32 {
        self.shards
    }

    fn file_store(&self, data: &Path) -> Option<FileStore> {
        self.files.file_store(NAME, data)
    }
}
