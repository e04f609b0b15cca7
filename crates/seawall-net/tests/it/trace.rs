//! The exporter against a collector that fails, and trace context in the HTTP client. The binary's tests decode the spans.

use std::sync::Arc;

use axum::routing::post;
use axum::{Extension, Router};
use bytes::Bytes;
use http::Request;
use seawall_net::admission::Admission;
use seawall_net::client::Client;
use seawall_net::clock::SystemClock;
use seawall_net::exchange::RouterOnly;
use seawall_net::host::Host;
use seawall_net::listeners::{Exposure, Listeners, Purpose};
use seawall_net::node::Node;
use seawall_net::server::{FromPeer, Limits, Server};
use seawall_net::telemetry::Scope;
use seawall_net::tls::NodeTls;
use seawall_net::trace::{Config, Context, Exporter, Tracer};
use seawall_testkit::http::receiver::Receiver;
use seawall_testkit::tls::Authority;
use seawall_testkit::wait::eventually;

use crate::{HANG, TestServer, host};

const PARENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

fn start(endpoint: String, edit: impl FnOnce(&mut Config)) -> Exporter {
    let mut config = Config::default();
    config.endpoint = endpoint;
    edit(&mut config);
    Exporter::start(&config, Arc::new(SystemClock::new())).unwrap().unwrap()
}

pub(crate) fn traced_host(collector: &Receiver) -> (Host, Exporter) {
    let (exporter, mut node) = (start(collector.url(""), |_| {}), Node::default());
    node.tracer = Some(exporter.tracer());
    (Host { listeners: Listeners::for_node(Exposure::default(), node), ..host() }, exporter)
}

fn record(tracer: &Tracer, count: usize) {
    (0..count).for_each(|_| drop(tracer.server_span("test", "operation", None)));
}

/// The spans exported, and those failed.
pub(crate) fn counts(tracer: &Tracer) -> [u64; 2] {
    let scope = Scope::new("test");
    scope.attach(tracer.metrics());
    let page = scope.encode();
    ["exported", "failed"].map(|name| {
        let prefix = format!("seawall_tracing_spans_{name}_total ");
        page.lines().find_map(|line| line.strip_prefix(&prefix)).unwrap().parse().unwrap()
    })
}

#[tokio::test]
async fn only_the_statuses_that_otlp_lists_are_retried() {
    // `partial_success { rejected_spans: 1 }`
    let partial = "\x0a\x02\x08\x01";
    let case = async |(status, body, requests, expected): (&str, &str, usize, [u64; 2])| {
        let collector = Receiver::start();
        collector.respond(status, body);
        let exporter = start(collector.url("/otlp"), |_| {});
        record(&exporter.tracer(), 1);
        let first = collector.wait_for(1).await.remove(0);
        collector.wait_for(requests).await;
        if requests > 1 {
            collector.respond("200 OK", "");
        }
        eventually(status, async || counts(&exporter.tracer()) != [0, 0]).await;
        assert_eq!(counts(&exporter.tracer()), expected, "{status}");
        assert_eq!(
            (&*first.line, first.header("content-type")),
            ("POST /otlp/v1/traces", "application/x-protobuf")
        );
        assert!(collector.requests().iter().all(|request| *request == first), "{status}");
        assert_eq!(collector.requests().len().min(2), requests, "{status}");
    };
    let cases = [
        ("200 OK", "", 1, [1, 0]),
        ("200 OK", partial, 1, [0, 1]),
        ("400 Bad Request", "", 1, [0, 1]),
        ("500 Internal Server Error", "", 1, [0, 1]),
        ("429 Too Many Requests", "", 2, [1, 0]),
        ("502 Bad Gateway", "", 2, [1, 0]),
        ("503 Service Unavailable", "", 2, [1, 0]),
        ("504 Gateway Timeout", "", 2, [1, 0]),
    ];
    futures_util::future::join_all(cases.map(case)).await;
}

#[tokio::test]
async fn headers_file_is_read_again_and_a_broken_one_is_ignored() {
    let (collector, file) = (Receiver::start(), tempfile::NamedTempFile::new().unwrap());
    let exporter = start(collector.url(""), |config| config.headers_file = file.path().into());
    for (count, text, expected) in [(1, "X-Key: new", "new"), (2, "broken", "new")] {
        std::fs::write(&file, text).unwrap();
        record(&exporter.tracer(), 1);
        assert_eq!(collector.wait_for(count).await[count - 1].header("x-key"), expected);
    }
}

#[tokio::test]
async fn https_collector_is_verified_and_gets_the_client_certificate() {
    let (ca, mut node) = (Authority::new(), Node::default());
    let files = seawall_testkit::node::files(&ca);
    node.tls = Some(NodeTls::load(files.clone(), Arc::new(SystemClock::new())).unwrap());
    let host = Host { listeners: Listeners::for_node(Exposure::default(), node), ..host() };
    let bound = host.listeners.tcp("test.listen", ([127, 0, 0, 1], 0).into(), Purpose::Proxy).unwrap();
    let url = format!("https://localhost:{}", bound.addr.port());
    let server = Server {
        exchange: Arc::new(RouterOnly),
        // Fails without a client certificate.
        general: Router::new().route("/v1/traces", post(async |_: Extension<FromPeer>, _: Bytes| ())),
        admission: Admission::new(8, &host.metrics),
        limits: Limits::default(),
        ops: None,
    };
    host.tasks.clone().critical("http", async move { _ = server.serve(bound, &host).await });
    for (has_certificate, expected) in [(true, [1, 0]), (false, [0, 1])] {
        let exporter = start(url.clone(), |config| {
            config.ca_file = ca.ca_file().into();
            if has_certificate {
                (config.cert_file, config.key_file) = (files.cert_file.clone(), files.key_file.clone());
            }
        });
        record(&exporter.tracer(), 1);
        eventually("the export ends", async || counts(&exporter.tracer()) != [0, 0]).await;
        assert_eq!(counts(&exporter.tracer()), expected);
    }
}

#[tokio::test]
async fn queued_spans_are_flushed_at_the_end() {
    let collector = Receiver::start();
    let exporter = start(collector.url(""), |config| config.spans_per_second_max = 10_000);
    let tracer = exporter.tracer();
    record(&tracer, 600);
    drop(exporter);
    assert_eq!(counts(&tracer), [600, 0]);
}

#[tokio::test]
async fn hanging_collector_stops_neither_requests_nor_the_exit() {
    let collector = Receiver::start();
    collector.hold();
    let (host, exporter) = traced_host(&collector);
    let server = TestServer::on_host(host, Limits::default(), |host| Admission::new(8, &host.metrics));
    for _ in 0..2 {
        assert!(server.get("/fast").await.ends_with("quick"));
        collector.wait_for(1).await;
    }
    let tracer = exporter.tracer();
    drop(exporter);
    assert_eq!((counts(&tracer), collector.requests().len()), ([0, 0], 1));
}

#[tokio::test]
async fn only_calls_to_peers_carry_the_context_and_background_calls_are_not_sampled() {
    let (collector, callee) = (Receiver::start(), Receiver::start());
    let (traced, exporter) = traced_host(&collector);
    let call = async |client: &Client| {
        let request = Request::get("/").header("host", "test").body(Bytes::new()).unwrap();
        client.call(callee.url("")["http://".len()..].parse().unwrap(), request, HANG, 0).await.unwrap();
        let received = callee.requests().pop().unwrap();
        ["traceparent", "tracestate"].map(|name| received.header(name).to_owned())
    };
    let span = exporter.tracer().server_span("test", "a", Context::parse([PARENT.as_bytes()], [&b"k=v"[..]]));
    let (peers, outside) =
        (Client::for_peers(&traced), Client::new(traced.clock.clone(), traced.tasks.clone()));

    let [parent, state] = span.run(call(&peers)).await;
    assert_eq!((&parent[..36], &parent[52..], &*state), (&PARENT[..36], "-01", "k=v"));
    assert_ne!(parent, PARENT);
    let [parent, state] = call(&peers).await;
    assert_eq!((&parent[52..], &*state), ("-00", ""));
    assert_eq!(span.run(call(&outside)).await, ["", ""]);
    assert_eq!(call(&Client::for_peers(&host())).await, ["", ""]);
}
