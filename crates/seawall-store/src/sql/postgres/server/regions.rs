//! The region of each of a database's hosts, and of this process.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use tokio_postgres::config::TargetSessionAttrs;

use super::Server;
use super::settings::Host;

pub(super) struct Regions {
    own: String,
    home: Option<String>,
    /// In the order of the URL.
    pub(super) of_host: Vec<String>,
}

/// A host of a database that is in no region, or in several.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the database host {host} is in {regions} regions; list it in exactly one")]
pub struct RegionError {
    host: String,
    regions: usize,
}

impl Host {
    /// Whether `entry` is this host, as `HOST` or `HOST:PORT`. An IPv6 address with a port is in brackets.
    fn is_named(&self, entry: &str) -> bool {
        let name = entry.strip_suffix(&format!(":{}", self.port));
        let is_same = |name: &str| name.trim_matches(['[', ']']).eq_ignore_ascii_case(&self.name);
        is_same(entry) || name.is_some_and(is_same)
    }
}

impl Server {
    /// Places this process in the region `own`, and each of the database's hosts in the region that lists it in `hosts`,
    /// as `HOST` or `HOST:PORT`. Only standbys in `own` then serve reads. `home` is the region that has the primary unless
    /// it has failed over.
    pub fn with_regions(
        mut self,
        own: &str,
        hosts: &BTreeMap<String, Vec<String>>,
        home: Option<&str>,
    ) -> Result<Server, RegionError> {
        let region_of = |host: &Host| {
            let lists_it = |(_, entries): &(&String, &Vec<String>)| entries.iter().any(|e| host.is_named(e));
            match Vec::from_iter(hosts.iter().filter(lists_it))[..] {
                [(region, _)] => Ok(region.clone()),
                ref found => {
                    Err(RegionError { host: format!("{}:{}", host.name, host.port), regions: found.len() })
                }
            }
        };
        let of_host = self.settings.hosts.iter().map(region_of).collect::<Result<_, _>>()?;
        self.regions =
            Some(Arc::new(Regions { own: own.to_owned(), home: home.map(str::to_owned), of_host }));
        Ok(self)
    }

    /// Sets the database's weight when shards are spread over several. The default is 1, which is also the least.
    #[must_use]
    pub fn with_share(self, share: u32) -> Server {
        Server { share: share.max(1), ..self }
    }

    pub(crate) fn share(&self) -> u32 {
        self.share
    }

    /// Whether one of the database's hosts is in `region`.
    #[must_use]
    pub fn has_host_in(&self, region: &str) -> bool {
        self.hosts_in(region).next().is_some()
    }

    pub(super) fn hosts_in<'a>(&'a self, region: &'a str) -> impl Iterator<Item = usize> + 'a {
        let hosts = self.regions.iter().flat_map(|regions| regions.of_host.iter().enumerate());
        hosts.filter_map(move |(host, of_host)| (of_host == region).then_some(host))
    }

    /// This process's region, if it has one.
    pub(crate) fn region(&self) -> Option<&str> {
        self.regions.as_ref().map(|regions| regions.own.as_str())
    }

    pub(crate) fn home(&self) -> Option<&str> {
        self.regions.as_ref()?.home.as_deref()
    }

    /// The host that was last seen as the primary.
    pub(super) fn primary_host(&self) -> Option<usize> {
        if self.settings.hosts.len() == 1 { Some(0) } else { self.primary.host() }
    }

    pub(crate) fn primary_region(&self) -> Option<&str> {
        Some(&self.regions.as_ref()?.of_host[self.primary_host()?])
    }

    /// Whether the primary is known to be in another region than this process.
    pub(crate) fn is_remote(&self) -> bool {
        self.primary_region().is_some_and(|region| Some(region) != self.region())
    }

    /// Each host of this process's region but the primary, in the order of the URL, configured for standby reads.
    pub(in crate::sql::postgres) fn local_standbys(&self) -> Vec<Server> {
        let hosts = self.region().into_iter().flat_map(|own| self.hosts_in(own));
        let standby =
            |host| Server { target: TargetSessionAttrs::ReadOnly, only_host: Some(host), ..self.clone() };
        hosts.filter(|host| Some(*host) != self.primary_host()).map(standby).collect()
    }

    /// The host that a process which only reads tries first.
    pub(super) fn first_local_host(&self) -> AtomicUsize {
        self.region().and_then(|own| self.hosts_in(own).next()).unwrap_or(0).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_host_must_be_in_one_region() {
        let place = |east: &[&str], west: &[&str]| {
            let server = Server::parse_in("postgres://u@DB-1:5432,db-1:5433,[::1]:5432/d", None, &|_| None);
            let hosts = [("east", east), ("west", west)]
                .map(|(name, hosts)| (name.to_owned(), hosts.iter().map(ToString::to_string).collect()));
            let placed = server.unwrap().with_regions("west", &hosts.into(), None);
            placed.map(|server| server.regions.unwrap().of_host.join(" ")).map_err(|error| error.regions)
        };
        assert_eq!(place(&["db-1"], &["::1"]), Ok("east east west".to_owned()));
        assert_eq!(place(&["db-1:5433"], &["db-1:5432", "[::1]:5432"]), Ok("west east west".to_owned()));
        assert_eq!(place(&["db-1"], &["[::1]:5433"]), Err(0));
        assert_eq!(place(&["db-1"], &["db-1:5432", "::1"]), Err(2));
    }
}
