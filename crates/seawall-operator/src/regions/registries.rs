//! Reads and changes Patroni's keys and the record: in the global registry, or without one in each region's own.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::{join_all, try_join};
use seawall_cluster::discovery::Registries;
use seawall_cluster::registry::{KeyPath, KeyValue, Operation, RegistryApi, Request};
use seawall_net::resolve::with_port;
use serde_json::json;

use super::decide;
use super::holds::{self, Statements};
use super::observation::Observation;
use super::patroni::{ClusterState, Keys, Write};
use super::record::{KEY, Record};
use super::topology::{Dcs, GLOBAL_REGISTRY_PORT, PATRONI_NAMESPACE, Topology};
use crate::records::{Condition, PREFIX, RecordError};
use crate::{Context, Lease, Peers, Records, peers};

/// Enough to pass two silent servers.
const READ_TIMEOUT: Duration = Duration::from_secs(6);
/// For the registry of a region whose operators are silent. It may be the first thing there that runs again.
const SILENT_READ_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct Sites {
    /// Of the registry that holds this operator's record.
    pub(super) lease: Lease,
    /// That registry comes first.
    all: Vec<Site>,
}

struct Site {
    dcs: Dcs,
    peers: Peers,
    records: Records,
}

/// What the registries hold.
pub(super) struct Reading {
    pub(super) record: Record,
    /// Of this operator's stored record; 0 if there is none.
    pub(super) version: u64,
    /// Whether `record` is another region's newer copy.
    pub(super) is_adopted: bool,
    pub(super) clusters: BTreeMap<String, ClusterState>,
    pub(super) holds: Statements,
}

impl Sites {
    pub(super) fn new(context: &Context, topology: &Topology, region: &str) -> Sites {
        let at = |addresses| Peers::new(&context.host, Registries::at(addresses, &context.host));
        let site = |dcs, peers: Peers, lease: &Lease| Site {
            dcs,
            records: Records::new(peers.clone(), lease.clone()),
            peers,
        };
        if topology.has_global_registry() {
            // The nearest first, then the witness, which outlasts the loss of any region.
            let mut members = topology.global_members();
            members.sort_by_key(|member| (member.region.as_deref() != Some(region), member.region.is_some()));
            let peers =
                at(members.iter().map(|member| with_port(&member.host, GLOBAL_REGISTRY_PORT)).collect());
            let lease = Lease::global(&context.host, peers.clone(), context.lease.name().to_owned());
            return Sites { all: vec![site(Dcs::Global, peers, &lease)], lease };
        }
        let lease = context.lease.clone();
        let mut all = vec![site(Dcs::Region(region.to_owned()), context.peers.clone(), &lease)];
        for other in topology.regions.iter().filter(|other| other.name != region) {
            let dcs = Dcs::Region(other.name.clone());
            all.push(site(dcs.clone(), at(topology.registry_addresses(&dcs)), &lease));
        }
        Sites { lease, all }
    }

    /// Those in the registry of the lease.
    pub(super) fn records(&self) -> &Records {
        &self.all[0].records
    }

    /// Fails if this operator's own registry cannot be read, or if the copies of the record contradict each other.
    pub(super) async fn read(&self, seen: &Observation) -> Result<Reading, String> {
        let (own, others) = (&self.all[0], &self.all[1..]);
        // The record first: the keys then show all that it has caused.
        let read_keys = try_join(own.clusters(seen), holds::read(&own.records, &seen.topology));
        let read_own = async { Ok::<_, String>((own.record().await?, read_keys.await?)) };
        let timed_out = |_| "the registry does not respond".to_owned();
        let ((mut record, version), (mut clusters, holds)) =
            tokio::time::timeout(READ_TIMEOUT, read_own).await.map_err(timed_out)??;
        let mut is_adopted = false;
        for other in others {
            let is_silent = matches!(&other.dcs, Dcs::Region(name) if !seen.is_reachable(name));
            // The record last: no change of the keys is seen without the operation that made it.
            let read = async { Ok::<_, String>((other.clusters(seen).await?, other.record().await?)) };
            let timeout = if is_silent { SILENT_READ_TIMEOUT } else { READ_TIMEOUT };
            if let Ok(Ok((theirs, (copy, _)))) = tokio::time::timeout(timeout, read).await {
                clusters.extend(theirs);
                if decide::adopts(seen, &clusters, &record, &copy)? {
                    (record, is_adopted) = (copy, true);
                }
            }
        }
        Ok(Reading { record, version, is_adopted, clusters, holds })
    }

    /// Returns the new version.
    pub(super) async fn save(&self, record: &Record, condition: Condition) -> Result<u64, RecordError> {
        self.all[0].records.put(KEY, &json!(record), condition).await
    }

    /// A write to the registry of the lease fails if that is lost, or if the record is no longer at `version`.
    pub(super) async fn apply(&self, writes: &[Write], version: u64) -> Vec<Result<(), String>> {
        join_all(writes.iter().map(|write| self.apply_one(write, version))).await
    }

    async fn apply_one(&self, write: &Write, version: u64) -> Result<(), String> {
        let fence = self.lease.fence().ok_or_else(|| RecordError::NotHolder.to_string())?;
        let site = self.all.iter().find(|site| site.dcs == write.dcs).ok_or("unknown registry")?;

        let mut operations = Vec::new();
        if site.dcs == self.all[0].dcs {
            operations.push(fence);
            operations.push(Operation::check_index(&format!("{PREFIX}{KEY}"), version));
        }
        operations.push(match &write.value {
            Some(value) => Operation::put(&write.key, value.to_string(), Some(write.index)),
            None => Operation::delete(&write.key, Some(write.index)),
        });

        peers::success(site.peers.execute(Request::transaction(operations)).await?).map(drop)
    }
}

impl Site {
    async fn record(&self) -> Result<(Record, u64), String> {
        let Some(stored) = self.records.get(KEY).await.map_err(|error| error.to_string())? else {
            return Ok((Record::default(), 0));
        };
        let damaged = |error| format!("the registry key {PREFIX}{KEY} is damaged: {error}");
        Ok((serde_json::from_value(stored.value).map_err(damaged)?, stored.version))
    }

    /// All of this registry's clusters, as of one moment.
    async fn clusters(&self, seen: &Observation) -> Result<BTreeMap<String, ClusterState>, String> {
        let request = KeyPath::new(&format!("{PATRONI_NAMESPACE}/")).get().recurse().consistent();
        let entries = self.peers.read::<KeyValue>(request).await?;

        let mut states = BTreeMap::new();
        let clusters = seen.databases.iter().flat_map(|database| &database.clusters);
        for cluster in clusters.filter(|cluster| cluster.dcs == self.dcs) {
            let keys = keys_below(&cluster.key(""), &entries);
            states.insert(cluster.scope.clone(), ClusterState::parse(keys));
        }
        Ok(states)
    }
}

fn keys_below(prefix: &str, entries: &[KeyValue]) -> Keys {
    let key = |entry: &KeyValue| {
        let name = entry.key.strip_prefix(prefix)?.to_owned();
        let text = String::from_utf8_lossy(&entry.value).into_owned();
        Some((name, (text, entry.modify_index)))
    };
    entries.iter().filter_map(key).collect()
}
