//! What the binary needs to know about this system.

use std::net::SocketAddr;
use std::path::Path;

use seawall_cluster::Deps;
use seawall_cluster::descriptor::{Definition, Port, ShardedSystem};
use seawall_net::host::Starting;
use seawall_net::listener_config::ListenerConfig;
use seawall_net::listeners::Purpose;
use seawall_store::uploads::FileStore;

use crate::config::NAME;
use crate::{Config, storage};

const DEFINITION: Definition = Definition {
    sets: &[(storage::SET, storage::SCHEMA)],
    credentials: storage::CREDENTIALS,
    user_tables: Some(storage::user_tables::USER_TABLES),
    policy_keys: &[
        ("chat.store_breaker", "breaker"),
        ("chat.redis.breaker", "breaker"),
        ("chat.shed", "shed"),
        ("chat.degradation", "degradation"),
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
        let mut copy =
            Config { shards: self.shards, privileged_intents: self.privileged_intents, ..Config::default() };
        copy.listener.shed = self.listener.shed.clone();
        copy
    }

    fn check(&self) -> Vec<String> {
        Config::check(self)
    }

    fn check_files(&self) -> Vec<String> {
        let mut problems = Vec::new();
        problems.extend(self.push.check_files());
        problems.extend(self.history.check_files());
        problems.extend(self.files.check_files(NAME));
        problems
    }

    fn listener(&self) -> ListenerConfig {
        self.listener.clone()
    }

    fn ports(&self) -> Vec<Port> {
        vec![Port::new("chat.listen", self.listener.listen, Purpose::Proxy)]
    }

    fn addresses_mut(&mut self) -> Vec<&mut SocketAddr> {
        vec![&mut self.listener.listen]
    }

    fn shards(&self) -> u32 {
        self.shards
    }

    fn urls_mut(&mut self) -> Vec<&mut String> {
        vec![&mut self.redis.url]
    }

    fn file_store(&self, data: &Path) -> Option<FileStore> {
        self.files.file_store(NAME, data)
    }
}
