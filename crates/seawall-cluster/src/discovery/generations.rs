//! What a registration says about its store, and which instances a restored copy must not see.

use std::collections::BTreeMap;

use seawall_net::host::chain;
use seawall_store::installation::{DatabaseAccess, Engine, Identity, Installation, Record, Relation};

use super::{Discovery, Instance};

/// Metadata key: the store's id. Copies of a store share it, and releases without identities check it too.
pub(super) const STORE_KEY: &str = "seawall-store";
/// Metadata key: the label of the store's identity.
const IDENTITY_KEY: &str = "seawall-installation";

pub(super) fn meta(store_id: &str, identity: Option<&Identity>) -> BTreeMap<String, String> {
    let mut meta = BTreeMap::from([(STORE_KEY.to_owned(), store_id.to_owned())]);
    meta.extend(identity.map(|identity| (IDENTITY_KEY.to_owned(), identity.label())));
    meta
}

pub(super) fn presented(meta: &BTreeMap<String, String>) -> Option<Identity> {
    Identity::from_label(meta.get(IDENTITY_KEY)?)
}

impl Discovery {
    /// Makes the watches that are started from now on leave out the original of a restored directory or store.
    #[doc(hidden)]
    #[must_use]
    pub fn within(self, installation: Option<&Installation>) -> Discovery {
        Discovery { installation: installation.cloned(), ..self }
    }

    /// Reads the record each time, because another process of the directory may have opened the store.
    pub(super) async fn hide_original(&self, service: &str, instances: &mut Vec<Instance>) {
        let has_store = instances.iter().any(|instance| instance.meta.contains_key(STORE_KEY));
        let Some(installation) = self.installation.clone().filter(|_| has_store) else { return };
        match self.inner.host.tasks.blocking(move || installation.record()).await {
            Ok(Ok(record)) => instances.retain(|instance| !is_original(&record, service, &instance.meta)),
            Ok(Err(error)) => {
                tracing::warn!(service, error = chain(&error), "cannot check the instances' generation")
            }
            // The system is stopping.
            Err(_) => {}
        }
    }
}

/// A later generation stays visible: it is registered only while the recorded one is not, so the record is out of date.
fn is_original(record: &Record, service: &str, meta: &BTreeMap<String, String>) -> bool {
    // `graph-resp` serves the set `graph`.
    let set = service.split('-').next().and_then(|set| record.sets.get(set));
    let Some(set) = set.filter(|_| meta.contains_key(STORE_KEY)) else { return false };
    if set.engine == Engine::Postgres && record.database_access != DatabaseAccess::Granted {
        return true;
    }

    let Some(presented) = presented(meta) else { return set.identity.is_restored() };
    match presented.relation_to(&set.identity) {
        Relation::Same | Relation::Foreign | Relation::Descendant => false,
        Relation::Ancestor => true,
        // A label has no lineage, so this may be a descendant too.
        Relation::Diverged => presented.generation().number <= set.identity.generation().number,
    }
}
