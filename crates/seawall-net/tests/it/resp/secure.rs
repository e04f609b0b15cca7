//! RESP ports with TLS and tokens, and the client for them.

use std::io::ErrorKind;
use std::sync::Arc;

use seawall_net::access::{Token, TokenFile};
use seawall_net::clock::SystemClock;
use seawall_net::host::Host;
use seawall_net::listeners::{Exposure, Listeners, WriteAccess};
use seawall_net::node::Node;
use seawall_net::resp::client::{Connection, Pipeline};
use seawall_net::resp::{Limits, Value};
use seawall_net::tls::NodeTls;
use seawall_net::transport::{Connector, Stream};
use seawall_testkit::needs;
use seawall_testkit::tls::Authority;
use seawall_testkit::wait::eventually;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::redis::Redis;
use super::{SHORT, TestServer};
use crate::{HANG, host};

const SCOPES: [&str; 4] = ["links:admin", "graph:read", "graph:write", "graph:admin"];
const NO_AUTH: &str = "-NOAUTH Authentication required.";

/// Hashed tokens, each with its scope as name and secret.
fn tokens(revoked: &str) -> TokenFile {
    let line = |scope: &str| {
        let mut token = Token::new(scope, scope, vec![scope.parse().unwrap()]);
        token.revoked = scope == revoked;
        token.to_line()
    };
    TokenFile::parse(&SCOPES.map(line).concat()).unwrap()
}

async fn serve(node: Node, writes: WriteAccess, limits: Limits) -> TestServer {
    let host = Host { listeners: Listeners::for_node(Exposure::default(), node), ..host() };
    let server = TestServer::on_host(host, limits, writes, 100).await;
    server.release.add_permits(1000);
    server
}

async fn exposed(anonymous_reads: bool) -> TestServer {
    let mut node = Node::default();
    node.anonymous_reads = anonymous_reads;
    node.tokens.set_file(tokens(""));
    serve(node, WriteAccess::Token(Arc::default()), Limits::default()).await
}

/// A loopback port, which needs tokens if there are any.
async fn encrypted(ca: &Authority, tokens: TokenFile, limits: Limits) -> TestServer {
    let mut node = Node::default();
    node.tls = Some(NodeTls::load(seawall_testkit::node::files(ca), Arc::new(SystemClock::new())).unwrap());
    node.anonymous_reads = false;
    node.tokens.set_file(tokens);
    serve(node, WriteAccess::Open, limits).await
}

async fn tls_stream(server: &TestServer) -> Stream {
    server.host.node().connector().connect(server.addr).await.unwrap()
}

/// Sends `input`, and reads until `close_notify`.
async fn exchange(mut stream: Stream, input: &[u8]) -> Vec<u8> {
    stream.write_all(input).await.unwrap();
    stream.flush().await.unwrap();
    let mut received = Vec::new();
    timeout(HANG, stream.read_to_end(&mut received)).await.unwrap().unwrap();
    received
}

#[tokio::test]
async fn each_command_needs_its_scope() {
    let commands = ["PING", "shelf.log", "shelf.put x", "CLIENT LIST"];
    for (anonymous_reads, token, expected) in [
        (false, "", ["-NOAUTH"; 4]),
        (false, "links:admin", ["-NOPERM"; 4]),
        (false, "graph:read", ["+PONG", "*0", "-NOPERM", "-NOPERM"]),
        (false, "graph:write", ["+PONG", "*0", "+OK", "-NOPERM"]),
        (false, "graph:admin", ["+PONG", "*0", "+OK", "$"]),
        (true, "", ["+PONG", "*0", "-NOAUTH", "$"]),
        (true, "links:admin", ["+PONG", "*0", "-NOPERM", "$"]),
        (true, "graph:write", ["+PONG", "*0", "+OK", "$"]),
    ] {
        let server = exposed(anonymous_reads).await;
        let mut client = server.connect().await;
        if !token.is_empty() {
            client.send(format!("AUTH {token}\r\n")).await;
            client.expect_bytes("+OK\r\n").await;
        }
        for (command, start) in commands.into_iter().zip(expected) {
            client.send(format!("{command}\r\n")).await;
            let reply = client.line().await;
            assert!(reply.starts_with(start), "{anonymous_reads} {token} {command}: {reply}");
        }
    }
}

#[tokio::test]
async fn refusals_have_the_text_of_redis() {
    needs!(REDIS);
    let (server, redis) = (exposed(false).await, Redis::start(&["--requirepass", "graph:read"]));
    let mut real = super::RawClient(tokio::net::TcpStream::connect(redis.addr).await.unwrap());
    let mut ours = server.connect().await;
    let script = "PING,HELLO 3,MULTI,AUTH wrong,AUTH ann graph:read,HELLO 3 AUTH default wrong,AUTH graph:read,\
                  AUTH wrong,PING,RESET,PING,QUIT";
    for command in script.split(',') {
        real.send(format!("{command}\r\n")).await;
        ours.send(format!("{command}\r\n")).await;
        assert_eq!(ours.line().await, real.line().await, "{command}");
    }
}

#[tokio::test]
async fn missing_scope_is_named_inside_multi_too() {
    let server = exposed(false).await;
    let mut client = server.connect().await;
    client.send("AUTH graph:read\r\nMULTI\r\nshelf.put x\r\nDISCARD\r\nshelf.log\r\n").await;
    let denied = "-NOPERM this user has no permissions to run the 'shelf.put' command (the token `graph:read` \
                  lacks the scope graph:write)";
    client.expect_bytes(format!("+OK\r\n+OK\r\n{denied}\r\n+OK\r\n*0\r\n")).await;
}

#[tokio::test]
async fn revocation_reaches_an_open_connection() {
    let server = exposed(false).await;
    let mut client = server.connect().await;
    client.send("AUTH graph:write\r\nshelf.put x\r\n").await;
    client.expect_bytes("+OK\r\n+OK\r\n").await;
    server.host.node().tokens.set_file(tokens("graph:write"));
    client.send("shelf.log\r\n").await;
    client.expect_close(format!("{NO_AUTH} (the token `graph:write` has been revoked)\r\n")).await;
    let mut client = server.connect().await;
    client.send("AUTH graph:write\r\n").await;
    let reply = client.line().await;
    assert!(reply.starts_with("-WRONGPASS ") && reply.contains("revoked"), "{reply}");
}

#[tokio::test(flavor = "multi_thread")]
async fn redis_cli_connects_by_tls_and_is_told_when_it_does_not() {
    needs!(REDIS);
    let ca = Authority::new();
    let server = encrypted(&ca, tokens(""), Limits::default()).await;
    let cli = |args: &[&str]| {
        let port = server.addr.port().to_string();
        let output =
            needs::command("redis-cli").args(["--no-auth-warning", "-p", &port]).args(args).output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap().trim().to_owned()
    };
    let tls = |args: &[&str]| cli(&[&["--tls", "--cacert", ca.ca_file().to_str().unwrap()], args].concat());
    assert_eq!(tls(&["-a", "graph:write", "shelf.put", "x"]), "OK");
    assert_eq!(tls(&["-3", "-a", "graph:read", "shelf.long", "3000000"]).len(), 3_000_000);
    assert_eq!(tls(&["shelf.log"]), NO_AUTH[1..]);
    assert!(cli(&["PING"]).starts_with("ERR this port speaks TLS"));
}

#[tokio::test]
async fn long_pipeline_over_tls_is_answered_in_order_before_close_notify() {
    let server = encrypted(&Authority::new(), TokenFile::default(), Limits::default()).await;
    let (mut input, mut expected) = (Vec::new(), Vec::new());
    // More than the sockets hold in either direction, with deferred commands in between.
    for n in 0..300 {
        let text = n.to_string().repeat(n * 70);
        input.extend(super::command(&[if n % 9 == 0 { "shelf.slow" } else { "shelf.fast" }, &text]));
        expected.extend(format!("${}\r\n{text}\r\n", text.len()).bytes());
    }
    input.extend(b"QUIT\r\n");
    expected.extend(b"+OK\r\n");
    assert!(exchange(tls_stream(&server).await, &input).await == expected);
}

#[tokio::test]
async fn tls_client_that_does_not_read_is_disconnected() {
    let limits = Limits { unsent_max: 1 << 20, ..Limits::default() };
    let server = encrypted(&Authority::new(), TokenFile::default(), limits).await;
    let mut stream = tls_stream(&server).await;
    stream.write_all("shelf.long 100000\r\n".repeat(500).as_bytes()).await.unwrap();
    stream.flush().await.unwrap();
    let is_cut = async || server.host.metrics.encode().contains(r#"resp_cut_total{reason="unsent"} 1"#);
    eventually("the client is disconnected", is_cut).await;
}

#[tokio::test]
async fn stalled_handshake_times_out() {
    let limits = Limits { idle_max: SHORT, ..Limits::default() };
    let server = encrypted(&Authority::new(), TokenFile::default(), limits).await;
    for start in [&[][..], &[22, 3]] {
        let mut client = server.connect().await;
        client.send(start).await;
        client.expect_close("").await;
    }
}

#[tokio::test]
async fn client_authenticates_and_names_the_cause_of_a_refusal() {
    needs!(REDIS);
    let server = encrypted(&Authority::new(), tokens("graph:admin"), Limits::default()).await;
    let (tls, plain, tasks) = (server.host.node().connector(), Connector::default(), &server.host.tasks);
    let connection = Connection::connect(&tls, server.addr, Some("graph:read"), HANG, tasks).await.unwrap();
    let (mut pipeline, large) = (Pipeline::new(), vec![b'x'; 500_000]);
    pipeline.command(2).arg("shelf.fast").arg(&large);
    let replies = connection.send(pipeline).await.unwrap();
    assert!(replies.values().next() == Some(Value::Text(&large)));
    drop(connection);
    eventually("the connection closes", async || server.host.metrics.encode().contains("resp_open 0")).await;

    for (connector, token, kind, cause) in [
        (&tls, None, ErrorKind::PermissionDenied, "requires a token"),
        (&tls, Some("wrong"), ErrorKind::PermissionDenied, "refused the token: WRONGPASS"),
        (&tls, Some("graph:admin"), ErrorKind::PermissionDenied, "has been revoked"),
        (&tls, Some("links:admin"), ErrorKind::PermissionDenied, "lacks the scope graph:read"),
        (&plain, None, ErrorKind::Other, "this port speaks TLS"),
    ] {
        let error = Connection::connect(connector, server.addr, token, HANG, tasks).await.unwrap_err();
        assert!(error.kind() == kind && error.to_string().contains(cause), "{error}");
    }

    let (open, redis) = (TestServer::start(Limits::default()).await, Redis::start(&[]));
    for addr in [open.addr, redis.addr] {
        Connection::connect(&plain, addr, Some("unneeded"), HANG, tasks).await.unwrap();
    }
}
