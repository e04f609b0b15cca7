//! Where each layer 4 listener sends its connections.

use std::collections::HashMap;
use std::time::Duration;

use crate::config::{AccessRules, Config};

/// A listener's pools, as indices into [`Table::pools`](super::Table::pools).
pub(crate) struct L4Route {
    pub(crate) idle_timeout: Duration,
    pub(crate) access: AccessRules,
    default: Option<usize>,
    /// By lower-case name. A wildcard's key is its suffix, with the dot.
    by_name: HashMap<String, usize>,
}

impl L4Route {
    /// The routes of all layer 4 listeners, by name. `position` finds a named pool.
    pub(super) fn all(
        config: &Config,
        mut position: impl FnMut(&String) -> usize,
    ) -> HashMap<String, L4Route> {
        let mut routes = HashMap::new();
        for listener in config.listener.iter().filter(|listener| !listener.protocol.is_http()) {
            let default = listener.pool.as_ref().map(&mut position);
            let key = |name: &str| name.trim_start_matches('*').to_ascii_lowercase();
            let by_name = listener.sni.iter().map(|(name, pool)| (key(name), position(pool))).collect();
            let idle_timeout = listener.flow_idle_timeout();
            routes.insert(
                listener.name.clone(),
                L4Route { idle_timeout, access: listener.access.clone(), default, by_name },
            );
        }
        routes
    }

    pub(super) fn uses(&self, pool: usize) -> bool {
        self.default.iter().chain(self.by_name.values()).any(|own| *own == pool)
    }

    /// The pool of the exact name, or else of the longest wildcard, or else the default.
    pub(crate) fn pool(&self, server_name: Option<&str>) -> Option<usize> {
        let named = server_name.and_then(|name| {
            let name = name.trim_end_matches('.').to_ascii_lowercase();
            let mut starts = [0].into_iter().chain(name.match_indices('.').map(|(at, _)| at));
            starts.find_map(|at| self.by_name.get(&name[at..]).copied())
        });
        named.or(self.default)
    }
}
