//! `seawall registry register|deregister`.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{ArgGroup, Args};
use http::StatusCode;
use seawall_cluster::registry::{RegistryApi, Request};
use seawall_registry::agent::files::{self, Check, Contents};
use serde_json::{Value, json};

use super::client::{RegistryClient, decode};
use super::positive_duration;
use crate::cmd::http::{bearer, encode_segment};
use crate::cmd::terminal::escape;
use crate::exit::Failure;

/// Of an active check without `--interval`.
const INTERVAL_DEFAULT: &str = "10s";
const REGISTER_SERVICE: &str = "/v1/agent/service/register?replace-existing-checks";

#[derive(Args)]
#[command(group(ArgGroup::new("check").args(["ttl", "http", "tcp", "grpc"]).conflicts_with("files")))]
pub(super) struct RegisterArgs {
    /// Consul's service and check definitions in JSON or HCL, or a directory of them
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
    /// Deregister the services and checks in this file or directory (repeatable)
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
    if args.files.is_empty() {
        let id = args.id.as_deref().filter(|id| !id.is_empty()).or(args.name.as_deref());
        let sent = registry.put(REGISTER_SERVICE, args.definition().to_string()).await;
        report(registry, "register", id.unwrap_or_default(), sent)?;
    } else {
        register_all(registry, &read_all(&args.files)?).await?;
    }
    Ok(ExitCode::SUCCESS)
}

async fn register_all(registry: &RegistryClient, contents: &Contents) -> Result<(), Failure> {
    if let Some(check) = contents.checks.iter().find(|check| check.is_script()) {
        return Err(Failure::Failed(format!(
            "{}: check {:?} runs a script, which the API never accepts; put the file in agent.config_dir",
            check.file.display(),
            check.spec.id
        )));
    }
    for warning in &contents.warnings {
        eprintln!("seawall: warning: {}", escape(warning));
    }

    for service in &contents.services {
        let checks = contents.checks.iter().filter(|check| check.spec.service_id == service.spec.id);
        let mut body = service.body.clone();
        body["checks"] = checks.map(|check| check.body.clone()).collect();

        let client = with_token(registry, service.token.as_deref())?;
        let sent = client.put(REGISTER_SERVICE, body.to_string()).await;
        report(registry, "register", &service.spec.id, sent)?;
    }

    for check in separate_checks(contents) {
        let client = with_token(registry, check.token.as_deref())?;
        let sent = client.put("/v1/agent/check/register", check.body.to_string()).await;
        report(registry, "register", &check.spec.id, sent)?;
    }
    Ok(())
}

pub(super) async fn deregister(
    registry: &RegistryClient,
    args: &DeregisterArgs,
) -> Result<ExitCode, Failure> {
    let contents = read_all(&args.file)?;
    let named = args.ids.iter().map(|id| (id, None));
    let defined = contents.services.iter().map(|service| (&service.spec.id, service.token.as_deref()));
    for (id, token) in named.chain(defined) {
        let client = with_token(registry, token)?;
        let sent = match &args.node {
            Some(node) => deregister_on(&client, node, id).await,
            None => deregister_here(&client, id).await,
        };
        report(registry, "deregister", id, sent)?;
    }

    for check in separate_checks(&contents) {
        let id = &check.spec.id;
        let client = with_token(registry, check.token.as_deref())?;
        let sent = match &args.node {
            Some(node) => {
                client.put("/v1/catalog/deregister", json!({"Node": node, "CheckID": id}).to_string()).await
            }
            None => client.put(&format!("/v1/agent/check/deregister/{}", encode_segment(id)), "").await,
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

/// Reads every file before anything is sent.
fn read_all(paths: &[PathBuf]) -> Result<Contents, Failure> {
    let unreadable =
        |error: files::FileError| Failure::Failed(format!("cannot read {}", escape(&error.to_string())));
    let contents = files::read(paths).map_err(unreadable)?;
    if !paths.is_empty() && contents.services.is_empty() && contents.checks.is_empty() {
        let causes = contents.warnings.iter().map(|warning| escape(warning));
        let lines: Vec<_> = ["found no service or check".to_owned()].into_iter().chain(causes).collect();
        return Err(Failure::Failed(lines.join("; ")));
    }
    Ok(contents)
}

/// The checks of the node, and of services that the files do not define.
fn separate_checks(contents: &Contents) -> impl Iterator<Item = &Check> {
    let services = &contents.services;
    contents
        .checks
        .iter()
        .filter(move |check| services.iter().all(|service| service.spec.id != check.spec.service_id))
}

/// A definition's own token replaces the command's.
fn with_token(registry: &RegistryClient, token: Option<&str>) -> Result<RegistryClient, Failure> {
    Ok(RegistryClient(match token {
        Some(token) => registry.0.with_token(Some(bearer(token, "the definition")?)),
        None => registry.0.clone(),
    }))
}

fn pair(text: &str) -> Result<(String, String), &'static str> {
    let pair = text.split_once('=').filter(|(key, _)| !key.is_empty());
    pair.map(|(key, value)| (key.to_owned(), value.to_owned())).ok_or("use KEY=VALUE")
}
