//! `seawall registry register|deregister`.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{ArgGroup, Args};
use http::StatusCode;
use seawall_cluster::registry::{RegistryApi, Request};
use serde_json::{Map, Value, json};

use super::client::{RegistryClient, decode};
use super::{positive_duration, text};
use crate::cmd::http::encode_segment;
use crate::cmd::terminal::escape;
use crate::exit::Failure;
use crate::input::read_text;

/// Of an active check without `--interval`.
const INTERVAL_DEFAULT: &str = "10s";

#[derive(Args)]
#[command(group(ArgGroup::new("check").args(["ttl", "http", "tcp", "grpc"]).conflicts_with("files")))]
pub(super) struct RegisterArgs {
    /// Consul's service definitions in JSON, with `service` or `services`
    #[arg(value_name = "FILE", required_unless_present = "name")]
    #[arg(conflicts_with_all = ["name", "id", "address", "port", "tag", "meta", "interval", "deregister_after"])]
    files: Vec<PathBuf>,
    /// Service name
    #[arg(long)]
    name: Option<String>,
    /// Instance id, unique on its node (default: the name)
    #[arg(long)]
    id: Option<String>,
    /// Host or IP address of the instance (default: that of the node)
    #[arg(long, value_name = "HOST")]
    address: Option<String>,
    /// Port of the instance
    #[arg(long)]
    port: Option<u16>,
    /// Tag (repeatable)
    #[arg(long)]
    tag: Vec<String>,
    /// Metadata (repeatable)
    #[arg(long, value_name = "KEY=VALUE", value_parser = pair)]
    meta: Vec<(String, String)>,
    /// Check that needs a heartbeat this often: PUT /v1/agent/check/pass/service:ID
    #[arg(long, value_name = "DURATION", value_parser = positive_duration)]
    ttl: Option<String>,
    /// Check that requests this URL
    #[arg(long, value_name = "URL")]
    http: Option<String>,
    /// Check that connects to this address
    #[arg(long, value_name = "HOST:PORT")]
    tcp: Option<String>,
    /// Check that calls gRPC's health service
    #[arg(long, value_name = "HOST:PORT[/SERVICE]")]
    grpc: Option<String>,
    /// Time between runs of an --http, --tcp or --grpc check (default: 10s)
    #[arg(long, value_name = "DURATION", value_parser = positive_duration, requires = "check", conflicts_with = "ttl")]
    interval: Option<String>,
    /// Deregister the instance once its check has been critical for this long (at least 1m)
    #[arg(long, value_name = "DURATION", value_parser = positive_duration, requires = "check")]
    deregister_after: Option<String>,
}

#[derive(Args)]
pub(super) struct DeregisterArgs {
    /// Instance ids
    #[arg(value_name = "ID", required_unless_present = "file")]
    ids: Vec<String>,
    /// Deregister the instances in this service definition file (repeatable)
    #[arg(long, value_name = "FILE")]
    file: Vec<PathBuf>,
    /// The instances' node, if they were imported or registered through the catalog
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
}

impl RegisterArgs {
    fn definition(&self) -> Value {
        let RegisterArgs { name, id, address, port, tag, ttl, http, tcp, grpc, deregister_after, .. } = self;
        let is_active = http.is_some() || tcp.is_some() || grpc.is_some();
        let check = json!({
            "TTL": ttl,
            "HTTP": http,
            "TCP": tcp,
            "GRPC": grpc,
            "Interval": is_active.then(|| self.interval.as_deref().unwrap_or(INTERVAL_DEFAULT)),
            "DeregisterCriticalServiceAfter": deregister_after,
        });
        let meta: Value = self.meta.iter().cloned().collect();
        let check = (is_active || ttl.is_some()).then_some(check);
        json!({"Name": name, "ID": id, "Address": address, "Port": port, "Tags": tag, "Meta": meta, "Check": check})
    }
}

pub(super) async fn register(registry: &RegistryClient, args: &RegisterArgs) -> Result<ExitCode, Failure> {
    let definitions = if args.files.is_empty() { vec![args.definition()] } else { read_all(&args.files)? };
    for definition in definitions {
        let sent =
            registry.put("/v1/agent/service/register?replace-existing-checks", definition.to_string()).await;
        report(registry, "register", id_of(&definition), sent)?;
    }
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn deregister(
    registry: &RegistryClient,
    args: &DeregisterArgs,
) -> Result<ExitCode, Failure> {
    let definitions = read_all(&args.file)?;
    for id in args.ids.iter().map(String::as_str).chain(definitions.iter().map(id_of)) {
        let sent = match &args.node {
            Some(node) => deregister_on(registry, node, id).await,
            None => deregister_here(registry, id).await,
        };
        report(registry, "deregister", id, sent)?;
    }
    Ok(ExitCode::SUCCESS)
}

async fn deregister_here(registry: &RegistryClient, id: &str) -> Result<Value, Failure> {
    let path = format!("/v1/agent/service/deregister/{}", encode_segment(id));
    let response = registry.execute(Request::put(&path, "")).await?;
    decode(&response).map_err(|failure| match response.status() {
        StatusCode::NOT_FOUND => Failure::Failed(format!(
            "{failure}; for an instance that was imported or is on another node, add --node NODE"
        )),
        _ => failure,
    })
}

/// Looks the instance up first: the catalog accepts an unknown id, and removes the whole node for an empty one.
async fn deregister_on(registry: &RegistryClient, node: &str, id: &str) -> Result<Value, Failure> {
    if registry.get(&format!("/v1/catalog/node/{}", encode_segment(node))).await?["Services"][id].is_null() {
        return Err(Failure::Failed(format!("the node {} has no such instance", escape(node))));
    }
    registry.put("/v1/catalog/deregister", json!({"Node": node, "ServiceID": id}).to_string()).await
}

fn report(
    registry: &RegistryClient,
    verb: &str,
    id: &str,
    sent: Result<Value, Failure>,
) -> Result<(), Failure> {
    sent.map_err(|failure| Failure::Failed(format!("cannot {verb} {}: {failure}", escape(id))))?;
    registry.print(&json!({ format!("{verb}ed"): id }), || format!("{verb}ed {}", escape(id)))
}

/// Field names may be in any case.
fn field<'a>(definition: &'a Value, name: &str) -> &'a str {
    let mut fields = definition.as_object().into_iter().flatten();
    fields.find(|(key, _)| key.eq_ignore_ascii_case(name)).map_or("", |(_, value)| text(value))
}

fn id_of(definition: &Value) -> &str {
    Some(field(definition, "id")).filter(|id| !id.is_empty()).unwrap_or(field(definition, "name"))
}

/// Reads every file before anything is sent.
fn read_all(files: &[PathBuf]) -> Result<Vec<Value>, Failure> {
    let read = |file: &Path| {
        definitions(&read_text(file)?).map_err(|cause| Failure::cannot_read(file, escape(&cause)))
    };
    Ok(files.iter().map(|file| read(file)).collect::<Result<Vec<_>, _>>()?.concat())
}

/// Also accepts the body of `/v1/agent/service/register`.
fn definitions(content: &str) -> Result<Vec<Value>, String> {
    let invalid = |error| format!("{error}; expected a service definition in JSON, not HCL");
    let file: Map<String, Value> = serde_json::from_str(content).map_err(invalid)?;
    if file.keys().any(|key| key.eq_ignore_ascii_case("name")) {
        return Ok(vec![file.into()]);
    }
    let mut found = Vec::new();
    for (key, value) in file {
        match (key.to_ascii_lowercase().as_str(), value) {
            ("service" | "services", Value::Array(list)) => found.extend(list),
            ("service" | "services", one) => found.push(one),
            _ => return Err(format!("only `service` and `services` are supported, not `{key}`")),
        }
    }
    match found.iter().position(|definition| field(definition, "name").is_empty()) {
        Some(index) => Err(format!("service {} has no name", index + 1)),
        None if found.is_empty() => Err("it defines no service".to_owned()),
        None => Ok(found),
    }
}

fn pair(text: &str) -> Result<(String, String), &'static str> {
    let pair = text.split_once('=').filter(|(key, _)| !key.is_empty());
    pair.map(|(key, value)| (key.to_owned(), value.to_owned())).ok_or("use KEY=VALUE")
}
