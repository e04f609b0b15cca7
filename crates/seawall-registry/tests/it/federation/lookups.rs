//! Local first, then the nearest datacenter: health look-ups, prepared queries and DNS.

use std::net::Ipv4Addr;
use std::time::Duration;

use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use seawall_testkit::fault::{Stream, Toxic};
use seawall_testkit::http::Response;
use seawall_testkit::wait::eventually;
use serde_json::json;
use tokio::net::UdpSocket;

use super::{Datacenter, federate};
use crate::harness::{ConsulResponse, HANG};

const FALLBACK: &str = "/v1/health/service/web?passing&fallback";

/// The A records, or else the response code.
async fn resolve(datacenter: &Datacenter, name: &str) -> Result<Vec<String>, ResponseCode> {
    let mut query = Message::query();
    query.add_query(Query::query(Name::from_ascii(format!("{name}.consul.")).unwrap(), RecordType::A));
    let (socket, mut buffer) = (UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap(), [0; 512]);
    socket.send_to(&query.to_vec().unwrap(), datacenter.dns).await.unwrap();
    let length = tokio::time::timeout(HANG, socket.recv(&mut buffer)).await.unwrap().unwrap();
    let response = Message::from_vec(&buffer[..length]).unwrap();
    match response.metadata.response_code {
        ResponseCode::NoError => Ok(response.answers.iter().map(|record| record.data.to_string()).collect()),
        code => Err(code),
    }
}

async fn wait_for_address(datacenter: &Datacenter, name: &str, address: &str) {
    let has_address = async || resolve(datacenter, name).await.is_ok_and(|all| all == [address]);
    eventually(&format!("{name} is {address}"), has_address).await;
}

fn source(response: &Response) -> Option<(&str, serde_json::Value)> {
    let datacenter = response.header("x-seawall-datacenter").filter(|_| response.status == 200)?;
    Some((datacenter, response.json()[0]["Node"]["Address"].clone()))
}

#[tokio::test]
async fn look_ups_use_the_nearest_datacenter_that_has_a_healthy_instance() {
    // By name, the far one would come first.
    let [home, far, near] = federate(["home", "far", "near"]).await;
    far.proxy.set(Stream::Down, Toxic::Latency { delay: Duration::from_millis(300), jitter: Duration::ZERO });
    home.reload(|config| config.federation.dns_fallback = vec!["web".into()]);
    let query = json!({"Name": "q", "Service": {"Service": "web", "Failover": {"NearestN": 2}}}).to_string();
    assert_eq!(home.call("POST", "/v1/query", "", &query).await.status, 200);
    far.register("web", "10.3.0.1", "passing").await;
    near.register("web", "10.2.0.1", "passing").await;
    near.register("db", "10.2.0.1", "passing").await;
    home.wait_for_status("far", "", |status| status["RoundTripMs"].as_f64() >= Some(250.0)).await;
    let is_sorted =
        async || home.get("/v1/catalog/datacenters").await.json() == json!(["home", "near", "far"]);
    eventually("the nearest comes first", is_sorted).await;
    let all_lead_to = async |datacenter: &str, address: &str| {
        let is_there = async || source(&home.get(FALLBACK).await) == Some((datacenter, address.into()));
        eventually(&format!("the look-up leads to {datacenter}"), is_there).await;
        wait_for_address(&home, "web.service", address).await;
        wait_for_address(&home, "q.query", address).await;
        let is_there = async || home.get("/v1/query/q/execute").await.text().contains(address);
        eventually(&format!("the query leads to {datacenter}"), is_there).await;
    };
    all_lead_to("near", "10.2.0.1").await;
    assert_eq!(home.get("/v1/health/service/web?passing").await.text(), "[]", "a plain look-up stays local");
    assert_eq!(resolve(&home, "db.service").await, Err(ResponseCode::NXDomain), "not in dns_fallback");

    near.register("web", "10.2.0.1", "critical").await;
    all_lead_to("far", "10.3.0.1").await;
    near.register("web", "10.2.0.1", "passing").await;
    all_lead_to("near", "10.2.0.1").await;
    near.silence();
    all_lead_to("far", "10.3.0.1").await;
    home.wait_for_status("near", "", |status| status["Status"] == "lost").await;
    assert_eq!(resolve(&home, "web.service.near").await, Err(ResponseCode::ServFail));
    home.register("web", "10.1.0.1", "passing").await;
    all_lead_to("home", "10.1.0.1").await;
}

#[tokio::test]
async fn dns_reuses_a_remote_result_until_it_changes() {
    let [dc1, dc2] = federate(["dc1", "dc2"]).await;
    dc2.register("web", "10.2.0.1", "passing").await;
    wait_for_address(&dc1, "web.service.dc2", "10.2.0.1").await;
    wait_for_address(&dc1, "registry-1.node.DC2", "127.0.0.1").await;
    let reads = async || {
        dc2.metric("responses_encoded_total").await.unwrap()
            + dc2.metric("responses_shared_total").await.unwrap()
    };
    let before = reads().await;
    for round in 0..50 {
        wait_for_address(&dc1, "web.service.dc2", "10.2.0.1").await;
        assert!(resolve(&dc1, &format!("unknown-{round}.service.dc2")).await.is_err());
    }
    assert!(reads().await - before < 25.0);
    dc2.register("web", "10.2.0.2", "passing").await;
    dc2.register("web", "10.2.0.1", "critical").await;
    wait_for_address(&dc1, "web.service.dc2", "10.2.0.2").await;
    assert_eq!(resolve(&dc1, "web.service.dc3").await, Err(ResponseCode::NXDomain));
}

#[tokio::test]
async fn blocking_fallback_wakes_on_every_change_of_its_result() {
    let [dc1, dc2] = federate(["dc1", "dc2"]).await;
    let mut last = dc1.get(FALLBACK).await;
    assert_eq!(source(&last), Some(("dc1", serde_json::Value::Null)));
    for (changed, address, status, expected) in [
        (&dc2, "10.2.0.2", "passing", ("dc2", "10.2.0.2")),
        (&dc2, "10.2.0.1", "passing", ("dc2", "10.2.0.1")),
        (&dc1, "10.1.0.1", "passing", ("dc1", "10.1.0.1")),
        (&dc1, "10.1.0.1", "critical", ("dc2", "10.2.0.1")),
    ] {
        let (path, before) = (format!("{FALLBACK}&index={}&wait=10m", last.index()), last.index());
        let (woken, ()) = tokio::join!(dc1.get(&path), async {
            // One watcher is dc2's query for the summary.
            eventually("the query waits", async || dc1.metric("watchers").await >= Some(2.0)).await;
            changed.register("web", address, status).await;
        });
        assert_eq!(source(&woken), Some((expected.0, expected.1.into())), "{}", woken.text());
        assert!(woken.index() > before);
        last = woken;
    }
    let timed_out = dc1.get(&format!("{FALLBACK}&index={}&wait=50ms", last.index())).await;
    assert_eq!((timed_out.index(), timed_out.text()), (last.index(), last.text()));
}
