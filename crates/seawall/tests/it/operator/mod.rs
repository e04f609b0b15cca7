//! The operator's collector and API, through the binary.

mod hosts;
mod kubernetes;
mod lease;

use std::net::SocketAddr;

use seawall_testkit::free_ports;
use seawall_testkit::http::receiver::Receiver;
use serde_json::{Value, json};

use crate::harness::{Site, assert_contains, assert_exit, eventually, http_get, request};

const FAST: [&str; 4] = ["--set", "operator.scrape_interval=500ms", "--set", "operator.probe_interval=200ms"];

/// Null if it is not listed.
fn instance(site: &Site, addr: SocketAddr) -> Value {
    let cluster = http_get(site.operator, "/v1/cluster").json();
    let found = cluster["instances"].as_array().unwrap().iter().find(|i| i["address"] == addr.to_string());
    found.cloned().unwrap_or_default()
}

/// The value of the first series; null without one.
fn value(site: &Site, query: &str) -> Value {
    let form = url::form_urlencoded::Serializer::new(String::new()).append_pair("query", query).finish();
    let response = request(site.operator, "POST", "/api/v1/query", "localhost", &[], form.as_bytes());
    assert_eq!(response.status, 200, "{}", response.text());
    response.json()["data"]["result"][0]["value"][1].clone()
}

#[test]
fn operator_shows_the_state_and_metrics_of_all_systems() {
    let site = Site::temporary();
    let _up = site.up_all(&FAST);
    eventually("all systems are scraped", || value(&site, "sum(up{job='seawall'})") == "7");
    assert_eq!(value(&site, "count(process_open_fds)"), "7");
    assert_eq!(value(&site, "count(process_open_fds and on (instance) seawall_process_primary == 1)"), "1");
    eventually("links is passing", || instance(&site, site.links)["passing"] == true);
    assert_eq!(instance(&site, site.links)["version"], env!("CARGO_PKG_VERSION"));

    assert_eq!(request(site.feed, "PUT", "/-/degradation", "localhost", &[], br#"{"level":2}"#).status, 200);
    eventually("the level is shown", || instance(&site, site.feed)["degradation"]["level"] == 2);
    let feed = instance(&site, site.feed);
    assert!(feed["degradation"]["reason"].as_str().is_some_and(|reason| !reason.is_empty()), "{feed}");
    eventually("the feed is shown as degraded", || instance(&site, site.feed)["health"] == "degraded");

    let cluster = http_get(site.operator, "/v1/cluster").json();
    assert_eq!(
        (&cluster["members"][0]["leader"], &cluster["lease"]),
        (&json!(true), &Value::Null),
        "{cluster}"
    );
    assert_eq!(http_get(site.registry, "/v1/kv/seawall/operator/?recurse").status, 404, "nothing acts");
    assert_eq!(http_get(site.registry, "/v1/session/list").json(), json!([]));
}

#[test]
fn query_api_has_the_results_and_errors_of_prometheus() {
    let site = Site::temporary();
    let _up = site.start(&["operator"]);
    for (target, kind, result) in [
        ("query?query=1/0&time=1.5", "scalar", json!([1.5, "+Inf"])),
        (
            "query?query=vector(0/0)&time=1970-01-01T01:00:02%2B01:00",
            "vector",
            json!([{"metric": {}, "value": [2, "NaN"]}]),
        ),
        ("query?query=nothing", "vector", json!([])),
        (
            "query_range?query=2&start=0&end=90&step=1m",
            "matrix",
            json!([{"metric": {}, "values": [[0, "2"], [60, "2"]]}]),
        ),
    ] {
        let expected = json!({"status": "success", "data": {"resultType": kind, "result": result}});
        assert_eq!(http_get(site.operator, &format!("/api/v1/{target}")).json(), expected, "{target}");
    }
    for (target, part) in [
        ("query", "missing parameter \"query\""),
        ("query?query=sum(", "invalid query at character"),
        ("query?query=up&time=1e300", "RFC 3339"),
        ("query?query=up&time=NaN", "RFC 3339"),
        ("query_range?query=up&start=9&end=1&step=1", "after its start"),
        ("query_range?query=up&start=0&end=1&step=-1", "\"step\""),
        ("query_range?query=up&start=0&end=99999999999&step=1", "11000 steps"),
    ] {
        let response = http_get(site.operator, &format!("/api/v1/{target}"));
        assert_eq!((response.status, &response.json()["errorType"]), (400, &json!("bad_data")), "{target}");
        assert_contains(response.json()["error"].as_str().unwrap(), &[part]);
    }
}

#[test]
fn operator_starts_first_and_tells_a_dead_instance_from_a_drained_one() {
    let site = Site::temporary();
    let _operator = site.in_subdirectory("operator").start(&[&["operator"][..], &FAST].concat());
    eventually("it lists only itself, and says why", || {
        let cluster = http_get(site.operator, "/v1/cluster").json();
        cluster["instances"].as_array().unwrap().len() == 1
            && cluster["error"].as_str().is_some_and(|error| error.contains(&site.registry.to_string()))
    });

    let _registry = site.in_subdirectory("registry").start(&["registry"]);
    // Only the registry knows its address.
    let start_links = || {
        let links = SocketAddr::from(([127, 0, 0, 1], free_ports(1).unwrap()[0]));
        (Site { links, ..site.clone() }.start(&["links"]), links)
    };
    let up = |links: SocketAddr| value(&site, &format!("up{{instance='{links}'}}"));
    let (mut process, links) = start_links();
    eventually("the instance is scraped", || up(links) == "1");
    process.process.terminate().unwrap();
    eventually("the drained instance is gone", || instance(&site, links).is_null() && up(links).is_null());

    process.wait_exit();
    let (mut process, links) = start_links();
    eventually("the instance is scraped", || up(links) == "1");
    process.process.kill().unwrap();
    eventually("the dead instance is down", || {
        instance(&site, links)["health"] == "down" && up(links) == "0"
    });
    assert!(instance(&site, links)["last_seen"].is_string());
    let forget = |address: &str| {
        request(site.operator, "DELETE", &format!("/v1/cluster/instances/{address}"), "localhost", &[], b"")
            .status
    };
    assert_eq!((forget(&links.to_string()), forget("nowhere:1")), (409, 404));
}

#[test]
fn token_reaches_neither_users_targets_nor_unproven_addresses() {
    let site = Site::temporary();
    let [fixed, registered, impostor, neighbour] = [(); 4].map(|()| Receiver::start());
    let address = |receiver: &Receiver| receiver.url("")["http://".len()..].parse::<SocketAddr>().unwrap();
    // Another program has the port that the configuration gives to chat, which does not run.
    let site = Site { chat: address(&neighbour), ..site };
    fixed.respond("200 OK", "orders_total{shop=\"a\"} 3\n");
    registered.respond("200 OK", "orders_total 4\n");
    let [tokens, own, file] = ["tokens", "shop.token", "seawall.toml"].map(|name| site.dir.join(name));
    std::fs::write(&tokens, "cluster-secret").unwrap();
    std::fs::write(&own, "shop-secret\n").unwrap();
    let config = format!(
        "[exposure]\ntoken_file = {tokens:?}\n[discovery]\ntoken_file = {tokens:?}\n\
         [[operator.scrape]]\njob = 'fixed'\ntargets = ['{}']\npath = '/stats'\ntoken_file = {own:?}\n\
         [[operator.scrape]]\njob = 'found'\nservice = 'shop'\n",
        address(&fixed)
    );
    std::fs::write(&file, config).unwrap();
    let _up =
        site.start(&[&["operator", "registry", "--config", file.to_str().unwrap()][..], &FAST].concat());
    for (name, receiver) in [("shop", &registered), ("links", &impostor)] {
        let service =
            json!({"Name": name, "Address": "127.0.0.1", "Port": address(receiver).port()}).to_string();
        let path = "/v1/agent/service/register";
        assert_eq!(request(site.registry, "PUT", path, "localhost", &[], service.as_bytes()).status, 200);
    }

    eventually("both jobs are scraped", || value(&site, "sum(orders_total{job=~'fixed|found'})") == "7");
    eventually("the impostor is down", || instance(&site, address(&impostor))["health"] == "down");
    assert!(instance(&site, site.chat).is_null());
    for (receiver, line, token) in [
        (&fixed, "GET /stats", "Bearer shop-secret"),
        (&registered, "GET /metrics", ""),
        (&impostor, "GET /-/ready", ""),
        (&neighbour, "GET /-/ready", ""),
    ] {
        let requests = receiver.requests();
        let is_expected = requests.iter().all(|r| r.line == line && r.header("authorization") == token);
        assert!(!requests.is_empty() && is_expected, "{requests:?}");
    }
}

#[test]
fn invalid_settings_are_each_reported() {
    let settings = [
        "operator.systems=['link']",
        "operator.scrape_interval=0s",
        "operator.scrape=[{job='seawall',targets=['http://a/'],path='x',token_file='/missing'}]",
    ];
    let args: Vec<&str> =
        ["config", "check"].into_iter().chain(settings.iter().flat_map(|s| ["--set", s])).collect();
    let keys = [
        "systems",
        "scrape_interval",
        "scrape[0].job",
        "scrape[0].targets",
        "scrape[0].path",
        "scrape[0].token_file",
    ];
    let keys = keys.map(|key| format!("operator.{key}: "));
    assert_exit(&Site::temporary().run(&args), 78, &keys.each_ref().map(String::as_str));
}
