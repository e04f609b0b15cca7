//! Other datacenters and prepared queries through an agent.

use seawall_registry::agent;

use super::*;
use crate::dns::client::answers;

#[tokio::test]
async fn agent_follows_the_servers_to_another_datacenter_and_reports_its_loss() {
    let [dc1, dc2] = federate(["dc1", "dc2"]).await;
    dc1.reload(|config| config.federation.dns_fallback = vec!["far".into()]);
    let (dir, any_port) = (tempfile::tempdir().unwrap(), "127.0.0.1:0".parse().unwrap());
    let (servers, node_name) = (vec![dc1.addr.to_string()], "a".to_owned());
    let mut config = agent::Config { servers, node_name, listen: any_port, ..agent::Config::default() };
    config.dns.listen = Listen::Address(any_port);
    let mut deps = deps(dir.path(), config.clone());
    deps.host.seed += 1;
    let running = agent::start(config, Config::default(), deps).await.unwrap();
    let (addr, dns) = (running.endpoints[0].addr, running.endpoints[1].addr);
    let call =
        async |method, path: &str, body: &str| http::request(addr, method, path, "", body.as_bytes()).await;
    let wait_for = async |question: &str, expected: &str| {
        eventually(&format!("{question} is {expected}"), async || answers(dns, question).await == expected)
            .await;
    };

    assert_eq!(call("PUT", "/v1/kv/key?dc=dc2", "value").await.text(), "true");
    assert_eq!(call("GET", "/v1/kv/key?dc=dc2&raw", "").await.text(), "value");
    assert_eq!((dc1.get("/v1/kv/key").await.status, dc2.get("/v1/kv/key").await.status), (404, 200));

    for number in 1..=8 {
        dc1.register("web", &format!("10.1.0.{number}"), "passing").await;
    }
    assert_eq!(call("PUT", "/v1/agent/service/register", r#"{"Name":"web","Port":80}"#).await.status, 200);
    for query in [
        json!({"Name": "near", "Service": {"Service": "web", "Near": "_agent"}}),
        json!({"Name": "q", "Service": {"Service": "far", "Failover": {"NearestN": 1}}}),
    ] {
        assert_eq!(call("POST", "/v1/query", &query.to_string()).await.status, 200);
    }
    eventually("the agent's instance", async || {
        answers(dns, "A web.service.consul").await.contains("127.0.0.1")
    })
    .await;
    for _ in 0..5 {
        assert_eq!(call("GET", "/v1/query/near/execute", "").await.json()["Nodes"][0]["Node"]["Node"], "a");
        let response = crate::dns::client::ask(dns, "A near.query.consul").await;
        assert_eq!(response.answers[0].data.to_string(), "127.0.0.1");
    }
    wait_for("PTR 3.0.1.10.in-addr.arpa", "10.1.0.3.node.dc1.consul.").await;
    dc1.register("web", "10.1.0.1", "critical").await;
    eventually("the records change", async || {
        !answers(dns, "A web.service.consul").await.contains("10.1.0.1")
    })
    .await;

    dc2.register("db", "10.2.0.1", "passing").await;
    dc2.register("far", "10.2.0.1", "passing").await;
    let names = ["A far.service.dc2.consul", "A far.service.consul", "A q.query.consul"];
    for name in names {
        wait_for(name, "10.2.0.1").await;
    }
    assert!(answers(dns, "SRV far.service.consul").await.ends_with(".dc2.consul."));
    assert_eq!(answers(dns, "A db.service.consul").await, "NXDomain", "not in dns_fallback");

    dc2.silence();
    dc1.wait_for_status("dc2", "", |status| status["Status"] == "lost").await;
    for name in names {
        wait_for(name, "ServFail").await;
        assert_eq!(answers(dc1.dns, name).await, "ServFail", "{name}");
    }
    assert_eq!(dc1.get("/v1/health/service/far?passing&fallback").await.status, 500);
    assert_eq!(dc1.get("/v1/health/service/nowhere?passing&fallback").await.text(), "[]");
}
