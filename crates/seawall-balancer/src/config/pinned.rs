//! The pools, listeners and routes that other sections of the file depend on.
//!
//! A document in the registry replaces whole keys, and a rollback the whole section. Neither knows of these entries.

use std::collections::BTreeMap;

use super::{Config, Listener, Pool, Route};

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Pinned {
    pub pools: BTreeMap<String, Pool>,
    pub listeners: Vec<Listener>,
    pub routes: Vec<Route>,
}

impl Pinned {
    /// Adds each entry of which `config` has no version of its own.
    pub(crate) fn add_to(&self, config: &mut Config) {
        for (name, pool) in &self.pools {
            config.pool.entry(name.clone()).or_insert_with(|| pool.clone());
        }

        for listener in &self.listeners {
            if config.listener.iter().all(|own| own.name != listener.name) {
                config.listener.push(listener.clone());
            }
        }

        for route in &self.routes {
            if !config.route.iter().any(|own| own.has_same_match(route)) {
                config.route.push(route.clone());
            }
        }
        config.pinned = self.clone();
    }
}
