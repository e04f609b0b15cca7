//! Copies service instances with their nodes and checks.
//!
//! Consul's catalog has the status of an agent's checks but not their definitions, so nothing here can run them.
//! Each copy keeps its status and gets a TTL, which repeating the import renews. A node is marked in its metadata. An
//! agent that registers the node replaces its metadata, services and checks, and the import then leaves it alone.

use std::collections::{BTreeSet, HashMap, HashSet};

use futures_util::{StreamExt, stream};
use seawall_cluster::registry::Request;
use serde_json::{Value, json};

use super::ledger::Fingerprint;
use super::report::{Kind, Outcome};
use super::tables::is_empty;
use super::{Consul, Import, is_refused, refusal, send};
use crate::cmd::http::encode_segment;
use crate::cmd::registry::client::decode;
use crate::cmd::registry::{list, text};
use crate::exit::Failure;

/// The key in a node's metadata that marks it as a copy.
const MARK: &str = "seawall-imported";
const DEREGISTER: &str = "/v1/catalog/deregister";
/// Registrations in flight, so that several share one write to disk.
const CONCURRENCY: usize = 32;

const NODE_FIELDS: [&str; 4] = ["Node", "Address", "TaggedAddresses", "Meta"];
const SERVICE_FIELDS: [&str; 10] = [
    "ID",
    "Service",
    "Tags",
    "Address",
    "Port",
    "SocketPath",
    "Meta",
    "TaggedAddresses",
    "Weights",
    "EnableTagOverride",
];
const CHECK_FIELDS: [&str; 7] = ["CheckID", "Name", "Status", "Notes", "Output", "ServiceID", "Definition"];

/// The instances and checks that Consul has, by their names in the ledger.
type Listed = HashSet<(Kind, String)>;

/// The copy of one instance.
struct Plan {
    name: String,
    ledger_name: String,
    outcome: Outcome,
    has_checks: bool,
    /// Paths and bodies.
    requests: Vec<(&'static str, Value)>,
}

impl Import<'_> {
    pub(super) async fn services_from_consul(&mut self, consul: &Consul) -> Result<(), Failure> {
        let names = consul.get("/v1/catalog/services", &mut self.report).await?;
        // Every catalog has the service `consul`.
        if names.as_object().is_none_or(|names| names.is_empty()) {
            self.report.incomplete("/v1/catalog/services")?;
        }
        let nodes = self.registry.get("/v1/catalog/nodes").await?;
        let nodes: HashMap<String, &Value> =
            list(&nodes).iter().map(|node| (node_name(node), node)).collect();

        let mut listed = Listed::new();
        // A lookup ignores case, so it returns the instances of every spelling.
        let names = names.as_object().into_iter().flat_map(|names| names.keys());
        for name in BTreeSet::from_iter(names.map(|name| name.to_ascii_lowercase())) {
            let path = format!("/v1/health/service/{}?departed", encode_segment(&name));
            let (theirs, ours) =
                (consul.get(&path, &mut self.report).await?, self.registry.get(&path).await?);
            let ours: HashMap<_, _> =
                list(&ours).iter().map(|instance| (identity(instance), instance)).collect();

            let mut plans = Vec::new();
            for new in list(&theirs) {
                let node = &new["Node"];
                listed.insert((Kind::Instance, ledger_name(node, &new["Service"]["ID"])));
                for check in self.checks(new) {
                    listed.insert((Kind::Check, ledger_name(node, &check["CheckID"])));
                }
                plans.push(self.plan(
                    new,
                    nodes.get(&node_name(node)).copied(),
                    ours.get(&identity(new)).copied(),
                ));
            }
            self.copy_instances(plans).await?;
        }

        self.is_renewal_due = false;
        self.delete_instances(consul, &listed).await
    }

    fn plan(&mut self, new: &Value, old_node: Option<&Value>, old: Option<&Value>) -> Plan {
        let mut node = pick(&new["Node"], &NODE_FIELDS);
        node["Meta"][MARK] = "true".into();
        let service = pick(&new["Service"], &SERVICE_FIELDS);
        let checks = self.checks(new);

        let name = ledger_name(&node, &service["ID"]);
        let is_same_node = old_node.is_none_or(|old| pick(old, &NODE_FIELDS) == node);
        let outcome =
            left_out(new, old_node).unwrap_or_else(|| self.compare_instance(&name, new, old, is_same_node));

        let old_checks = old.map(|old| list(&old["Checks"])).unwrap_or_default();
        let mut requests = Vec::new();
        if is_copied(&outcome) {
            for check in &checks {
                self.ledger.track(Kind::Check, &ledger_name(&node, &check["CheckID"]));
            }
            if self.is_renewal_due
                || outcome.is_write()
                || !statuses(&checks).is_subset(&statuses(old_checks))
            {
                requests.push(("/v1/catalog/register", registration(&node, &service, &checks, is_same_node)));
            }
            for old in old_checks.iter().filter(|old| self.is_copied_check(&node, old)) {
                if checks.iter().all(|check| check["CheckID"] != old["CheckID"]) {
                    requests.push((DEREGISTER, json!({"Node": node["Node"], "CheckID": old["CheckID"]})));
                }
            }
        }

        Plan {
            name: label(&node, &service),
            ledger_name: name,
            outcome,
            has_checks: !checks.is_empty(),
            requests,
        }
    }

    fn compare_instance(
        &mut self,
        name: &str,
        new: &Value,
        old: Option<&Value>,
        is_same_node: bool,
    ) -> Outcome {
        if !(is_same_node || self.args.overwrite || self.ledger.is_kept()) {
            return Outcome::differs();
        }

        // A missing instance is registered again, as its agent would do.
        let may_overwrite = self.args.overwrite || old.is_none();
        let old = old.map(|old| fingerprint(&old["Service"]));
        match self.ledger.decide(Kind::Instance, name, old, fingerprint(&new["Service"]), may_overwrite) {
            Outcome::Unchanged if !is_same_node => Outcome::Replaced,
            outcome => outcome,
        }
    }

    /// A copy has no type. Only the ledger can tell it from a check that a client added through the catalog.
    fn is_copied_check(&self, node: &Value, check: &Value) -> bool {
        let is_known = self.ledger.has(Kind::Check, &ledger_name(node, &check["CheckID"]));
        text(&check["Type"]).is_empty() && (is_known || self.args.overwrite || !self.ledger.is_kept())
    }

    /// Deletes the copies of the instances that Consul no longer has.
    async fn delete_instances(&mut self, consul: &Consul, listed: &Listed) -> Result<(), Failure> {
        let mut gone = Vec::new();
        for kind in [Kind::Instance, Kind::Check] {
            let known = self.ledger.names(kind).map(|name| (kind, name.clone()));
            gone.extend(known.filter(|item| !listed.contains(item)));
        }
        if gone.is_empty() || !self.may_delete(consul).await? {
            return Ok(());
        }

        for (kind, name) in gone {
            if kind == Kind::Instance {
                self.delete_instance(&name).await?;
            }
            self.ledger.forget(kind, &name);
        }
        Ok(())
    }

    async fn delete_instance(&mut self, name: &str) -> Result<(), Failure> {
        let (node_name, id): (String, String) = serde_json::from_str(name).map_err(Failure::internal)?;
        let segment = encode_segment(&node_name);
        let found = self.registry.get(&format!("/v1/catalog/node/{segment}")).await?;
        let node = &found["Node"];
        let service = &found["Services"][&id];
        if node["Meta"][MARK].is_null() || service.is_null() {
            return Ok(());
        }
        if !self.ledger.is_copy(Kind::Instance, name, fingerprint(service)) {
            return self.report.add(Kind::Instance, &label(node, service), &Outcome::kept());
        }

        // The node goes with its last instance.
        let checks = self.registry.get(&format!("/v1/health/node/{segment}")).await?;
        let is_last = found["Services"].as_object().is_some_and(|services| services.len() == 1)
            && list(&checks).iter().all(|check| self.is_copied_check(node, check));
        let body = if is_last {
            json!({"Node": node["Node"]})
        } else {
            json!({"Node": node["Node"], "ServiceID": id})
        };

        decode(&send(&self.registry, Request::put(DEREGISTER, body.to_string())).await?)?;
        self.report.add(Kind::Instance, &label(node, service), &Outcome::Deleted)
    }

    fn checks(&self, instance: &Value) -> Vec<Value> {
        let mut checks: Vec<Value> =
            list(&instance["Checks"]).iter().map(|check| pick(check, &CHECK_FIELDS)).collect();
        if !checks.is_empty() && checks.iter().all(|check| check["ServiceID"].is_null()) {
            // The node's other instances renew its checks, also after this one has left Consul.
            let id = text(&instance["Service"]["ID"]);
            let name = "Listed by Consul at the last import";
            checks.push(json!({"CheckID": format!("service:{id}"), "Name": name, "Status": "passing", "ServiceID": id}));
        }
        for check in &mut checks {
            check["TTL"] = self.args.ttl.as_str().into();
            // Under its own id it would count as a live agent, and keep a real one from taking the node's name.
            if check["CheckID"] == "serfHealth" {
                check["CheckID"] = "imported:serfHealth".into();
            }
        }
        checks
    }

    async fn copy_instances(&mut self, plans: Vec<Plan>) -> Result<(), Failure> {
        self.ledger.save()?;

        let registry = &self.registry;
        let is_dry_run = self.args.dry_run;
        let copy = |mut plan: Plan| async move {
            for (path, body) in plan.requests.iter().filter(|_| !is_dry_run) {
                if !is_copied(&plan.outcome) {
                    break;
                }
                let response = send(registry, Request::put(path, body.to_string())).await?;
                match is_refused(&response) {
                    true => plan.outcome = Outcome::NotCopied(refusal(&response)),
                    false => drop(decode(&response)?),
                }
            }
            Ok::<Plan, Failure>(plan)
        };
        let mut copied = stream::iter(plans).map(copy).buffered(CONCURRENCY);
        while let Some(plan) = copied.next().await {
            let Plan { name, ledger_name, outcome, has_checks, .. } = plan?;
            if outcome.is_write() {
                self.ledger.confirm(Kind::Instance, &ledger_name);
            }
            self.report.add(Kind::Instance, &name, &outcome)?;
            self.report.expiring += u64::from(is_copied(&outcome) && has_checks);
            self.report.unchecked += u64::from(is_copied(&outcome) && !has_checks);
        }
        Ok(())
    }
}

fn registration(node: &Value, service: &Value, checks: &[Value], is_same_node: bool) -> Value {
    json!({
        "Node": node["Node"],
        "Address": node["Address"],
        "TaggedAddresses": node["TaggedAddresses"],
        "NodeMeta": node["Meta"],
        "SkipNodeUpdate": is_same_node,
        "Service": service,
        "Checks": checks,
    })
}

fn statuses(checks: &[Value]) -> HashSet<(&str, &str)> {
    checks.iter().map(|check| (text(&check["CheckID"]), text(&check["Status"]))).collect()
}

fn fingerprint(service: &Value) -> Fingerprint {
    Fingerprint::of_json(pick(service, &SERVICE_FIELDS))
}

/// In JSON, because both parts may contain any separator.
fn ledger_name(node: &Value, id: &Value) -> String {
    json!([node_name(node), text(id)]).to_string()
}

fn label(node: &Value, service: &Value) -> String {
    format!("{} on {}", text(&service["ID"]), text(&node["Node"]))
}

fn is_copied(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Created | Outcome::Replaced | Outcome::Unchanged)
}

fn left_out(instance: &Value, old_node: Option<&Value>) -> Option<Outcome> {
    let service = &instance["Service"];
    Some(Outcome::LeftOut(match text(&service["Kind"]) {
        _ if service["Service"] == "consul" => "one of Consul's own servers",
        kind if !matches!(kind, "" | "typical") || service["Connect"]["Native"] == true => {
            "part of Consul's service mesh"
        }
        _ if old_node.is_some_and(|node| node["Meta"][MARK].is_null()) => {
            "an agent, a server or another client has registered this node here"
        }
        _ => return None,
    }))
}

fn node_name(node: &Value) -> String {
    text(&node["Node"]).to_ascii_lowercase()
}

fn identity(instance: &Value) -> (String, &str) {
    (node_name(&instance["Node"]), text(&instance["Service"]["ID"]))
}

/// The named fields that are not empty, since servers differ in how they write an empty one.
fn pick(record: &Value, names: &[&str]) -> Value {
    let fields = names.iter().map(|name| (*name, record[*name].clone()));
    fields.filter(|(_, value)| !is_empty(value)).collect()
}
