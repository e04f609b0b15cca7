//! What a configuration says about the cluster, for the operator and `seawall status`.

#[cfg(feature = "operator")]
use seawall_operator::collect::{Layout, Listener, registers};
use seawall_store::Server;

use super::Config;
use crate::up::System;

impl Config {
    /// Describes `systems`, of which those in `required` are known to run on this host.
    #[cfg(feature = "operator")]
    pub(crate) fn layout(&self, systems: &[System], required: &[System]) -> Layout {
        let listener = |system: &System| Listener {
            system: system.name(),
            addr: system.ops_addr(self),
            is_required: required.contains(system),
        };
        let has_shards = systems.iter().any(|system| registers(system.name()));
        Layout {
            databases: if has_shards && !self.origin.is_isolated { self.all_databases() } else { Vec::new() },
            listeners: systems.iter().map(listener).collect(),
            advertise: self.up.advertise.clone(),
            registries: self.discovery.registry.clone(),
            are_hosts_alike: self.registry.listen.ip().is_unspecified(),
            has_tls: self.tls.files().is_some(),
        }
    }

    /// Those of `store.url` and of the analytics. An unreadable password file fails each connection.
    pub(crate) fn all_databases(&self) -> Vec<Server> {
        let of_store = self.store.databases(None).unwrap_or_default().into_iter();
        let of_store = of_store.map(|server| server.with_password_file(&self.store.password_file));
        let own = self.own_databases().into_iter().filter(|database| database.is_used);
        of_store.chain(own.filter_map(|database| database.server)).collect()
    }

    /// The key of another system's listener that has the operator's port.
    pub(crate) fn rival_of_operator(&self) -> Option<String> {
        let others = System::ALL.into_iter().filter(|system| *system != System::Operator);
        let mut listeners = others.flat_map(|system| system.section(self).bound_addresses());
        listeners
            .find(|(_, addr, _)| addr.port() == System::Operator.ops_addr(self).port())
            .map(|(key, ..)| key)
    }
}
