//! `seawall registry members|join|leave`.

use std::process::ExitCode;

use serde_json::{Value, json};

use super::client::RegistryClient;
use crate::cmd::http::encode_segment;
use crate::cmd::terminal::{escape, print_line};
use crate::exit::Failure;

pub(super) async fn list(registry: &RegistryClient) -> Result<ExitCode, Failure> {
    let configuration = registry.get("/v1/operator/raft/configuration").await?;
    let members = configuration["Servers"].as_array().cloned().unwrap_or_default();
    if registry.0.json {
        members.iter().try_for_each(|member| registry.print(member, String::new))?;
        return Ok(ExitCode::SUCCESS);
    }
    let text = |member: &Value, name: &str| escape(member[name].as_str().unwrap_or_default());
    let statuses = registry.get("/v1/agent/members").await?;
    let has_failed = |member: &Value| {
        let mut statuses = statuses.as_array().into_iter().flatten();
        statuses.any(|status| status["Tags"]["id"] == member["ID"] && status["Status"] != 1)
    };
    let failed = members.iter().filter(|member| has_failed(member)).count();
    let is_gossip = members.iter().all(|member| member["Voter"] == false);
    for member in &members {
        let role = match member["Leader"] == true && !is_gossip {
            _ if has_failed(member) => "  failed",
            true => "  leader",
            false => "",
        };
        let (name, address, id) = (text(member, "Node"), text(member, "Address"), text(member, "ID"));
        print_line(&format!("{name:<24} {address:<24} {id}{role}"))?;
    }
    print_line(&match members.len() {
        0 => "there is no cluster yet".to_owned(),
        nodes if is_gossip => {
            format!("{nodes} in gossip mode, {failed} gone; each takes writes")
        }
        voters if failed > 0 => {
            let spare = ((voters - 1) / 2).saturating_sub(failed);
            format!("{voters} voting, {failed} failed; {spare} more may fail")
        }
        voters => format!("{voters} voting; {} may fail", (voters - 1) / 2),
    })?;
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn join(registry: &RegistryClient, addresses: &[String]) -> Result<ExitCode, Failure> {
    for address in addresses {
        registry.put(&format!("/v1/agent/join/{}", encode_segment(address)), "").await?;
    }
    registry.print(&json!({ "told": addresses.len() }), || {
        "join requested; `seawall registry members` lists the node once it has joined".to_owned()
    })?;
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn leave(registry: &RegistryClient, node: Option<&str>) -> Result<ExitCode, Failure> {
    let path = match node {
        Some(node) => format!("/v1/agent/force-leave/{}", encode_segment(node)),
        None => "/v1/agent/leave".to_owned(),
    };
    registry.put(&path, "").await?;
    registry.print(&json!({ "left": true }), || "the node is no longer a member".to_owned())?;
    Ok(ExitCode::SUCCESS)
}
