//! Which hosts a cluster has in which roles, and the changes to that which are allowed.

use std::path::Path;

use seawall_deploy::directory::Manifest;
use seawall_deploy::{names, patroni, regions};
use seawall_operator::regions::topology::{Cluster, Dcs, Member, NameServer, Region, Topology};

use crate::exit::Failure;

/// A cluster without regions counts as one region with an empty name.
#[derive(Clone)]
pub(super) struct Membership {
    pub(super) manifest: Manifest,
    pub(super) topology: Option<Topology>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Seawall,
    Database,
    /// A server of the global registry.
    Global,
}

impl Role {
    pub(super) const ALL: [Role; 3] = [Role::Seawall, Role::Database, Role::Global];

    /// Relative to the cluster's directory.
    pub(super) fn directory(self, host: &str) -> String {
        match self {
            Role::Seawall => host.to_owned(),
            Role::Database => format!("{}/{host}", patroni::DIRECTORY),
            Role::Global => format!("{}/{host}", regions::GLOBAL_DIRECTORY),
        }
    }
}

impl Membership {
    pub(super) fn read(dir: &Path) -> Result<Membership, Failure> {
        let manifest = Manifest::read(dir)?;
        Ok(Membership { topology: manifest.topology(dir)?, manifest })
    }

    pub(super) fn hosts(&self, role: Role) -> Vec<String> {
        match role {
            Role::Seawall => self.manifest.hosts.clone(),
            Role::Database => self.manifest.patroni.clone(),
            Role::Global => {
                self.topology.iter().flat_map(Topology::global_members).map(|it| it.host).collect()
            }
        }
    }

    pub(super) fn has(&self, role: Role, host: &str) -> bool {
        self.hosts(role).iter().any(|own| own == host)
    }

    pub(super) fn contains(&self, host: &str) -> bool {
        Role::ALL.into_iter().any(|role| self.has(role, host))
    }

    pub(super) fn region_name(&self, host: &str) -> &str {
        let region = self.topology.as_ref().and_then(|topology| topology.region_of(host));
        region.map_or("", |region| &region.name)
    }

    pub(super) fn regional_registries(&self) -> Vec<Dcs> {
        let Some(topology) = &self.topology else { return vec![Dcs::Region(String::new())] };
        topology.regions.iter().map(|region| Dcs::Region(region.name.clone())).collect()
    }

    pub(super) fn servers(&self, registry: &Dcs) -> Vec<String> {
        let Dcs::Region(name) = registry else { return self.hosts(Role::Global) };
        self.manifest.hosts.iter().filter(|host| self.region_name(host) == name).cloned().collect()
    }

    /// Seawall's hosts in the region of `host`.
    pub(super) fn neighbours(&self, host: &str) -> Vec<String> {
        self.servers(&Dcs::Region(self.region_name(host).to_owned()))
    }

    pub(super) fn global_voters(&self) -> Vec<String> {
        let members = self.topology.iter().flat_map(Topology::global_members);
        members.filter(|member| member.votes).map(|member| member.host).collect()
    }

    pub(super) fn name_servers(&self) -> Vec<NameServer> {
        self.topology.iter().flat_map(Topology::name_servers).collect()
    }

    pub(super) fn warnings(&self) -> Vec<String> {
        self.topology.iter().flat_map(regions::warnings).collect()
    }

    /// The Patroni clusters that keep their keys in `registry`.
    pub(super) fn patroni_clusters(&self, registry: &Dcs) -> Vec<Cluster> {
        if let Some(topology) = &self.topology {
            let clusters = topology.databases().into_iter().flat_map(|database| database.clusters);
            return clusters.filter(|cluster| cluster.dcs == *registry).collect();
        }

        let member = |host: &String| Member { host: host.clone(), region: String::new() };
        let members: Vec<Member> = self.manifest.patroni.iter().map(member).collect();
        if members.is_empty() {
            return Vec::new();
        }
        vec![Cluster { scope: patroni::SCOPE.into(), regions: Vec::new(), members, dcs: registry.clone() }]
    }

    pub(super) fn with_host(
        &self,
        host: &str,
        role: Role,
        region: Option<&str>,
    ) -> Result<Membership, Failure> {
        let is_database = role == Role::Database;
        if is_database && self.manifest.patroni.is_empty() {
            return refuse("this cluster was created without --patroni, so it has no database hosts");
        }

        let mut new = self.clone();
        let list = match &mut new.topology {
            None if region.is_some() => return refuse("this cluster was created without --regions"),
            None if is_database => &mut new.manifest.patroni,
            None => &mut new.manifest.hosts,
            Some(topology) => {
                let names: Vec<String> = topology.regions.iter().map(|region| region.name.clone()).collect();
                match topology.regions.iter_mut().find(|own| Some(own.name.as_str()) == region) {
                    Some(region) if is_database => &mut region.databases,
                    Some(region) => &mut region.hosts,
                    None => return refuse(format!("pass --region with one of {}", names.join(", "))),
                }
            }
        };
        list.push(host.to_owned());
        new.checked()
    }

    pub(super) fn with_region(&self, region: Region) -> Result<Membership, Failure> {
        let mut new = self.clone();
        let Some(topology) = new.topology.as_mut().filter(|topology| topology.has_global_registry()) else {
            return refuse(
                "only a cluster that was created with three sites can add a region, because a running Patroni cannot \
                 move to a global registry; create a new cluster, and use `seawall store move`",
            );
        };
        if region.share.is_some_and(|share| share > 0) {
            return refuse("share: the shards already have their databases; leave it out");
        }
        topology.regions.push(region);
        new.checked()
    }

    /// A `successor` takes the same position in each list, and so the same vote and the same name server.
    pub(super) fn without_host(&self, host: &str, successor: Option<&str>) -> Result<Membership, Failure> {
        self.check_departure(host, successor)?;

        let substitute = |list: &mut Vec<String>| {
            let kept = list.iter().filter_map(|own| if own == host { successor } else { Some(own.as_str()) });
            *list = kept.map(str::to_owned).collect();
        };
        let mut new = self.clone();
        substitute(&mut new.manifest.hosts);
        substitute(&mut new.manifest.patroni);
        new.manifest.removed.push(host.to_owned());

        if let Some(topology) = &mut new.topology {
            for region in &mut topology.regions {
                substitute(&mut region.hosts);
                substitute(&mut region.databases);
            }
            if let Some(mut witness) = topology.witness.take_if(|witness| witness.host == host) {
                if let Some(successor) = successor {
                    successor.clone_into(&mut witness.host);
                    topology.witness = Some(witness);
                } else if !topology.has_global_registry() {
                    return refuse("two regions need their witness; use `seawall cluster replace`");
                }
            }
        }
        new.checked()
    }

    fn check_departure(&self, host: &str, successor: Option<&str>) -> Result<(), Failure> {
        if !self.contains(host) {
            return refuse(format!("{host} is not a host of this cluster"));
        }
        if let Some(known) = successor.filter(|successor| self.contains(successor)) {
            return refuse(format!(
                "{known} is already a host of this cluster; `seawall cluster apply` reinstalls a host under its name"
            ));
        }
        if self.neighbours(host) == [host] {
            return refuse(format!("{host} has the only copy of its registry; add another host first"));
        }

        let minimum = if self.topology.is_some() { 1 } else { patroni::HOSTS_MIN };
        let nearby =
            self.manifest.patroni.iter().filter(|own| self.region_name(own) == self.region_name(host));
        if successor.is_none() && self.has(Role::Database, host) && nearby.count() <= minimum {
            return refuse(format!(
                "{host} is a database host, and at least {minimum} must remain; use `seawall cluster replace`"
            ));
        }
        Ok(())
    }

    fn checked(mut self) -> Result<Membership, Failure> {
        if let Some(topology) = &mut self.topology {
            regions::check(topology, &self.manifest.domain)?;
            (self.manifest.hosts, self.manifest.patroni) = regions::all_hosts(topology);
        } else {
            names::check(&self.manifest.hosts)?;
            if !self.manifest.patroni.is_empty() {
                patroni::check_hosts(&self.manifest.patroni)?;
            }
        }

        self.manifest.removed =
            self.manifest.removed.iter().filter(|host| !self.contains(host)).cloned().collect();
        Ok(self)
    }
}

fn refuse<T>(message: impl Into<String>) -> Result<T, Failure> {
    Err(Failure::Usage(message.into()))
}
