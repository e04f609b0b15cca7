//! Reading slices, and the watcher against a scripted server. `cargo xtask verify deploy` uses the real one.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tempfile::NamedTempFile;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch::Receiver;
use tokio::time::timeout;

use super::slices::Slices;
use super::watcher::{usable, watch_with_period};
use super::{Access, Api, ApiError, Service};
use crate::{Freshness, Instance, Snapshot};

const WAIT_MAX: Duration = Duration::from_secs(60);

fn slice(name: &str, ports: &[(&str, u16)], ips: &[&str]) -> Value {
    let ports: Vec<Value> = ports.iter().map(|(name, port)| json!({ "name": name, "port": port })).collect();
    let endpoints: Vec<Value> = ips.iter().map(|ip| json!({ "addresses": [ip] })).collect();
    json!({ "metadata": { "name": name, "resourceVersion": "2" }, "ports": ports, "endpoints": endpoints })
}

fn list(slices: &[Value]) -> Value {
    json!({ "kind": "EndpointSliceList", "metadata": { "resourceVersion": "1" }, "items": slices })
}

fn addresses(instances: &[Instance]) -> String {
    instances.iter().map(|instance| instance.addr.to_string()).collect::<Vec<_>>().join(" ")
}

fn backends(slices: &[Value], port: Option<&str>) -> Result<String, ApiError> {
    Ok(addresses(&usable(&Slices::from_list(&list(slices))?.pods(port)?)))
}

#[test]
fn names_cannot_change_the_request() {
    let path = Service::parse_prefixed("kubernetes:prod/shop:web").unwrap().slices_path("default");
    assert!(path.contains("/namespaces/prod/") && path.ends_with("%3Dshop"), "{path}");

    for text in ["", "shop:80", "shop:", "/shop", "../shop", "a/b/c", "shop&watch=1", "Shop"] {
        assert_eq!(Service::parse(text), None, "{text}");
    }
}

#[test]
fn slices_are_merged_and_each_has_its_own_port_numbers() {
    let slices = [
        slice("a", &[("admin", 9), ("http", 80)], &["127.0.0.1", "127.0.0.2"]),
        slice("b", &[("admin", 9), ("http", 80)], &["127.0.0.2"]),
        slice("c", &[("http", 81)], &["127.0.0.3"]),
        slice("d", &[("http", 80)], &["::1"]),
        json!({ "metadata": { "name": "e" }, "ports": null, "endpoints": null }),
    ];

    assert_eq!(backends(&slices, None).unwrap(), "127.0.0.1:80 127.0.0.2:80 127.0.0.3:81");
    assert_eq!(backends(&slices, Some("admin")).unwrap(), "127.0.0.1:9 127.0.0.2:9");
    assert_eq!(backends(&slices[3..], None).unwrap(), "[::1]:80");
    assert_eq!(backends(&slices[4..], Some("admin")).unwrap(), "");
    assert!(matches!(backends(&slices, Some("grpc")), Err(ApiError::NoSuchPort { .. })));
}

#[test]
fn terminating_pods_get_traffic_only_while_none_is_ready() {
    let draining = json!({ "ready": false, "serving": true, "terminating": true });
    let stopping = json!({ "ready": false, "serving": false, "terminating": true });
    let unready = json!({ "ready": false });

    for (first, second, expected) in [
        (&json!({ "ready": true }), &draining, "127.0.0.1:80"),
        (&json!({}), &unready, "127.0.0.1:80"),
        (&unready, &draining, "127.0.0.2:80"),
        (&unready, &stopping, ""),
    ] {
        let mut slice = slice("a", &[("", 80)], &["127.0.0.1", "127.0.0.2"]);
        slice["endpoints"][0]["conditions"] = first.clone();
        slice["endpoints"][1]["conditions"] = second.clone();
        assert_eq!(backends(&[slice], None).unwrap(), expected, "{first} {second}");
    }
}

/// An API server whose every response the test writes, and a watcher of it.
struct Fixture {
    listener: TcpListener,
    token: NamedTempFile,
    snapshots: Receiver<Snapshot>,
}

impl Fixture {
    async fn start(period: Duration) -> Fixture {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let token = NamedTempFile::new().unwrap();
        std::fs::write(&token, "first").unwrap();

        let url = format!("http://{}", listener.local_addr().unwrap());
        let access = Access { url, token_file: Some(token.path().to_owned()), ca_file: None };
        let api = Api::new(&access, "", &seawall_testkit::host("balancer")).unwrap();
        let snapshots = watch_with_period(Arc::new(api), Service::parse("shop").unwrap(), period);
        Fixture { listener, token, snapshots }
    }

    /// Responds to the next request, which must contain `expected`. Dropping the stream ends the response.
    async fn respond(&self, expected: &str, status: u16, body: &str) -> TcpStream {
        let (mut stream, _) = timeout(WAIT_MAX, self.listener.accept()).await.unwrap().unwrap();
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            head.push(stream.read_u8().await.unwrap().into());
        }
        assert!(head.contains(expected), "{head}");

        let response = format!("HTTP/1.1 {status} Status\r\nconnection: close\r\n\r\n{body}");
        stream.write_all(response.as_bytes()).await.unwrap();
        stream
    }

    async fn respond_to_list(&self, ip: &str) {
        self.respond("%3Dshop HTTP", 200, &list(&[slice("a", &[("", 80)], &[ip])]).to_string()).await;
    }

    async fn wait_for(&mut self, expected: &str) {
        let found = self.snapshots.wait_for(|snapshot| addresses(&snapshot.instances) == expected);
        drop(timeout(WAIT_MAX, found).await.unwrap().unwrap());
    }
}

fn event(kind: &str, object: &Value) -> String {
    format!("{}\n", json!({ "type": kind, "object": object }))
}

#[tokio::test]
async fn watch_resumes_from_its_last_version_and_lists_again_when_that_is_gone() {
    let mut fixture = Fixture::start(WAIT_MAX).await;
    fixture.respond_to_list("127.0.0.1").await;

    let added = event("ADDED", &slice("b", &[("", 80)], &["127.0.0.2"]));
    let deleted = event("DELETED", &slice("a", &[], &[]));
    let (start, end) = deleted.split_at(20);
    let mut stream = fixture.respond("resourceVersion=1 ", 200, &format!("{added}{start}")).await;
    fixture.wait_for("127.0.0.1:80 127.0.0.2:80").await;
    stream.write_all(end.as_bytes()).await.unwrap();
    fixture.wait_for("127.0.0.2:80").await;
    drop(stream);

    let bookmark = event("BOOKMARK", &json!({ "metadata": { "resourceVersion": "7" } }));
    fixture.respond("resourceVersion=2 ", 200, &bookmark).await;
    fixture.respond("resourceVersion=7 ", 200, &event("ERROR", &json!({ "code": 410 }))).await;
    fixture.respond_to_list("127.0.0.3").await;
    fixture.wait_for("127.0.0.3:80").await;
}

#[tokio::test]
async fn silence_and_errors_keep_the_pods_and_a_new_token_is_used() {
    let mut fixture = Fixture::start(Duration::from_secs(2)).await;
    fixture.respond_to_list("127.0.0.1").await;
    let _silent = fixture.respond("watch=true", 200, "").await;

    fixture.respond("%3Dshop HTTP", 200, "{}").await;
    let refusal = fixture.respond("Bearer first", 401, "").await;
    std::fs::write(&fixture.token, "second").unwrap();
    drop(refusal);

    let recovery = fixture.respond("Bearer second", 200, &list(&[]).to_string()).await;
    let kept = fixture.snapshots.borrow().clone();
    assert_eq!(addresses(&kept.instances), "127.0.0.1:80");
    assert!(matches!(kept.freshness, Freshness::Cached { .. }));

    drop(recovery);
    fixture.wait_for("").await;
}
