//! Keeps Eureka's instances as claims that any gossip node can take over.

use async_trait::async_trait;
use parking_lot::{MappedMutexGuard, MutexGuard};
use seawall_net::access::Grant;

use super::claim::Key;
use super::node::{Cause, Node};
use super::scope;
use crate::caller::Caller;
use crate::eureka::instance::{Instance, lease_id};
use crate::eureka::listing::Listing;
use crate::eureka::store::{Edit, Result, Store, not_found};
use crate::machine::Status;

/// The current record, at whichever node it was registered. The caller must be allowed to change it.
fn stored(node: &Node, key: &Key, grant: &Grant) -> Result<Option<Instance>> {
    let claim = node.view().winner(key).map(|(_, claim)| claim.clone());
    let Some(body) = claim.as_ref().and_then(|claim| claim.body.as_ref()) else { return Ok(None) };
    scope::require_body(grant, body)?;
    Ok(Instance::stored_in(&body.checks))
}

#[async_trait]
impl Store for Node {
    async fn require_catalog(&self) -> Result<()> {
        self.require_joined()
    }

    fn listing(&self) -> MappedMutexGuard<'_, Listing> {
        MutexGuard::map(self.view(), |view| &mut view.listing)
    }

    async fn update(&self, id: &str, grant: &Grant, edit: &Edit<'_>) -> Result<()> {
        let key = Key::portable(id);
        let slot = self.own_slot(id);
        let _lock = self.lock(id).await;
        let (service, checks) = edit(stored(self, &key, grant)?)?.to_service();

        // An instance without an address may have the same id here.
        self.body_at(&slot).map_or(Ok(()), |body| scope::require_body(grant, &body))?;
        self.check_size(&key, Some(&service), &checks)?;

        self.adopt(&key, &slot).await?;
        self.registry.register_service(service, checks, false, Caller::Local).await?;
        self.publish(&slot, Cause::Write).await
    }

    async fn renew(&self, id: &str, grant: &Grant) -> Result<Instance> {
        let key = Key::portable(id);
        let slot = self.own_slot(id);
        let _lock = self.lock(id).await;
        let instance = stored(self, &key, grant)?.filter(Instance::is_renewable).ok_or_else(not_found)?;

        self.adopt(&key, &slot).await?;
        self.registry.update_check(&lease_id(id), Status::Passing, String::new(), Caller::Local).await?;
        self.publish(&slot, Cause::Heartbeat).await?;
        Ok(instance)
    }

    async fn cancel(&self, id: &str, listed: Option<&Key>, grant: &Grant) -> Result<()> {
        let key = listed.cloned().unwrap_or_else(|| Key::portable(id));
        let _lock = self.lock(&key.id).await;
        if stored(self, &key, grant)?.is_none() && listed.is_none() {
            return Err(not_found());
        }
        self.remove(&key).await
    }
}
