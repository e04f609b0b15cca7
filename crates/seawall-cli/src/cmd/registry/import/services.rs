//! Copies service instances with their nodes and checks.
//!
//! Consul's catalog has the status of an agent's checks but not their definitions, so nothing here can run them.
//! Each copy keeps its status and gets a TTL, which repeating the import renews. A node is marked in its metadata. An
//! agent that registers the node replaces its metadata, services and checks, and the import then leaves it alone.

use std::collections::{BTreeSet, HashMap};

use futures_util::{StreamExt, stream};
use seawall_cluster::registry::Request;
use serde_json::{Value, json};

use super::report::{Kind, Outcome};
use super::{Consul, Import, is_refused, refusal, send};
use crate::cmd::http::encode_segment;
use crate::cmd::registry::client::decode;
use crate::cmd::registry::{list, text};
use crate::exit::Failure;

/// The key in a node's metadata that marks it as a copy.
const MARK: &str = "seawall-imported";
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

/// The copy of one instance.
struct Plan {
    name: String,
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
        // A lookup ignores case, so it returns the instances of every spelling.
        let names = names.as_object().into_iter().flat_map(|names| names.keys());
        for name in BTreeSet::from_iter(names.map(|name| name.to_ascii_lowercase())) {
            let path = format!("/v1/health/service/{}", encode_segment(&name));
            let (theirs, ours) =
                (consul.get(&path, &mut self.report).await?, self.registry.get(&path).await?);
            let ours: HashMap<_, _> =
                list(&ours).iter().map(|instance| (identity(instance), instance)).collect();
            let plan = |new: &Value| {
                self.plan(
                    new,
                    nodes.get(&node_name(&new["Node"])).copied(),
                    ours.get(&identity(new)).copied(),
                )
            };
            let plans = list(&theirs).iter().map(plan).collect();
            self.copy_instances(plans).await?;
        }
        Ok(())
    }

    fn plan(&self, new: &Value, old_node: Option<&Value>, old: Option<&Value>) -> Plan {
        let (mut node, service) = (pick(&new["Node"], &NODE_FIELDS), pick(&new["Service"], &SERVICE_FIELDS));
        node["Meta"][MARK] = "true".into();
        let is_same = old_node.is_none_or(|old| pick(old, &NODE_FIELDS) == node)
            && old.is_none_or(|old| pick(&old["Service"], &SERVICE_FIELDS) == service);
        let outcome = match left_out(new, old_node) {
            Some(outcome) => outcome,
            None if !is_same && !self.args.overwrite => Outcome::differs(),
            None if old.is_none() => Outcome::Created,
            None if is_same => Outcome::Unchanged,
            None => Outcome::Replaced,
        };
        let checks = self.checks(new);
        let is_gone = |old: &&Value| {
            // Only copies have no type: a check that was added here stays.
            text(&old["Type"]).is_empty() && checks.iter().all(|check| check["CheckID"] != old["CheckID"])
        };
        let remove = |check: &Value| {
            ("/v1/catalog/deregister", json!({"Node": node["Node"], "CheckID": check["CheckID"]}))
        };
        let registration = json!({
            "Node": node["Node"],
            "Address": node["Address"],
            "TaggedAddresses": node["TaggedAddresses"],
            "NodeMeta": node["Meta"],
            "SkipNodeUpdate": is_same,
            "Service": service,
            "Checks": checks,
        });
        let mut requests = vec![("/v1/catalog/register", registration)];
        requests.extend(old.into_iter().flat_map(|old| list(&old["Checks"])).filter(is_gone).map(remove));
        let name = format!("{} on {}", text(&service["ID"]), text(&node["Node"]));
        Plan { name, outcome, has_checks: !checks.is_empty(), requests }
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
        let (registry, is_dry_run) = (&self.registry, self.args.dry_run);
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
        while let Some(Plan { name, outcome, has_checks, .. }) = copied.next().await.transpose()? {
            self.report.add(Kind::Instance, &name, &outcome)?;
            self.report.expiring += u64::from(is_copied(&outcome) && has_checks);
            self.report.unchecked += u64::from(is_copied(&outcome) && !has_checks);
        }
        Ok(())
    }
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
    let empty = [Value::Null, json!(""), json!(0), json!(false), json!([]), json!({})];
    let fields = names.iter().map(|name| (*name, record[*name].clone()));
    fields.filter(|(_, value)| !empty.contains(value)).collect()
}
