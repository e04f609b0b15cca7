//! The RESP server over real sockets.

use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use seawall_net::listeners::WriteAccess;
use seawall_net::resp::Limits;
use seawall_net::resp::decoder;
use seawall_testkit::wait::eventually;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{RawClient, SHORT, TestServer, command};
use crate::HANG;

async fn start() -> (TestServer, RawClient) {
    let server = TestServer::start(Limits::default()).await;
    let peer = server.connect().await;
    (server, peer)
}

/// Encodes commands whose arguments are separated by spaces.
fn pipeline(lines: &[&str]) -> Vec<u8> {
    lines.iter().flat_map(|line| command(&line.split(' ').collect::<Vec<_>>())).collect()
}

/// Sends a command, then releases `permits`. Returns the number of commands that the server ran before it.
async fn commands_processed(server: &TestServer, peer: &mut RawClient, permits: usize) -> usize {
    peer.send("INFO stats\r\n").await;
    server.release.add_permits(permits);
    loop {
        if let Some(count) = peer.line().await.strip_prefix("total_commands_processed:") {
            return count.parse().unwrap();
        }
    }
}

fn has_metric(server: &TestServer, line: &str) -> bool {
    server.host.metrics.encode().lines().any(|actual| actual == line)
}

async fn wait_for_metric(server: &TestServer, line: &str) {
    let poll = async {
        while !has_metric(server, line) {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    tokio::time::timeout(HANG, poll)
        .await
        .unwrap_or_else(|_| panic!("{line}\n{}", server.host.metrics.encode()));
}

#[tokio::test]
async fn replies_stay_in_order_with_deferred_commands() {
    let (server, mut peer) = start().await;
    peer.send(pipeline(&["shelf.fast a", "SHELF.SLOW b", "shelf.fast c", "shelf.slow d", "ping", "nosuch"]))
        .await;
    // Both deferred commands run concurrently.
    server.release.add_permits(2);
    peer.expect_bytes(
        "$1\r\na\r\n$1\r\nb\r\n$1\r\nc\r\n$1\r\nd\r\n+PONG\r\n\
         -ERR unknown command 'nosuch', with args beginning with: \r\n",
    )
    .await;
}

#[tokio::test]
async fn ready_replies_are_sent_before_deferred_ones() {
    let (server, mut peer) = start().await;
    // One more than the limit of concurrent deferred commands.
    peer.send([command(&["shelf.fast", "a"]), command(&["shelf.slow", "b"]).repeat(65)].concat()).await;
    peer.expect_bytes("$1\r\na\r\n").await;
    server.release.add_permits(64);
    peer.expect_bytes("$1\r\nb\r\n".repeat(64)).await;
}

#[tokio::test]
async fn command_on_a_connection_that_was_reset_is_not_run() {
    let server = TestServer::start(Limits::default()).await;
    server.release.add_permits(2);

    // The server accepts on this thread, so it reads nothing until the next `await`.
    for linger in [Some(Duration::ZERO), None] {
        let mut client = std::net::TcpStream::connect(server.addr).unwrap();
        client.write_all(&command(&["shelf.put", "x"])).unwrap();
        socket2::SockRef::from(&client).set_linger(linger).unwrap();
    }

    wait_for_metric(&server, "seawall_test_resp_connections_total 2").await;
    wait_for_metric(&server, "seawall_test_resp_open 0").await;
    assert_eq!(server.release.available_permits(), 1, "each write takes a permit");
}

#[tokio::test]
async fn writes_are_ordered_against_other_commands() {
    let (server, mut peer) = start().await;
    let commands = ["shelf.slow a", "shelf.put x", "shelf.log", "shelf.put y", "shelf.fast b", "shelf.log"];
    peer.send(pipeline(&commands)).await;
    server.release.add_permits(1);
    peer.expect_bytes("$1\r\na\r\n").await;
    server.release.add_permits(1);
    peer.expect_bytes("+OK\r\n*1\r\n$1\r\nx\r\n").await;
    server.release.add_permits(1);
    peer.expect_bytes("+OK\r\n$1\r\nb\r\n*2\r\n$1\r\nx\r\n$1\r\ny\r\n").await;
    // Each connection has its own state.
    let mut other = server.connect().await;
    other.send(command(&["shelf.log"])).await;
    other.expect_bytes("*0\r\n").await;
}

#[tokio::test]
async fn deferred_commands_beyond_the_limit_all_complete() {
    let (server, mut peer) = start().await;
    let names: Vec<_> = (0..500).map(|n| format!("name-{n}")).collect();
    peer.send(names.iter().map(|name| command(&["shelf.slow", name])).collect::<Vec<_>>().concat()).await;
    server.release.add_permits(500);
    for name in names {
        peer.expect_bytes(format!("${}\r\n{name}\r\n", name.len())).await;
    }
}

#[tokio::test]
async fn commands_can_be_large_or_arrive_bytewise() {
    let (_server, mut peer) = start().await;
    for byte in command(&["shelf.fast", "hello"]).iter().chain(b"PING\r\n") {
        peer.send([*byte]).await;
    }
    peer.expect_bytes("$5\r\nhello\r\n+PONG\r\n").await;
    let large = "x".repeat(1_000_000);
    peer.send([command(&["shelf.fast", &large]), command(&["ping"])].concat()).await;
    peer.expect_bytes(format!("$1000000\r\n{large}\r\n+PONG\r\n")).await;
}

#[tokio::test]
async fn long_pipeline_can_be_sent_before_reading() {
    let (server, mut peer) = start().await;
    let request = command(&["shelf.long", "200"]);
    // 5 MB of requests and 21 MB of replies; the client reads only after sending everything.
    peer.send(request.repeat(100_000)).await;
    peer.expect_bytes(format!("$200\r\n{}\r\n", "x".repeat(200)).repeat(100_000)).await;
    wait_for_metric(&server, "seawall_test_resp_commands_total 100000").await;
}

#[tokio::test]
async fn client_that_does_not_read_is_disconnected() {
    let limits = Limits { unsent_max: 1 << 20, ..Limits::default() };
    let server = TestServer::start(limits).await;
    let mut peer = server.connect().await;
    let mut other = server.connect().await;
    // The kernel buffers a few megabytes, and the server one more.
    for _ in 0..1000 {
        if peer.0.write_all(&command(&["shelf.long", "100000"])).await.is_err() {
            break;
        }
    }
    wait_for_metric(&server, "seawall_test_resp_cut_total{reason=\"unsent\"} 1").await;
    wait_for_metric(&server, "seawall_test_resp_open 1").await;
    other.send("INFO clients\r\n").await;
    let info =
        [other.line().await, other.line().await, other.line().await, other.line().await, other.line().await];
    assert!(info.contains(&"client_unsent_bytes:0".to_owned()), "{info:?}");
}

#[tokio::test]
async fn protocol_error_is_the_last_reply() {
    let (server, mut peer) = start().await;
    peer.send([&command(&["shelf.slow", "a"])[..], b"*x\r\nPING\r\n"].concat()).await;
    server.release.add_permits(1);
    peer.expect_close("$1\r\na\r\n-ERR Protocol error: invalid multibulk length\r\n").await;
    let limits = decoder::Limits { args_max: 10, request_max: 100 };
    let server = TestServer::start(Limits { request: limits, ..Limits::default() }).await;
    let mut peer = server.connect().await;
    peer.send(command(&["shelf.fast", &"x".repeat(100)])).await;
    peer.expect_close("-ERR Protocol error: invalid bulk length\r\n").await;
    wait_for_metric(&server, "seawall_test_resp_cut_total{reason=\"protocol\"} 1").await;
}

#[tokio::test]
async fn connection_over_the_limit_gets_an_error() {
    let server = TestServer::start(Limits { connections_max: 1, ..Limits::default() }).await;
    let mut first = server.connect().await;
    first.send("PING\r\n").await;
    first.expect_bytes("+PONG\r\n").await;
    server.connect().await.expect_close("-ERR max number of clients reached\r\n").await;
    first.send("QUIT\r\n").await;
    first.expect_close("+OK\r\n").await;
    wait_for_metric(&server, "seawall_test_resp_open 0").await;
    let mut next = server.connect().await;
    next.send("PING\r\n").await;
    next.expect_bytes("+PONG\r\n").await;
}

#[tokio::test]
async fn idle_timeout_closes_only_idle_connections() {
    let server = TestServer::start(Limits { idle_max: SHORT, ..Limits::default() }).await;
    let idle = server.connect().await;
    let clock = &server.host.clock;
    let begin = clock.now();
    let mut busy = server.connect().await;
    let keep_alive = async {
        let mut last = begin;
        while clock.now().since(begin) < 5 * SHORT {
            let sent_at = clock.now();
            if !busy.ping().await {
                // Only acceptable if the test itself was stalled for the idle timeout.
                let silence = clock.now().since(last);
                assert!(silence >= SHORT, "closed after {silence:?}");
                break;
            }
            last = sent_at;
            tokio::time::sleep(SHORT / 10).await;
        }
    };
    tokio::join!(idle.expect_close(""), keep_alive);
    busy.expect_close("").await;
    wait_for_metric(&server, "seawall_test_resp_cut_total{reason=\"idle\"} 2").await;
}

#[tokio::test]
async fn waiting_for_a_reply_is_not_idle() {
    // A client that stalls before either command really is idle. Such a round is repeated.
    eventually("the connection outlasts the wait", async || {
        let server = TestServer::start(Limits { idle_max: SHORT, ..Limits::default() }).await;
        let mut peer = server.connect().await;
        peer.send(command(&["shelf.slow", "a"])).await;
        tokio::time::sleep(2 * SHORT).await;
        server.release.add_permits(1);
        let mut reply = [0; 7];
        if peer.0.read_exact(&mut reply).await.is_err() || !peer.ping().await {
            return false;
        }
        assert_eq!(&reply, b"$1\r\na\r\n");
        peer.expect_close("").await;
        true
    })
    .await;
}

#[tokio::test]
async fn long_pipeline_does_not_starve_other_clients() {
    // A connection yields after 1,024 commands, and gets another turn whenever the client waits for its socket.
    const MANY: usize = 8000;
    let server = TestServer::start(Limits::default()).await;
    let (mut first, mut second, mut third) =
        (server.connect().await, server.connect().await, server.connect().await);
    assert!(first.ping().await && second.ping().await && third.ping().await);
    // The stall lets all input arrive first. Each command is deferred but completes immediately.
    third.send(command(&["shelf.stall"])).await;
    first.send("shelf.slow a\r\n".repeat(MANY)).await;
    let before = commands_processed(&server, &mut second, MANY + 1).await;
    assert!(before < MANY / 2, "{before} came first");
}

#[tokio::test]
async fn large_replies_do_not_starve_other_clients() {
    const MANY: usize = 20;
    let server = TestServer::start(Limits::default()).await;
    let (mut first, mut second) = (server.connect().await, server.connect().await);
    assert!(first.ping().await && second.ping().await);
    let request = pipeline(&["shelf.stall", "shelf.long 300000"]);
    first.send(request.repeat(MANY)).await;
    tokio::time::sleep(SHORT / 2).await;
    let before = commands_processed(&server, &mut second, 1).await;
    assert!(before < MANY, "{before} came first");
}

#[tokio::test]
async fn request_arriving_as_draining_starts_is_served() {
    let server = TestServer::start(Limits::default()).await;
    let (mut busy, mut last_client) = (server.connect().await, server.connect().await);
    assert!(busy.ping().await && last_client.ping().await);
    // Draining starts a second after the stop, while the event loop is stalled, and then a request arrives.
    busy.send(command(&["shelf.stall"])).await;
    server.host.tasks.stop(HANG);
    tokio::time::sleep(SHORT * 12).await;
    last_client.send("PING\r\n").await;
    server.release.add_permits(1);
    last_client.expect_close("+PONG\r\n").await;
}

#[tokio::test]
async fn stop_finishes_deferred_commands_and_closes_idle_clients() {
    let server = TestServer::start(Limits::default()).await;
    let idle = server.connect().await;
    let mut waiting = server.connect().await;
    waiting.send(command(&["shelf.slow", "a"])).await;
    wait_for_metric(&server, "seawall_test_resp_commands_total 1").await;
    server.host.tasks.stop(HANG);
    idle.expect_close("").await;
    server.release.add_permits(1);
    waiting.expect_close("$1\r\na\r\n").await;
    assert_eq!(server.drained.await.unwrap().left, 0);
}

#[tokio::test]
async fn panic_closes_only_its_connection() {
    let (server, mut peer) = start().await;
    let mut other = server.connect().await;
    // The reply buffered before the panic must not leak to the other connection.
    peer.send(pipeline(&["shelf.fast a", "shelf.panic"])).await;
    peer.expect_close("").await;
    other.send("PING\r\nCLIENT LIST ID 1 2\r\n").await;
    other.expect_bytes("+PONG\r\n").await;
    other.line().await;
    let line = other.line().await;
    assert!(line.starts_with("id=2 addr=127.0.0.1:"), "{line}");
    wait_for_metric(&server, "seawall_test_resp_open 1").await;
}

#[tokio::test]
async fn deferred_command_without_a_permit_gets_tryagain() {
    let server = TestServer::with(Limits::default(), WriteAccess::Open, 1).await;
    let (mut first, mut second) = (server.connect().await, server.connect().await);
    first.send(command(&["shelf.slow", "a"])).await;
    wait_for_metric(&server, "seawall_test_resp_commands_total 1").await;
    second.send(pipeline(&["shelf.slow b", "shelf.fast c"])).await;
    second.expect_bytes("-TRYAGAIN the server is overloaded; retry in 1000 ms\r\n$1\r\nc\r\n").await;
    server.release.add_permits(1);
    first.expect_bytes("$1\r\na\r\n").await;
    // Commands served from memory are not timed.
    wait_for_metric(&server, "seawall_test_resp_wait_seconds_count 2").await;
    wait_for_metric(&server, "seawall_test_resp_failures_total 1").await;
}

#[tokio::test]
async fn exposed_port_requires_auth_only_for_writes() {
    let writes = WriteAccess::Token(Arc::from(["s3cret".to_owned()]));
    let server = TestServer::with(Limits::default(), writes, 100).await;
    server.release.add_permits(10);
    let mut peer = server.connect().await;
    peer.send(pipeline(&["shelf.fast a", "shelf.put x"])).await;
    peer.expect_bytes("$1\r\na\r\n-NOAUTH Authentication required.\r\n").await;
    peer.send("AUTH s3cre\r\nAUTH s3cret\r\nshelf.put x\r\nshelf.log\r\n").await;
    peer.expect_bytes(
        "-WRONGPASS invalid username-password pair or user is disabled.\r\n+OK\r\n+OK\r\n*1\r\n$1\r\nx\r\n",
    )
    .await;
    peer.send("RESET\r\nshelf.put x\r\nshelf.log\r\n").await;
    peer.expect_bytes("+RESET\r\n-NOAUTH Authentication required.\r\n*0\r\n").await;
}

#[tokio::test]
async fn hello_negotiates_resp3() {
    let (server, mut peer) = start().await;
    peer.send("HELLO 3 AUTH default any SETNAME bob\r\nCLIENT GETNAME\r\nCONFIG GET sav?\r\nDBSIZE\r\n")
        .await;
    peer.expect_bytes(
        "%7\r\n$6\r\nserver\r\n$5\r\nshelf\r\n$7\r\nversion\r\n$1\r\n1\r\n$5\r\nproto\r\n:3\r\n$2\r\nid\r\n:1\r\n\
         $4\r\nmode\r\n$10\r\nstandalone\r\n$4\r\nrole\r\n$6\r\nmaster\r\n$7\r\nmodules\r\n*0\r\n\
         $3\r\nbob\r\n%1\r\n$4\r\nsave\r\n$0\r\n\r\n:7\r\n",
    )
    .await;
    peer.send("HELLO\r\n").await;
    peer.expect_bytes("%7\r\n").await;
    let mut resp2 = server.connect().await;
    resp2.send("HELLO 2\r\n").await;
    resp2.expect_bytes("*14\r\n").await;
}

#[tokio::test]
async fn introspection_commands_describe_the_server() {
    let (_server, mut peer) = start().await;
    peer.send(
        "COMMAND COUNT\r\nCOMMAND INFO shelf.put nosuch\r\nCLIENT SETINFO LIB-NAME x\r\nINFO shelf\r\n",
    )
    .await;
    peer.expect_bytes(
        ":20\r\n*2\r\n*10\r\n$9\r\nshelf.put\r\n:2\r\n*1\r\n+write\r\n:0\r\n:0\r\n:0\r\n*2\r\n+@write\r\n+@slow\r\n\
         *0\r\n*0\r\n*0\r\n$-1\r\n+OK\r\n$19\r\n# Shelf\r\nboards:3\r\n\r\n",
    )
    .await;
    peer.send("COMMAND DOCS SHELF.LOG\r\nCLIENT INFO\r\n").await;
    peer.expect_bytes(
        "*2\r\n$9\r\nshelf.log\r\n*8\r\n$7\r\nsummary\r\n$0\r\n\r\n$5\r\nsince\r\n$5\r\n0.1.0\r\n$5\r\ngroup\r\n\
         $7\r\ngeneric\r\n$10\r\ncomplexity\r\n$4\r\nO(1)\r\n",
    )
    .await;
    peer.line().await;
    let line = peer.line().await;
    assert!(line.contains(" lib-name=x lib-ver=") && line.contains(" resp=2 "), "{line}");
}
