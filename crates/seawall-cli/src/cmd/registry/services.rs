//! `seawall registry services`.

use std::process::ExitCode;

use clap::Args;
use serde_json::{Value, json};

use super::client::RegistryClient;
use super::{LIST_BYTES_MAX, REQUEST_TIMEOUT, list, text};
use crate::cmd::http::encode_segment;
use crate::cmd::terminal::{print_line, table};
use crate::exit::Failure;

/// Selects among the instances of a service.
#[derive(Args)]
pub(super) struct Selection {
    /// Only instances whose checks all pass
    #[arg(long, requires = "name")]
    passing: bool,
    /// Only those with this tag (repeatable)
    #[arg(long)]
    tag: Vec<String>,
    /// Only those that match Consul's filter expression, such as 'Service.Meta.zone == "a"'
    #[arg(long, value_name = "EXPRESSION")]
    filter: Option<String>,
    /// Datacenter (default: the registry's own)
    #[arg(long, value_name = "NAME")]
    dc: Option<String>,
}

impl Selection {
    /// The query string, with a `&` after each parameter.
    fn query(&self) -> String {
        let passing = self.passing.then_some(("passing", "true"));
        let single = [("filter", &self.filter), ("dc", &self.dc)];
        let single = single.into_iter().filter_map(|(name, value)| Some((name, value.as_deref()?)));
        let all = self.tag.iter().map(|tag| ("tag", tag.as_str())).chain(single).chain(passing);
        all.map(|(name, value)| format!("{name}={}&", encode_segment(value))).collect()
    }

    pub(super) fn path(&self, service: &str) -> String {
        format!("/v1/health/service/{}?{}departed", encode_segment(service), self.query())
    }
}

pub(super) async fn run(
    registry: &RegistryClient,
    name: Option<&str>,
    selection: &Selection,
) -> Result<ExitCode, Failure> {
    let registry = registry.with_limits(REQUEST_TIMEOUT, LIST_BYTES_MAX);
    let (rows, table) = match name {
        Some(name) => {
            let instances = registry.get(&selection.path(name)).await?;
            (list(&instances).to_vec(), instance_table(&instances))
        }
        None => {
            let names = registry.get(&format!("/v1/catalog/services?{}", selection.query())).await?;
            if names == json!({}) {
                // That is also the response to a caller without a token, which this request refuses with the cause.
                registry.get("/v1/catalog/datacenters").await?;
            }

            let has_tags = |(_, tags): &(&String, &Value)| {
                selection
                    .tag
                    .iter()
                    .all(|wanted| list(tags).iter().any(|tag| text(tag).eq_ignore_ascii_case(wanted)))
            };
            let names: Vec<_> = names.as_object().into_iter().flatten().filter(has_tags).collect();
            let rows = names.iter().map(|(name, tags)| json!({"Name": name, "Tags": tags})).collect();
            (
                rows,
                table(["service", "tags"], names.iter().map(|(name, tags)| [(*name).clone(), joined(tags)])),
            )
        }
    };
    match registry.0.json {
        true => rows.iter().try_for_each(|row| registry.print(row, String::new))?,
        false => drop(print_line(&table)?),
    }
    Ok(ExitCode::SUCCESS)
}

/// Formats a response of `/v1/health/service`.
pub(super) fn instance_table(instances: &Value) -> String {
    let row = |instance: &Value| {
        let (node, service) = (&instance["Node"], &instance["Service"]);
        let has = |status: &&str| list(&instance["Checks"]).iter().any(|check| check["Status"] == *status);
        let status = ["critical", "warning"].into_iter().find(has).unwrap_or("passing");
        let host =
            Some(text(&service["Address"])).filter(|host| !host.is_empty()).unwrap_or(text(&node["Address"]));
        let address = match service["Port"].as_u64().unwrap_or(0) {
            0 => host.to_owned(),
            port if host.contains(':') && !host.starts_with('[') => format!("[{host}]:{port}"),
            port => format!("{host}:{port}"),
        };
        [
            text(&service["ID"]).to_owned(),
            text(&node["Node"]).to_owned(),
            address,
            status.to_owned(),
            joined(&service["Tags"]),
        ]
    };
    table(["id", "node", "address", "status", "tags"], list(instances).iter().map(row))
}

fn joined(tags: &Value) -> String {
    list(tags).iter().map(text).collect::<Vec<_>>().join(",")
}
