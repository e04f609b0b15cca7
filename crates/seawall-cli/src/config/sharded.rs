//! Reaches the sections of the sharded systems without naming their types.

use std::path::Path;
use std::sync::LazyLock;

use seawall_backup::finish::Set;
use seawall_backup::revocations::Credentials;
use seawall_cluster::descriptor::{OwnDatabase, ShardedSystem};
use toml::{Table, Value};

use super::{Config, definitions};
use crate::up::System;

/// Binds each line of `sharded_systems!` to its field of [`Config`]. `$alias` becomes the field's type: `$config`,
/// or `LeftOut` without the Cargo feature.
macro_rules! bind_sections {
    ($($row:ident => $field:ident: $alias:ident = $config:ty, if $feature:literal;)*) => {
        $(
            #[cfg(feature = $feature)]
            type $alias = $config;
            #[cfg(not(feature = $feature))]
            type $alias = $crate::left_out::LeftOut<{ seawall_net::systems::$row.port }>;
        )*

        /// Whether this build has each sharded system.
        pub(crate) const IS_BUILT: [bool; SHARDED.len()] = [$(cfg!(feature = $feature)),*];

        pub(crate) fn definitions() -> [Definition; SHARDED.len()] {
            [$($alias::definition()),*]
        }

        /// The function that starts each sharded system.
        pub(crate) const STARTS: [fn(Start) -> Starting; SHARDED.len()] =
            [$(|start| start.sharded(|config| config.$field.clone())),*];

        impl Config {
            pub(crate) fn sharded(&self) -> [&dyn ShardedSystem; SHARDED.len()] {
                [$(&self.$field),*]
            }

            pub(crate) fn sharded_sections(&self) -> [&dyn SystemConfig; SHARDED.len()] {
                [$(&self.$field),*]
            }

            pub(crate) fn sharded_mut(&mut self) -> [&mut dyn ShardedSystem; SHARDED.len()] {
                [$(&mut self.$field),*]
            }

            /// The defaults, with [`ShardedSystem::for_copy`] of each sharded system.
            pub(crate) fn for_copy(&self) -> Config {
                Config { $($field: self.$field.for_copy(),)* ..Config::default() }
            }
        }
    };
}
pub(super) use bind_sections;

/// The shard sets that can be stored in a database. The registry and the balancer always use the data directory.
pub(crate) static SETS: LazyLock<Vec<Set>> =
    LazyLock::new(|| definitions().into_iter().flat_map(|system| system.sets).copied().collect());

/// The shard sets that have tables of credentials.
pub(crate) static CREDENTIALS: LazyLock<Vec<Credentials>> = LazyLock::new(|| {
    let systems = definitions().into_iter().filter(|system| !system.credentials.is_empty());
    systems.map(|system| (system.sets[0].0, system.credentials)).collect()
});

/// The `files.url` key of each system that accepts uploads.
pub(crate) static FILES_URL_KEYS: LazyLock<Vec<String>> = LazyLock::new(|| {
    let config = Config::default();
    let stores = config.sharded().into_iter().filter_map(|system| system.file_store(Path::new("")));
    stores.map(|store| format!("{}.files.url", store.system)).collect()
});

pub(crate) fn set_names() -> Vec<&'static str> {
    SETS.iter().map(|(name, _)| *name).collect()
}

pub(super) fn with_shared_data(config: &Table) -> Vec<System> {
    let mut systems = Vec::new();
    for system in System::ALL {
        let Some(section) = config.get(system.name()) else { continue };
        if system.descriptor().shared_data_keys.iter().any(|key| is_set(section, key)) {
            systems.push(system);
        }
    }
    systems
}

fn is_set(section: &Value, key: &str) -> bool {
    match key.split('.').try_fold(section, |value, name| value.get(name)) {
        Some(Value::String(text)) => !text.is_empty(),
        Some(Value::Array(items)) => !items.is_empty(),
        other => other.is_some(),
    }
}

impl Config {
    /// The databases that are configured apart from `store.url`.
    pub(crate) fn own_databases(&self) -> Vec<OwnDatabase> {
        self.sharded().into_iter().filter_map(ShardedSystem::own_database).collect()
    }
}

#[cfg(test)]
mod tests {
    use seawall_net::systems::SHARDED;

    use super::*;

    #[test]
    fn file_stores_are_found() {
        assert_eq!(*FILES_URL_KEYS, ["chat.files.url", "feed.files.url"]);

        let config: Table = "chat.files.url = ''\nfeed.files.url = '/srv'".parse().unwrap();
        assert!(with_shared_data(&config).into_iter().map(System::name).eq(["feed"]));

        let config: Table = "chat.history.nodes = ['a']".parse().unwrap();
        assert!(with_shared_data(&config).into_iter().map(System::name).eq(["chat"]));
    }

    #[test]
    fn every_table_with_a_user_column_is_declared() {
        for definition in definitions() {
            let (name, schema) = definition.sets[0];
            let has_accounts = schema.iter().any(|migration| migration.sql.contains("account_passwords"));
            assert_eq!(definition.user_tables.is_some(), has_accounts, "{name}");

            let undeclared =
                definition.user_tables.map(|tables| tables.undeclared(schema)).unwrap_or_default();
            assert!(undeclared.is_empty(), "add {undeclared:?} to the USER_TABLES of {name}");
        }
    }

    #[test]
    fn sections_agree_with_the_table() {
        let mut config = Config::default();
        for ((row, section), definition) in SHARDED.iter().zip(config.sharded_mut()).zip(definitions()) {
            let name = row.name;
            assert!(row.sets().eq(definition.sets.iter().map(|set| set.0)), "{name}");
            assert_eq!(
                row.has_levels,
                definition.policy_keys.iter().any(|key| key.1 == "degradation"),
                "{name}"
            );

            let has_uploads = section.file_store(Path::new("")).is_some();
            assert_eq!(row.shared_data_keys.contains(&"files.url"), has_uploads, "{name}");

            let ports = section.ports();
            assert_eq!(ports[0].key, format!("{name}.listen"));
            assert_eq!(ports[0].addr.port(), row.port);

            let addresses = section.addresses_mut().into_iter().map(|addr| *addr);
            assert!(addresses.eq(ports.iter().map(|port| port.addr)), "{name}");
        }
    }
}
