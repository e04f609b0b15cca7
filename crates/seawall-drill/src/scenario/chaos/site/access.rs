//! What clients know of the installation: its addresses, as DNS would list them, and its CA.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use seawall_rig::Endpoint;
use seawall_rig::hosts::Host;
use tokio::sync::watch;

use super::Site;
use super::resolver::Resolver;
use crate::scenario::DrillError;
use crate::scenario::hosts::setup::Setup;

pub(in crate::scenario) struct Access {
    /// Each runs Seawall and, in a cluster, PostgreSQL.
    pub(in crate::scenario) members: Vec<Host>,
    pub(in crate::scenario) setup: Setup,
    /// Only with regions.
    pub(super) resolver: Option<Arc<Resolver>>,
}

impl Access {
    /// A system through any balancer, or through the one that GeoDNS names. Each region has a registry of its own, so
    /// the registry's clients stay in the last region.
    pub(in crate::scenario) fn balanced(&self, system: &str) -> Endpoint {
        let balancers = self.members.iter().map(|host| self.setup.balanced(host, system));
        match &self.resolver {
            Some(_) if system == "registry" => Endpoint::any_of(balancers.rev().take(1)),
            Some(resolver) => Endpoint::any_of(balancers).following(resolver.current.clone()),
            None => Endpoint::any_of(balancers),
        }
    }

    /// The host in GeoDNS's last answer.
    pub(in crate::scenario) fn resolved(&self) -> Option<&Host> {
        self.members.get(self.resolver.as_ref()?.current.load(Ordering::Relaxed))
    }
}

impl Site<'_> {
    /// Changes with the members and the CA. A client should then make new connections.
    pub(in crate::scenario) fn access(&self) -> watch::Receiver<Arc<Access>> {
        self.access.subscribe()
    }

    pub(in crate::scenario) fn members(&self) -> Vec<String> {
        self.access.borrow().members.iter().map(|host| host.name().to_owned()).collect()
    }

    /// What a client needs, as the directory has it now.
    pub(in crate::scenario) fn setup(&self) -> Result<Setup, DrillError> {
        Setup::open(self.ctx, self.dir.clone())
    }

    /// Gives the clients this list of members, and the directory's `ca.pem`.
    pub(in crate::scenario) fn publish(&self, members: &[String]) -> Result<(), DrillError> {
        let access = Access {
            members: members.iter().map(|name| self.host(name).clone()).collect(),
            setup: self.setup()?,
            resolver: self.access.borrow().resolver.clone(),
        };
        self.access.send_replace(Arc::new(access));
        Ok(())
    }
}
