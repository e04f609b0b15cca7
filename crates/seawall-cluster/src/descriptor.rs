//! What the binary needs from a system to check, start, back up and restore it. Not a stable API.

use std::net::SocketAddr;
use std::path::Path;

use seawall_net::host::Starting;
use seawall_net::listener_config::ListenerConfig;
use seawall_net::listeners::Purpose;
use seawall_store::credentials::Credential;
use seawall_store::uploads::FileStore;
use seawall_store::{Files, Migration, Server, Spread};

use crate::Deps;
use crate::user_tables::UserTables;

/// Implemented by the configuration of every system. A sharded one gets it through [`ShardedSystem`].
pub trait SystemConfig {
    /// The configuration keys that hold a policy, each with the policy's kind.
    fn policy_keys() -> &'static [(&'static str, &'static str)]
    where
        Self: Sized,
    {
        &[]
    }

    /// Returns every invalid value with its key and a fix.
    fn problems(&self) -> Vec<String>;

    /// The same for the files that the configuration names.
    fn file_problems(&self) -> Vec<String>;

    /// Settings that are valid but probably mistakes.
    fn warnings(&self) -> Vec<String> {
        Vec::new()
    }

    /// The address that serves `/-/ready`.
    fn ops_addr(&self) -> SocketAddr;

    /// The addresses that it binds, each with its key.
    fn bound_addresses(&self) -> Vec<(String, SocketAddr, Purpose)>;
}

impl<T: ShardedSystem> SystemConfig for T {
    fn policy_keys() -> &'static [(&'static str, &'static str)] {
        T::definition().policy_keys
    }

    fn problems(&self) -> Vec<String> {
        self.check()
    }

    fn file_problems(&self) -> Vec<String> {
        self.check_files()
    }

    fn ops_addr(&self) -> SocketAddr {
        self.listener().listen
    }

    fn bound_addresses(&self) -> Vec<(String, SocketAddr, Purpose)> {
        let ports = self.ports().into_iter().filter(|port| port.is_bound);
        ports.map(|port| (port.key.to_owned(), port.addr, port.purpose)).collect()
    }
}

/// The fix for a key whose file is unusable.
pub const FILE_ADVICE: &str = "correct the path or the file, or remove the key";

/// The problem of a key that is set to a file that cannot be opened.
#[must_use]
pub fn unreadable(key: &str, file: &Path) -> Option<String> {
    if file.as_os_str().is_empty() {
        return None;
    }

    let error = std::fs::File::open(file).err()?;
    Some(format!("{key}: cannot read {}: {error}; {FILE_ADVICE}", file.display()))
}

/// Implemented by the configuration of each system in [`seawall_net::systems::SHARDED`].
pub trait ShardedSystem {
    /// What no setting changes.
    fn definition() -> Definition
    where
        Self: Sized;

    /// Starts the system.
    fn start(self, deps: Deps<Self>) -> Starting
    where
        Self: Sized;

    /// The configuration for a read-only copy of a backup: the defaults, and the keys that decide how the stored data is
    /// read and who may see it. No key may lead to anything live.
    fn for_copy(&self) -> Self
    where
        Self: Sized;

    /// Returns every invalid value with its key and a fix.
    fn check(&self) -> Vec<String>;

    /// The same for the files that the configuration names.
    fn check_files(&self) -> Vec<String> {
        Vec::new()
    }

    /// The listener that serves `/-/ready`.
    fn listener(&self) -> ListenerConfig;

    /// All ports, starting with the listener's.
    fn ports(&self) -> Vec<Port>;

    /// The addresses of the same ports.
    fn addresses_mut(&mut self) -> Vec<&mut SocketAddr>;

    /// The URLs that may contain a password.
    fn urls_mut(&mut self) -> Vec<&mut String> {
        Vec::new()
    }

    /// The number of shards with which the main set is created.
    fn shards(&self) -> u32;

    /// How the main set maps keys to shards.
    fn spread(&self) -> Spread {
        Spread::Ranges
    }

    /// The process's store as the system opens its main set.
    fn store(&self, files: &Files) -> Files {
        files.clone()
    }

    /// The database of a set that is kept apart from `store.url`.
    fn own_database(&self) -> Option<OwnDatabase> {
        None
    }

    /// Where users' uploads are.
    fn file_store(&self, _data: &Path) -> Option<FileStore> {
        None
    }

    /// Turns off what needs a shard set that a copy lacks.
    fn run_without(&mut self, _set: &str) {}

    /// A command that only reads from a port, or `None` to suggest a browser. The token's file is quoted for a shell.
    fn read_command(&self, _addr: SocketAddr, _token_file: &str) -> Option<String> {
        None
    }
}

/// A system's stored formats and policies.
#[derive(Debug, Clone, Copy, Default)]
pub struct Definition {
    /// The name and the migrations of each shard set, the main one first.
    pub sets: &'static [(&'static str, &'static [Migration])],
    /// The main set's tables whose later revocations a restore repeats.
    pub credentials: &'static [Credential],
    /// The main set's tables that hold a user's data. `None` if the system has no accounts.
    pub user_tables: Option<UserTables>,
    /// The configuration keys that hold a policy, each with the policy's kind.
    pub policy_keys: &'static [(&'static str, &'static str)],
}

/// A TCP port of a system.
#[derive(Debug, Clone, Copy)]
pub struct Port {
    /// The configuration key of its address.
    pub key: &'static str,
    /// The configured address.
    pub addr: SocketAddr,
    /// Decides what it needs before it may be exposed.
    pub purpose: Purpose,
    /// False if this process's role does not serve it.
    pub is_bound: bool,
    /// The registry service under which a sharded system looks it up.
    pub called_as: Option<&'static str>,
}

impl Port {
    /// A port that is always bound, and that no sharded system depends on.
    #[must_use]
    pub fn new(key: &'static str, addr: SocketAddr, purpose: Purpose) -> Port {
        Port { key, addr, purpose, is_bound: true, called_as: None }
    }
}

/// A database that is configured for one shard set.
pub struct OwnDatabase {
    /// The name of the set.
    pub set: &'static str,
    /// `None` if the URL is invalid, which [`ShardedSystem::check`] reports.
    pub server: Option<Server>,
    /// False if what uses the set is turned off.
    pub is_used: bool,
}
