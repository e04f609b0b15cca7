//! Asks a member of a cluster for its state.

use seawall_rig::Endpoint;
use serde_json::Value as Json;

use super::api;
use crate::scenario::traffic::{TIMEOUT, Traffic};

/// Null without a response.
pub(in crate::scenario) async fn get(member: &Endpoint, path: &str) -> Json {
    let response = Traffic::connect(member.clone()).send(api::get(path), TIMEOUT).await;
    response.ok().and_then(|response| api::parse(&response).ok()).unwrap_or_default()
}

/// Reads a response of `/patroni`.
pub(in crate::scenario) fn reports_primary(status: &Json) -> bool {
    matches!(status["role"].as_str(), Some("master" | "primary")) && status["state"] == "running"
}

/// The ranges of one of `count` processes of a system. An error says why it does not serve a settled share.
pub(in crate::scenario) async fn owned_ranges(process: Endpoint, count: usize) -> Result<Vec<u64>, String> {
    let name = process.host().unwrap_or_default().to_owned();
    let mut client = Traffic::connect(process);
    let mut get = async |path| {
        let response = client.send(api::get(path), TIMEOUT).await.ok().and_then(|r| api::parse(&r).ok());
        response.ok_or_else(|| format!("{name} was not ready ({})", client.describe_attempts()))
    };
    get("/-/ready").await?;
    let report = get("/-/ownership").await?;

    let members = report["members"].as_array().map_or(&[][..], Vec::as_slice);
    let own = members.iter().find(|member| member["is_self"] == true);
    let ranges = own.and_then(|own| own["ranges"].as_array()).into_iter().flatten();
    let ranges: Vec<u64> = ranges.filter_map(Json::as_u64).collect();
    if report["is_settled"] != true || members.len() != count || ranges.is_empty() {
        return Err(format!("{name} had no settled ranges"));
    }
    Ok(ranges)
}
