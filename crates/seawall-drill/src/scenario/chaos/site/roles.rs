//! Finds the hosts that have a role, by asking the servers.

use futures_util::future::join_all;
use seawall_rig::hosts::Patroni;
use serde_json::Value as Json;

use super::{DATABASE, REDIS, STORAGE, Site, WITNESS, find};
use crate::scenario::DrillError;
use crate::scenario::chaos::schedule::{Selector, Topology};
use crate::scenario::hosts::members;
use crate::scenario::hosts::setup::{OPERATOR_PORT, REGISTRY_PORT};

impl Site<'_> {
    /// While no host has the role, it is the one that was last found to have it.
    pub(in crate::scenario::chaos) async fn resolve(
        &self,
        selector: Selector,
    ) -> Result<Vec<String>, DrillError> {
        let members = self.members();
        let service = |name: &str| find(self.network, name).map(|_| name.to_owned());
        let holder = match selector {
            Selector::All => return Ok(members),
            Selector::Standbys => {
                let primary = self.primary().await;
                let mut hosts = self.database_hosts();
                hosts.retain(|name| Some(name) != primary.as_ref());
                return Ok(hosts);
            }
            Selector::Host(position) => members.get(position.wrapping_sub(1)).cloned(),
            // Spares are used in the order of their names.
            Selector::Added => members.iter().max().cloned(),
            Selector::Witness => service(WITNESS),
            Selector::Provider => service(DATABASE),
            Selector::LeaseHolder => self.lease_holder().await,
            Selector::Redis => service(REDIS),
            Selector::S3 => service(STORAGE),
            Selector::Primary | Selector::HomeRegion => self.primary().await,
            Selector::Standby | Selector::OtherRegion => self.standby().await,
            Selector::RegistryLeader => self.registry_leader().await,
        };
        holder
            .map(|name| vec![name])
            .ok_or_else(|| DrillError::Unexpected(format!("no host is `{selector}`")))
    }

    /// The response of each member, or on Patroni's port of each database host; null where there is none.
    pub(in crate::scenario::chaos) async fn ask_members(&self, port: u16, path: &str) -> Vec<(String, Json)> {
        let access = self.access.borrow().clone();
        let names = if port == Patroni::API_PORT { self.database_hosts() } else { self.members() };
        join_all(names.iter().map(async |name| {
            let host = self.host(name);
            let server = if port == Patroni::API_PORT {
                access.setup.patroni_api(host)
            } else {
                access.setup.direct(host, port)
            };
            (host.name().to_owned(), members::get(&server, path).await)
        }))
        .await
    }

    /// Records the holders of the database's roles. Returns what each member's Patroni reports.
    pub(super) async fn survey_databases(&self) -> Vec<(String, Json)> {
        let servers = self.ask_members(Patroni::API_PORT, "/patroni").await;
        if let Some((name, primary)) = primary_among(&servers) {
            let standbys = primary["replication"].as_array().into_iter().flatten();
            let standby = standbys.max_by_key(|standby| standby["sync_state"] == "sync");
            self.remember(Selector::Primary, Some(name));
            self.remember(
                Selector::Standby,
                standby.and_then(|standby| standby["application_name"].as_str()),
            );
        }
        servers
    }

    async fn primary(&self) -> Option<String> {
        if self.topology == Topology::OneMachine {
            return self.members().pop();
        }
        self.survey_databases().await;
        self.last_known(Selector::Primary)
    }

    async fn standby(&self) -> Option<String> {
        let primary = self.primary().await?;
        self.last_known(Selector::Standby)
            .into_iter()
            .chain(self.database_hosts())
            .find(|name| *name != primary)
    }

    pub(super) async fn registry_leader(&self) -> Option<String> {
        if self.topology != Topology::ThreeHosts {
            return self.primary().await;
        }
        let answers = self.ask_members(REGISTRY_PORT, "/v1/status/leader").await;
        let leader = answers.iter().find_map(|(_, address)| address.as_str()?.split_once(':'));
        self.remember(Selector::RegistryLeader, leader.map(|(name, _)| name));
        self.last_known(Selector::RegistryLeader)
    }

    async fn lease_holder(&self) -> Option<String> {
        let answers = self.ask_members(OPERATOR_PORT, "/v1/cluster").await;
        answers.into_iter().find(|(_, cluster)| cluster["lease"]["held"] == true).map(|(name, _)| name)
    }

    fn remember(&self, role: Selector, holder: Option<&str>) {
        self.roles.borrow_mut().extend(holder.map(|name| (role.to_string(), name.to_owned())));
    }

    fn last_known(&self, role: Selector) -> Option<String> {
        self.roles.borrow().get(&role.to_string()).filter(|name| self.machine_names().contains(name)).cloned()
    }
}

pub(super) fn primary_among(servers: &[(String, Json)]) -> Option<&(String, Json)> {
    let primaries = servers.iter().filter(|(_, status)| members::reports_primary(status));
    primaries.max_by_key(|(_, status)| status["timeline"].as_u64())
}
