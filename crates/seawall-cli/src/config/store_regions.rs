//! The keys of `[store]` that describe regions.

use std::time::Duration;

use seawall_store::{LagBound, Server};
use serde::{Deserialize, Serialize};

use super::Store;

/// The lag is measured ten times in this period, and each measurement crosses between regions.
const LAG_MAX_MIN: Duration = Duration::from_secs(1);

/// The section `[store.lag]`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Lag {
    /// The regions whose standbys are held to the bound.
    pub(crate) regions: Vec<String>,
    #[serde(with = "seawall_policy::duration")]
    pub(crate) max: Duration,
    pub(crate) action: LagAction,
}

impl Default for Lag {
    fn default() -> Lag {
        Lag { regions: Vec::new(), max: Duration::from_secs(30), action: LagAction::Alert }
    }
}

/// What happens while a region is beyond the lag bound.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LagAction {
    /// The metrics show it.
    Alert,
    /// Writes are refused too.
    Hold,
}

impl Lag {
    pub(crate) fn bound(&self) -> LagBound {
        LagBound {
            regions: self.regions.clone(),
            max: self.max,
            holds_writes: self.action == LagAction::Hold,
        }
    }
}

impl Store {
    /// Gives the `index`-th database of `url` its share and its regions.
    pub(super) fn place(&self, server: Server, index: usize) -> Result<Server, String> {
        let server = server.with_share(self.shares.get(index).copied().unwrap_or(1));
        if self.region.is_empty() {
            return Ok(server);
        }
        let placed =
            server.with_regions(&self.region, &self.regions, self.homes.get(index).map(String::as_str));
        placed.map_err(|error| format!("store.regions: {error}"))
    }

    pub(super) fn check_regions(&self) -> Vec<String> {
        let (mut problems, urls) = (Vec::new(), self.url.len());
        for (key, len) in [("homes", self.homes.len()), ("shares", self.shares.len())] {
            if len != 0 && len != urls {
                problems.push(format!(
                    "store.{key}: has {len} entries and store.url has {urls}; give one for each URL"
                ));
            }
        }
        if self.shares.contains(&0) {
            problems.push("store.shares: use whole numbers of 1 or more".to_owned());
        }
        if self.lag.max < LAG_MAX_MIN {
            problems.push("store.lag.max: use \"1s\" or more".to_owned());
        }
        if self.lag.action == LagAction::Hold && self.lag.regions.is_empty() {
            problems.push(
                "store.lag.regions: name the regions for which action = \"hold\" holds writes".to_owned(),
            );
        }
        if self.region.is_empty() {
            if !(self.regions.is_empty() && self.homes.is_empty() && self.lag.regions.is_empty()) {
                problems.push(
                    "store.region: name this process's region; store.regions, homes and lag need it"
                        .to_owned(),
                );
            }
        } else if urls == 0 {
            problems.push("store.region: regions need PostgreSQL; set store.url".to_owned());
        } else {
            problems.extend(self.check_region_names());
        }
        problems
    }

    fn check_region_names(&self) -> Vec<String> {
        let mut problems = Vec::new();
        if !self.regions.contains_key(&self.region) {
            let region = &self.region;
            problems.push(format!("store.region: {region:?} is not in [store.regions]; add it, with [] if it has no database host"));
        }
        // An invalid URL or host has a report of its own.
        for (index, database) in self.databases(None).unwrap_or_default().iter().enumerate() {
            let homes = self.homes.get(index).map(|home| ("homes", home));
            for (key, region) in self.lag.regions.iter().map(|region| ("lag.regions", region)).chain(homes) {
                if !database.has_host_in(region) {
                    problems.push(format!(
                        "store.{key}: {region:?} has no host of {database} in [store.regions]"
                    ));
                }
            }
        }
        problems
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mistakes_are_reported_with_their_keys() {
        let valid = "url = 'postgres://u@e1,w1/d'\nregion = 'west'\nhomes = ['east']\nshares = [2]\n\
                     regions = { east = ['e1'], west = ['w1'], south = [] }\n\
                     lag = { regions = ['west'], max = '5s', action = 'hold' }";
        for (from, to, key) in [
            ("'west'\n", "'south'\n", None),
            ("'west'\n", "'north'\n", Some("store.region")),
            ("'west'\n", "''\n", Some("store.region")),
            ("['w1']", "['w2']", Some("store.regions")),
            ("['east']", "['south']", Some("store.homes")),
            ("[2]", "[2, 1]", Some("store.shares")),
            ("[2]", "[0]", Some("store.shares")),
            ("['west']", "['wset']", Some("store.lag.regions")),
            ("['west']", "[]", Some("store.lag.regions")),
            ("5s", "500ms", Some("store.lag.max")),
        ] {
            let store: Store = toml::from_str(&valid.replace(from, to)).unwrap();
            let problems =
                Vec::from_iter(store.check_regions().into_iter().chain(store.databases(None).err()));
            let keys = Vec::from_iter(problems.iter().filter_map(|problem| problem.split(':').next()));
            assert_eq!(keys, Vec::from_iter(key), "{to}: {problems:?}");
        }
    }
}
