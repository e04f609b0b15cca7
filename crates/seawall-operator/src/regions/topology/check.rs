//! Validates a topology.

use std::time::Duration;

use super::names::{self, HOSTS_MAX, MEMBER_LEN_MAX};
use super::{Failover, GLOBAL_DATACENTER, OnLag, Region, Replication, Topology};

/// Each has a voter in the global registry.
const REGIONS_MAX: usize = 9;
const REGION_NAME_LEN_MAX: usize = 24;
/// With all regions, they stay within the WAL senders that a server is given.
const DATABASE_HOSTS_MAX: usize = 5;
const SHARE_MAX: u32 = 1000;
const LAG_MIN: Duration = Duration::from_secs(1);
const LAG_MAX: Duration = Duration::from_secs(3600);

impl Topology {
    /// Gives the hosts their canonical spelling, and checks all values.
    ///
    /// # Errors
    /// Every problem, as `KEY: advice`.
    pub fn validate(&mut self) -> Result<(), Vec<String>> {
        let mut problems = Vec::new();
        for Region { name, hosts, databases, .. } in &mut self.regions {
            problems.extend(canonicalize(&format!("region {name:?}: hosts"), hosts));
            problems.extend(canonicalize(&format!("region {name:?}: databases"), databases));
        }
        if let Some(witness) = &mut self.witness {
            problems.extend(canonicalize("witness.host", std::slice::from_mut(&mut witness.host)));
        }
        if (2..=REGIONS_MAX).contains(&self.regions.len()) {
            for (index, region) in self.regions.iter().enumerate() {
                let own = self.region_problems(index, region);
                problems.extend(own.iter().map(|text| format!("region {:?}: {text}", region.name)));
            }
            problems.extend(self.overall_problems());
        } else {
            problems.push(format!("region: list 2 to {REGIONS_MAX} regions, each as [[region]]"));
        }
        if problems.is_empty() { Ok(()) } else { Err(problems) }
    }

    fn overall_problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        if self.failover == Failover::Automatic && !self.has_global_registry() {
            problems.push(
                "failover: \"automatic\" needs a third site, to tell a lost region from a lost link; add a [witness]".into(),
            );
        }
        if !(LAG_MIN..=LAG_MAX).contains(&self.lag_max) {
            problems.push("lag_max: use 1s to 1h".into());
        }
        if self.databases().is_empty() {
            problems.push("share: give at least one region a share above 0".into());
        } else if self.on_lag == OnLag::Hold && self.watched_regions().is_empty() {
            problems.push("on_lag: \"hold\" needs an asynchronous region that is not follower_only".into());
        }
        if let Some(region) = self.witness.as_ref().and_then(|witness| self.region_of(&witness.host)) {
            problems.push(format!(
                "witness.host: it is in the region {:?}; use a host at another site",
                region.name
            ));
        }
        problems
    }

    fn region_problems(&self, index: usize, region: &Region) -> Vec<String> {
        let mut problems = Vec::new();
        let mut require = |holds: bool, advice: &str| problems.extend((!holds).then(|| advice.to_owned()));
        let (name, share, earlier) = (&region.name, region.share_at(index), &self.regions[..index]);
        let is_label = names::dns_name(name).as_ref() == Some(name) && !name.contains('.');
        require(
            is_label && name.len() <= REGION_NAME_LEN_MAX,
            &format!(
                "name: use up to {REGION_NAME_LEN_MAX} lowercase letters, digits and hyphens, such as eu-west"
            ),
        );
        require(name != GLOBAL_DATACENTER, "name: it is reserved for the global registry");
        require(earlier.iter().all(|other| other.name != *name), "name: it is used twice");
        require((1..=HOSTS_MAX).contains(&region.hosts.len()), &format!("hosts: list 1 to {HOSTS_MAX}"));
        require(
            (1..=DATABASE_HOSTS_MAX).contains(&region.databases.len()),
            &format!("databases: list 1 to {DATABASE_HOSTS_MAX} hosts"),
        );
        require(
            region.databases.iter().all(|host| host.len() <= MEMBER_LEN_MAX),
            &format!("databases: use names of at most {MEMBER_LEN_MAX} characters"),
        );
        require(share <= SHARE_MAX, &format!("share: use 0 to {SHARE_MAX}"));
        require(
            !region.follower_only || share == 0,
            "follower_only: such a region is no home; set share = 0",
        );
        if region.replication == Replication::Synchronous {
            require(
                self.has_global_registry(),
                "replication: \"synchronous\" needs a third site, or the loss of either region stops both; add a [witness]",
            );
            require(
                !region.follower_only,
                "follower_only: a synchronous region can become a home; use \"asynchronous\"",
            );
        }
        for host in region.hosts.iter().chain(&region.databases) {
            let first = self.region_of(host).map_or(name, |first| &first.name);
            require(first == name, &format!("{host} is also in the region {first:?}"));
        }
        problems.dedup();
        problems
    }
}

fn canonicalize(key: &str, hosts: &mut [String]) -> Vec<String> {
    let mut problems = Vec::new();
    for index in 0..hosts.len() {
        match names::host(&hosts[index]) {
            Ok(host) if names::is_loopback(&host) => {
                problems
                    .push(format!("{key}: the other hosts cannot reach {host}; use its name on the network"));
            }
            Ok(host) if hosts[..index].contains(&host) => {
                problems.push(format!("{key}: {host} is listed twice"))
            }
            Ok(host) => hosts[index] = host,
            Err(advice) => problems.push(format!("{key}: {:?}: {advice}", hosts[index])),
        }
    }
    problems
}
