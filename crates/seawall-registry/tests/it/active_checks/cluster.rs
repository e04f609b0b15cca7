//! Checks on three servers of one machine, and on a private registry.

use seawall_registry::Config;
use seawall_registry::caller::Caller;
use seawall_registry::checks::Reachability;
use seawall_registry::start::local;
use seawall_testkit::free_address;
use seawall_testkit::http::receiver::Receiver;
use seawall_testkit::wait::eventually;
use serde_json::json;

use super::{all_are, register, service};
use crate::cluster::{start_stable_cluster, wait_until};
use crate::harness::{TestRegistry, deps};

const CHECKS: &str = "/v1/health/checks/web";
/// Enough that every server gets some.
const COUNT: u64 = 60;

async fn wait_until_spread(servers: &[TestRegistry]) {
    eventually("every check has one checker, and every server has checks", async || {
        let counts: Vec<_> = servers.iter().map(|server| server.metric("checks_assigned")).collect();
        counts.iter().sum::<u64>() == COUNT && !counts.contains(&0)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stopped_checker_changes_no_status_and_its_checks_move() {
    let (_fixture, mut servers) = start_stable_cluster(3).await;
    let target = Receiver::start();
    for id in 0..COUNT {
        register(&servers[0], &id.to_string(), json!({"HTTP": target.url("/")})).await;
    }
    wait_until(&servers[1], CHECKS, |checks| all_are("passing", checks)).await;
    wait_until_spread(&servers).await;
    let before = servers[1].get(&format!("{CHECKS}?stale")).await.json();

    servers.remove(0).stop().await;
    wait_until_spread(&servers).await;
    wait_until(&servers[0], CHECKS, |checks| *checks == before).await;
    drop(target);
    wait_until(&servers[0], CHECKS, |checks| all_are("critical", checks)).await;
}

#[tokio::test]
async fn private_registry_runs_its_own_checks() {
    let (dir, config, target) = (tempfile::tempdir().unwrap(), Config::default(), Receiver::start());
    let (deps, closed) = (deps(dir.path(), ()), free_address().unwrap());
    let opened = local::open(&config, "local", None, closed, &deps.files, &deps.host).await.unwrap();
    let registry = &opened.registry;
    for body in [
        service("a", json!({"HTTP": target.url("/")})),
        json!({"Name": "b", "Checks": [{"AliasService": "a"}, {"AliasNode": "other"}]}).to_string(),
    ] {
        let (service, checks) = seawall_registry::api::bodies::service_register(body.as_bytes()).unwrap();
        registry.register_service(service, checks, false, Caller::Local).await.unwrap();
    }
    eventually("every check has its output", async || {
        let expected = ["204 No Content", "All checks passing.", "An agent cannot follow node other"];
        registry
            .agent_checks(Caller::Local)
            .iter()
            .zip(expected)
            .all(|(check, text)| check.output.contains(text))
    })
    .await;
    let targets = [target.url("").replace("http://", ""), closed.to_string()];
    eventually("only the open port is reachable", async || {
        registry.is_reachable(&targets).await == [Reachability::Reachable, Reachability::Unreachable]
    })
    .await;
}
