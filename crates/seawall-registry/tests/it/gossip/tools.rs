//! Gossip nodes with DNS, Consul's command, agents, and settings of the other mode.

use seawall_net::listeners::Listeners;
use seawall_net::node::Node;
use seawall_registry::dns::Listen;
use seawall_registry::{Config, agent};
use seawall_testkit::http;
use seawall_testkit::needs;
use seawall_testkit::servers::consul_cli::ConsulCli;
use seawall_testkit::wait::eventually;

use super::{config, joined, pair, seeds, web};
use crate::dns::client::answers;
use crate::harness::{deps, registry, registry_with};

#[tokio::test]
async fn dns_answers_for_the_instances_of_other_nodes() {
    let a = registry_with(config("a", &[])).await;
    let mut config = config("b.example", &seeds(&a).await);
    config.dns.listen = Listen::Address("127.0.0.1:0".parse().unwrap());
    let b = joined(registry_with(config).await).await;
    let dns = &b.running.endpoints[1];
    let suggested = dns.try_it.rsplit(' ').next().unwrap();
    assert_eq!(answers(dns.addr, &format!("A {suggested}")).await, "127.0.0.1");

    a.register(&web("web-1", 80, "1h")).await;
    eventually("b has it", async || answers(dns.addr, "A web.service.consul").await == "127.0.0.1").await;
    assert!(answers(dns.addr, "SRV web.service.consul").await.contains(" 80 "));
    a.put_ok("/v1/agent/check/fail/service:web-1", "").await;
    eventually("b drops it", async || answers(dns.addr, "A web.service.consul").await != "127.0.0.1").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn consul_command_works() {
    needs!(CONSUL);
    let ((a, b), server) = (pair().await, registry().await);
    let fields = |it: serde_json::Value| it.as_object().unwrap().keys().cloned().collect::<Vec<_>>();
    assert_eq!(
        fields(b.get("/v1/agent/self").await.json()),
        fields(server.get("/v1/agent/self").await.json())
    );
    assert_eq!(a.put("/v1/agent/force-leave/b", "").await.status, 400);
    let consul = ConsulCli::find();
    for (args, text) in [
        ("info", "members = 2"),
        ("members", "alive"),
        ("operator raft list-peers", "false"),
        ("catalog nodes", "127.0.0.1"),
        ("maint -enable -reason=kernel", "enabled"),
        ("maint", "kernel"),
    ] {
        let output =
            tokio::task::block_in_place(|| consul.command(b.addr).args(args.split(' ')).output()).unwrap();
        assert!(
            output.status.success() && String::from_utf8_lossy(&output.stdout).contains(text),
            "{output:?}"
        );
    }
}

#[tokio::test]
async fn agent_of_a_gossip_node_refuses_registrations() {
    let (a, dir) = (registry_with(config("a", &[])).await, tempfile::tempdir().unwrap());
    let (servers, listen) = (vec![a.addr.to_string()], "127.0.0.1:0".parse().unwrap());
    let config = agent::Config { servers, listen, node_name: "agent".into(), ..agent::Config::default() };
    let agent = agent::start(config.clone(), Config::default(), deps(dir.path(), config)).await.unwrap();
    eventually("it says why", async || agent.state.borrow().to_string().contains("gossip mode")).await;
    let (addr, body) = (agent.endpoints[0].addr, web("web-1", 80, "1h"));
    let response = http::request(addr, "PUT", "/v1/agent/service/register", "", body.as_bytes()).await;
    assert!(response.status == 400 && response.text().contains("run a gossip node"), "{}", response.text());
}

#[test]
fn settings_of_raft_mode_are_refused() {
    let mut config = config("a", &[]);
    assert_eq!(config.check(), [""; 0]);
    config.federation.datacenters.insert("dc2".into(), vec!["127.0.0.1:8599".into()]);
    (config.backup.dir, config.cluster.log_max) = ("backups".into(), 1 << 20);
    let problems = config.check();
    let keys: Vec<_> =
        problems.iter().filter_map(|problem| Some(problem.split_once(": gossip mode")?.0)).collect();
    assert_eq!(keys, ["registry.federation", "registry.backup", "registry.cluster.log_max"]);
}

#[tokio::test]
async fn cluster_key_leaves_anonymous_reads_open_in_both_modes() {
    for mut config in [config("a", &[]), Config::default()] {
        let (dir, any_port) = (tempfile::tempdir().unwrap(), "127.0.0.1:0".parse().unwrap());
        (config.listen, config.cluster.listen, config.cluster.key_file) =
            (any_port, any_port, dir.path().join("key"));
        std::fs::write(&config.cluster.key_file, "the key of this cluster").unwrap();
        let (mut deps, mut node) = (deps(dir.path(), config.clone()), Node::default());
        node.close_reads_behind_tls = true;
        let listeners = Listeners::for_node(Default::default(), node);
        deps.host.listeners = listeners.clone();
        let _running = seawall_registry::start(config, deps).await.unwrap();
        assert!(listeners.anonymous_reads());
    }
}
