//! `TRACEPARENT`: a trace context in front of a pipeline.

use seawall_net::listeners::WriteAccess;
use seawall_net::resp::client::{Connection, Pipeline};
use seawall_net::resp::{Limits, Value};
use seawall_testkit::http::receiver::Receiver;
use seawall_testkit::needs;

use super::TestServer;
use super::redis::Redis;
use crate::HANG;
use crate::trace::{counts, traced_host};

#[tokio::test]
async fn sampled_pipeline_gets_its_own_replies_and_one_server_span() {
    let (callers, servers) = (Receiver::start(), Receiver::start());
    let ((caller, caller_exporter), (host, exporter)) = (traced_host(&callers), traced_host(&servers));
    let traced = TestServer::on_host(host, Limits::default(), WriteAccess::Open, 100).await;
    let untraced = TestServer::start(Limits::default()).await;
    let span = caller_exporter.tracer().server_span("test", "a", None);
    let mut pipeline = Pipeline::new();
    pipeline.command(2).arg("shelf.slow").arg("a").command(2).arg("shelf.fast").arg("b");
    for server in [&traced, &untraced] {
        server.release.add_permits(2);
        let connector = caller.node().connector();
        let connection =
            Connection::connect(&connector, server.addr, None, HANG, &caller.tasks).await.unwrap();
        let sent =
            tokio::join!(span.run(connection.send(pipeline.clone())), connection.send(pipeline.clone()));
        for replies in [sent.0.unwrap(), sent.1.unwrap()] {
            assert_eq!(replies.values().collect::<Vec<_>>(), [Value::Text(b"a"), Value::Text(b"b")]);
        }
    }
    let tracer = exporter.tracer();
    drop(exporter);
    assert_eq!(counts(&tracer), [1, 0]);
    assert!(servers.requests()[0].body.contains("PIPELINE SHELF.SLOW"));
}

#[tokio::test]
async fn server_that_does_not_know_the_command_still_runs_the_pipeline() {
    needs!(REDIS);
    let (collector, redis) = (Receiver::start(), Redis::start(&[]));
    let (host, exporter) = traced_host(&collector);
    let connection =
        Connection::connect(&host.node().connector(), redis.addr, None, HANG, &host.tasks).await.unwrap();
    let mut pipeline = Pipeline::new();
    pipeline.command(2).arg("ECHO").arg("a");
    let span = exporter.tracer().server_span("test", "a", None);
    let replies = span.run(connection.send(pipeline.clone())).await.unwrap();
    assert_eq!(replies.values().collect::<Vec<_>>(), [Value::Text(b"a")]);
    pipeline.command(2).arg("INFO").arg("errorstats");
    let replies = connection.send(pipeline).await.unwrap();
    assert!(replies.values().nth(1).and_then(Value::text).unwrap().contains("errorstat_ERR:count=1"));
}

#[tokio::test]
async fn invalid_announcement_is_an_error() {
    let server = TestServer::start(Limits::default()).await;
    let mut client = server.connect().await;
    let valid = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
    for (arguments, expected) in
        [([valid, "1"], "+OK"), ([valid, "0"], "-ERR expected"), (["00", "1"], "-ERR expected")]
    {
        client.send(format!("TRACEPARENT {}\r\n", arguments.join(" "))).await;
        assert!(client.line().await.starts_with(expected), "{arguments:?}");
    }
}
