//! Takes a host out of the running cluster.
//!
//! A live host first hands over what it leads and stops, so that no request fails. It is locked out only once no
//! database relies on it, so that until then it can be started again.

use std::collections::BTreeSet;

use seawall_cluster::registry::Request;
use seawall_deploy::{directory, host};
use seawall_net::access::Token;
use seawall_operator::regions::topology::Cluster;
use seawall_registry::removed;
use serde_json::{Value, json};

use super::files::Change;
use super::membership::Role;
use super::patroni_state::{self, PatroniState};
use super::registry::{Registry, repeat_until};
use super::tokens;
use crate::cmd::cluster::apply;
use crate::cmd::http::encode_segment;
use crate::exit::Failure;

/// Serf's status of a live member.
const ALIVE: u64 = 1;

/// The host's departure from one registry, and from the Patroni clusters that use it.
struct Departure<'a> {
    change: &'a Change<'a>,
    registry: &'a Registry,
    host: &'a str,
    peer_address: String,
    /// The IP addresses under which its instances are registered.
    addresses: BTreeSet<String>,
    /// Its Patroni clusters, as they are without it.
    clusters: Vec<Cluster>,
    is_alive: bool,
}

pub(super) fn run(change: &Change<'_>, registries: &[Registry], host: &str) -> Result<(), Failure> {
    let prepared: Result<Vec<_>, _> =
        registries.iter().map(|it| Departure::prepare(change, it, host)).collect();
    let departures = prepared.map_err(|error| Failure::Failed(format!("cannot remove {host}: {error}")))?;

    let execute = || {
        departures.iter().try_for_each(Departure::hand_over)?;
        if departures.iter().any(|departure| departure.is_alive)
            && let Err(error) = apply::stop_host(change.dir, host)
        {
            eprintln!("seawall: warning: cannot stop {host}: {error}");
        }
        departures.iter().try_for_each(Departure::wait_for_release)?;
        departures.iter().try_for_each(Departure::lock_out)
    };
    execute().map_err(|error| {
        Failure::Failed(format!("{error}\nRun the same command again to finish the removal."))
    })
}

impl<'a> Departure<'a> {
    /// Makes no lasting change. Fails if the registry or a database cannot do without the host.
    fn prepare(
        change: &'a Change<'a>,
        registry: &'a Registry,
        host: &'a str,
    ) -> Result<Departure<'a>, Failure> {
        registry.avoid(host);
        let peer_address = registry.peer_address(host);
        let addresses = addresses_of(registry, host)?;
        let mut is_alive = check_quorum(registry, host)?;

        let mut own = change.old.patroni_clusters(&registry.dcs);
        own.retain(|cluster| cluster.members.iter().any(|member| member.host == host));
        let mut clusters = change.new.patroni_clusters(&registry.dcs);
        clusters.retain(|cluster| own.iter().any(|old| old.scope == cluster.scope));
        for cluster in &clusters {
            let state = PatroniState::read(registry, cluster)?;
            state.check_departure(host)?;
            is_alive |= state.has_member(host);
        }

        // No such key exists. This fails, before the host is stopped, if the token could not write its tombstone.
        registry.delete_key(&removed::server_key("none"))?;
        for cluster in &clusters {
            patroni_state::confirm_primary(registry, cluster, host)?;
        }
        Ok(Departure { change, registry, host, peer_address, addresses, clusters, is_alive })
    }

    fn hand_over(&self) -> Result<(), Failure> {
        let old = &self.change.old;
        for cluster in &self.clusters {
            patroni_state::move_primary(self.registry, cluster, self.host, old.region_name(self.host))?;
            patroni_state::resize(self.registry, old, cluster)?;
        }
        // The old majority may need the host for this. It goes on serving as a learner.
        if self.is_alive { self.remove_vote() } else { Ok(()) }
    }

    fn wait_for_release(&self) -> Result<(), Failure> {
        for cluster in &self.clusters {
            patroni_state::wait_for_release(self.registry, cluster, self.host)?;
        }
        Ok(())
    }

    fn lock_out(&self) -> Result<(), Failure> {
        let registry = self.registry;
        let tombstone = json!({ "addresses": self.addresses }).to_string();
        registry.put_key(&removed::server_key(&self.peer_address), tombstone.clone())?;
        // A host that has restarted meanwhile has its vote back.
        self.remove_vote()?;
        self.revoke_tokens()?;

        for cluster in &self.clusters {
            registry.put_key(&removed::patroni_key(&cluster.scope, self.host), tombstone.clone())?;
            registry.delete_key(&cluster.key(&format!("members/{}", self.host)))?;
        }
        repeat_until(&format!("{registry} lists no instance on {}", self.host), || self.deregister())?;
        repeat_until(&format!("{registry} drops {}; stop it", self.host), || {
            Ok(registry.list("/v1/agent/members")?.iter().all(|member| !is_server(member, self.host)))
        })?;
        self.remove_node()
    }

    fn remove_vote(&self) -> Result<(), Failure> {
        repeat_until(&format!("{} has no vote in {}", self.host, self.registry), || {
            let voters = voters(self.registry)?;
            let Some(voter) = voters.iter().find(|voter| is_voter(voter, self.registry, self.host)) else {
                return Ok(true);
            };
            let path = format!("/v1/agent/force-leave/{}", encode_segment(text(&voter["ID"])));
            self.registry.write(&Request::put(&path, "")).map(|_| false)
        })
    }

    fn revoke_tokens(&self) -> Result<(), Failure> {
        let model = self.change.model(Role::Seawall, self.host);
        let file = directory::read(&self.change.current(Role::Seawall, &model).join(host::TOKENS))?;
        let mut known: Vec<Token> = file.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
        known.extend(self.registry.tokens()?);

        let mut own = known.into_iter().filter(|token| tokens::belongs_to(token, self.host));
        own.try_for_each(|token| self.registry.put_token(&tokens::revoked(token)))
    }

    /// Deregisters the instances at the host's addresses, which self-preservation would keep. True if there were none.
    fn deregister(&self) -> Result<bool, Failure> {
        let services = self.registry.get("/v1/catalog/services")?;
        let names = services.as_object().into_iter().flat_map(|services| services.keys());

        let mut is_gone = true;
        // The leader keeps the service `consul` itself.
        for name in names.filter(|name| *name != "consul") {
            for instance in self.registry.list(&format!("/v1/catalog/service/{}", encode_segment(name)))? {
                let field = if instance["ServiceAddress"] == "" { "Address" } else { "ServiceAddress" };
                if self.addresses.contains(text(&instance[field])) {
                    let body = json!({ "Node": instance["Node"], "ServiceID": instance["ServiceID"] });
                    self.registry.write(&Request::put("/v1/catalog/deregister", body.to_string()))?;
                    is_gone = false;
                }
            }
        }
        Ok(is_gone)
    }

    /// Keeps a node that has sessions or services of other machines: Patroni's lease may be among them.
    fn remove_node(&self) -> Result<(), Failure> {
        let name = encode_segment(self.host);
        let node = self.registry.get(&format!("/v1/catalog/node/{name}"))?;
        let is_empty = node["Services"].as_object().is_some_and(|services| services.is_empty());
        if is_empty && self.registry.list(&Request::node_sessions(self.host).path)?.is_empty() {
            let body = json!({ "Node": self.host });
            self.registry.write(&Request::put("/v1/catalog/deregister", body.to_string()))?;
        }
        Ok(())
    }
}

/// A dead host's name may no longer resolve, so its server's record and an earlier attempt's tombstone count too.
fn addresses_of(registry: &Registry, host: &str) -> Result<BTreeSet<String>, Failure> {
    let ips = registry.resolve(host)?;
    let mut addresses: BTreeSet<String> =
        ips.iter().filter(|ip| !ip.is_loopback()).map(ToString::to_string).collect();
    addresses.insert(host.to_owned());

    let key = removed::server_key(&registry.peer_address(host));
    for tombstone in registry.keys(&key)?.iter().filter(|entry| entry.key == key) {
        let tombstone: Value = serde_json::from_slice(&tombstone.value).unwrap_or_default();
        let known = tombstone["addresses"].as_array().into_iter().flatten();
        addresses.extend(known.map(|address| text(address).to_owned()));
    }

    let servers = registry.list("/v1/catalog/service/consul")?;
    let is_own = |server: &&Value| server["ServiceMeta"]["seawall-member-name"] == host;
    addresses.extend(servers.iter().filter(is_own).map(|server| text(&server["Address"]).to_owned()));
    // The address may have passed to another host.
    for other in servers.iter().filter(|server| !is_own(server)) {
        addresses.remove(text(&other["Address"]));
    }
    Ok(addresses)
}

/// Fails unless a majority of the remaining voters is alive. Returns whether `host` is.
fn check_quorum(registry: &Registry, host: &str) -> Result<bool, Failure> {
    let mut alive = registry.list("/v1/agent/members")?;
    alive.retain(|member| member["Status"] == ALIVE);
    let mut remaining = voters(registry)?;
    remaining.retain(|voter| !is_voter(voter, registry, host));

    let has_failed = |voter: &&Value| alive.iter().all(|member| member["Tags"]["id"] != voter["ID"]);
    let failed: Vec<&str> = remaining.iter().filter(has_failed).map(|voter| text(&voter["Node"])).collect();
    if failed.len() * 2 >= remaining.len() {
        return Err(Failure::Failed(format!(
            "{registry} would lose its majority; first start or remove its failed servers: {}",
            crate::cmd::terminal::escape(&failed.join(", "))
        )));
    }
    Ok(alive.iter().any(|member| is_server(member, host)))
}

fn voters(registry: &Registry) -> Result<Vec<Value>, Failure> {
    // The configuration is the server's own view. A consistent read brings that up to date.
    registry.get("/v1/catalog/services?consistent")?;
    let configuration = registry.get("/v1/operator/raft/configuration")?;
    Ok(configuration["Servers"].as_array().cloned().unwrap_or_default())
}

fn is_voter(voter: &Value, registry: &Registry, host: &str) -> bool {
    voter["Address"] == registry.peer_address(host)
}

fn is_server(member: &Value, host: &str) -> bool {
    member["Tags"]["role"] == "consul" && (member["Addr"] == host || member["Name"] == host)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
