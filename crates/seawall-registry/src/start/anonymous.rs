//! Limits a server's DNS to what the anonymous token may read, once that token has rules.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;
use std::sync::Arc;

use async_trait::async_trait;
use seawall_net::access::{Level, Resource, Right, Rules};
use seawall_net::host::Host;
use seawall_net::listeners::Listeners;

use crate::lookup::{Execution, Lookup, LookupError, Owner};
use crate::machine::catalog::InstanceView;
use crate::machine::{Node, Shared};

struct Anonymous {
    inner: Arc<dyn Lookup>,
    listeners: Listeners,
}

pub(super) fn restrict(inner: Arc<dyn Lookup>, host: &Host) -> Arc<dyn Lookup> {
    Arc::new(Anonymous { inner, listeners: host.listeners.clone() })
}

impl Anonymous {
    fn rules(&self) -> Option<Rules> {
        let token = self.listeners.node().tokens.anonymous()?;
        let rules = token.rules.as_ref()?;
        Some(if self.listeners.anonymous_reads() { rules.with_default(Right::Read) } else { rules.clone() })
    }

    fn sees(&self, resource: Resource<'_>) -> bool {
        self.rules().is_none_or(|rules| rules.allows(Level::Read, resource))
    }

    fn visible(&self, mut instances: Vec<InstanceView>) -> Vec<InstanceView> {
        if let Some(rules) = self.rules() {
            instances.retain(|instance| {
                rules.allows(Level::Read, Resource::Service(&instance.service.name))
                    && rules.allows(Level::Read, Resource::Node(&instance.node.name))
            });
        }
        instances
    }
}

#[async_trait]
impl Lookup for Anonymous {
    async fn instances(&self, datacenter: &str, service: &str) -> Result<Vec<InstanceView>, LookupError> {
        Ok(self.visible(self.inner.instances(datacenter, service).await?))
    }

    async fn node(&self, datacenter: &str, name: &str) -> Result<Option<Shared<Node>>, LookupError> {
        Ok(self.inner.node(datacenter, name).await?.filter(|node| self.sees(Resource::Node(&node.name))))
    }

    async fn owner(&self, address: IpAddr) -> Result<Option<Owner>, LookupError> {
        Ok(self.inner.owner(address).await?.filter(|owner| match owner {
            Owner::Node(name) => self.sees(Resource::Node(name)),
            Owner::Service(name) => self.sees(Resource::Service(name)),
        }))
    }

    async fn execute(&self, datacenter: &str, query: &str) -> Result<Option<Execution>, LookupError> {
        let found = self.inner.execute(datacenter, query).await?;
        Ok(found.map(|found| Execution { instances: self.visible(found.instances), ..found }))
    }

    fn service_index(&self, datacenter: &str, service: &str) -> Option<u64> {
        let index = self.inner.service_index(datacenter, service)?;
        let Some(rules) = self.rules() else { return Some(index) };

        // Records that were cached under other rules must not be reused.
        let mut hasher = DefaultHasher::new();
        (index, rules).hash(&mut hasher);
        Some(hasher.finish())
    }

    fn other_datacenters(&self) -> Vec<String> {
        self.inner.other_datacenters()
    }
}
