//! RESP tests: the codec alone, the server over real sockets, and both compared with a real Redis.

mod codec;
mod differential;
mod redis;
mod secure;
mod server;
mod trace;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use seawall_net::admission::Admission;
use seawall_net::host::{Drained, Host};
use seawall_net::listeners::{Bound, WriteAccess};
use seawall_net::resp::{Command, Commands, Limits, Next, Order, Protocol, Reply, Server, Spec};
use seawall_policy::Mono;
use seawall_policy::deadline::Deadline;
use seawall_testkit::wait::eventually_blocking;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;

use crate::{HANG, host};

/// A test system with a few commands.
pub(crate) struct TestCommands {
    /// Each permit lets one deferred command complete.
    release: Arc<Semaphore>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Verb {
    /// Echoes its argument immediately.
    Fast,
    /// Echoes its argument once released.
    Slow,
    /// Appends its argument to the connection's log once released.
    Put,
    /// Returns the connection's log.
    Log,
    /// Returns the requested number of bytes.
    Long,
    /// Blocks the event loop until a permit is available and for a while after, simulating load.
    Stall,
    Panic,
}

const SPECS: &[Spec] = &[
    Spec { name: "shelf.fast", arity: 2, ..Spec::NONE },
    Spec { name: "shelf.slow", arity: 2, ..Spec::NONE },
    Spec { name: "shelf.put", arity: 2, order: Order::Write, flags: &["write"], ..Spec::NONE },
    Spec { name: "shelf.log", arity: 1, order: Order::Alone, ..Spec::NONE },
    Spec { name: "shelf.long", arity: 2, ..Spec::NONE },
    Spec { name: "shelf.stall", arity: 1, ..Spec::NONE },
    Spec { name: "shelf.panic", arity: 1, ..Spec::NONE },
];

impl Commands for TestCommands {
    type Verb = Verb;
    type Memory = Vec<Vec<u8>>;
    type Moment = ();
    type Later = (Verb, Vec<u8>);

    fn name(&self) -> (&'static str, &'static str) {
        ("shelf", "1")
    }

    fn system(&self) -> &'static str {
        "graph"
    }

    fn specs(&self) -> &'static [Spec] {
        SPECS
    }

    fn find(&self, name: &[u8]) -> Option<Verb> {
        let verbs = [Verb::Fast, Verb::Slow, Verb::Put, Verb::Log, Verb::Long, Verb::Stall, Verb::Panic];
        verbs.into_iter().find(|verb| name.eq_ignore_ascii_case(self.spec(*verb).name.as_bytes()))
    }

    fn spec(&self, verb: Verb) -> &'static Spec {
        &SPECS[verb as usize]
    }

    fn moment(&self, _: Mono, _: Deadline) {}

    fn answer(
        &self,
        verb: Verb,
        command: &Command<'_>,
        _: &(),
        log: &mut Vec<Vec<u8>>,
        reply: &mut Reply<'_>,
    ) -> Next<Self::Later> {
        let argument = command.get(1).unwrap_or_default();
        match verb {
            Verb::Slow | Verb::Put => return Next::Later((verb, argument.to_vec())),
            Verb::Fast => reply.bulk(argument),
            Verb::Long => {
                let len = String::from_utf8_lossy(argument).parse().unwrap();
                reply.bulk(&vec![b'x'; len]);
            }
            Verb::Log => {
                reply.array(log.len());
                log.iter().for_each(|entry| reply.bulk(entry));
            }
            Verb::Stall => {
                eventually_blocking("the stall is released", || self.release.available_permits() > 0);
                std::thread::sleep(SHORT);
                reply.ok();
            }
            Verb::Panic => panic!("injected panic"),
        }
        Next::Answered
    }

    async fn wait<'a>(
        &'a self,
        (_, argument): Self::Later,
        _: &'a Vec<Vec<u8>>,
        protocol: Protocol,
    ) -> Vec<u8> {
        self.release.acquire().await.unwrap().forget();
        let mut encoded = Vec::new();
        Reply::new(&mut encoded, protocol).bulk(&argument);
        encoded
    }

    async fn wait_alone<'a>(
        &'a self,
        (_, argument): Self::Later,
        log: &'a mut Vec<Vec<u8>>,
        _: Protocol,
    ) -> Vec<u8> {
        self.release.acquire().await.unwrap().forget();
        log.push(argument);
        b"+OK\r\n".to_vec()
    }

    fn size(&self) -> u64 {
        7
    }

    fn sections(&self) -> Vec<(&'static str, String)> {
        vec![("Shelf", "boards:3\r\n".to_owned())]
    }
}

pub(crate) struct TestServer {
    pub(crate) addr: SocketAddr,
    pub(crate) host: Host,
    pub(crate) release: Arc<Semaphore>,
    pub(crate) drained: oneshot::Receiver<Drained>,
}

impl TestServer {
    pub(crate) async fn start(limits: Limits) -> TestServer {
        TestServer::with(limits, WriteAccess::Open, 100).await
    }

    pub(crate) async fn with(limits: Limits, writes: WriteAccess, in_flight_max: usize) -> TestServer {
        TestServer::on_host(host(), limits, writes, in_flight_max).await
    }

    async fn on_host(host: Host, limits: Limits, writes: WriteAccess, in_flight_max: usize) -> TestServer {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let addr = listener.local_addr().unwrap();
        let release = Arc::new(Semaphore::new(0));
        let admission = Admission::new(in_flight_max, &host.metrics);
        let server = Server { commands: TestCommands { release: release.clone() }, admission, limits };
        let (drained_tx, drained) = oneshot::channel();
        let server_host = host.clone();
        host.tasks.critical("resp", async move {
            let _ = drained_tx.send(server.serve(Bound { listener, addr, writes }, &server_host).await);
        });
        TestServer { addr, host, release, drained }
    }

    pub(crate) async fn connect(&self) -> RawClient {
        RawClient(TcpStream::connect(self.addr).await.unwrap())
    }
}

pub(crate) struct RawClient(pub(crate) TcpStream);

impl RawClient {
    pub(crate) async fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.0.write_all(bytes.as_ref()).await.unwrap();
    }

    /// Asserts that exactly these bytes arrive next.
    pub(crate) async fn expect_bytes(&mut self, expected: impl AsRef<[u8]>) {
        let expected = expected.as_ref();
        let mut received = Vec::new();
        while received.len() < expected.len() && expected.starts_with(&received) {
            let mut buffer = vec![0; expected.len() - received.len()];
            let n = timeout(HANG, self.0.read(&mut buffer)).await.expect("the server hangs").unwrap();
            assert!(n > 0, "closed after {}", received.escape_ascii());
            received.extend_from_slice(&buffer[..n]);
        }
        assert_eq!(received.escape_ascii().to_string(), expected.escape_ascii().to_string());
    }

    /// Whether a PING gets a reply.
    pub(crate) async fn ping(&mut self) -> bool {
        let mut pong = [0; 7];
        self.0.write_all(b"PING\r\n").await.is_ok()
            && timeout(HANG, self.0.read_exact(&mut pong)).await.expect("the server hangs").is_ok()
    }

    /// Reads one line, without its CRLF.
    pub(crate) async fn line(&mut self) -> String {
        let mut line = Vec::new();
        while !line.ends_with(b"\r\n") {
            line.push(timeout(HANG, self.0.read_u8()).await.expect("the server hangs").unwrap());
        }
        String::from_utf8_lossy(&line[..line.len() - 2]).into_owned()
    }

    /// Asserts that the server sends exactly these bytes and then closes.
    pub(crate) async fn expect_close(mut self, expected: impl AsRef<[u8]>) {
        self.expect_bytes(expected).await;
        let mut rest = Vec::new();
        // A connection closed with unread input ends with a reset.
        drop(timeout(HANG, self.0.read_to_end(&mut rest)).await.expect("the server does not close"));
        assert!(rest.is_empty(), "unexpected trailing bytes: {}", rest.escape_ascii());
    }
}

/// Encodes a command as an array of bulk strings.
pub(crate) fn command(args: &[&str]) -> Vec<u8> {
    let mut out = format!("*{}\r\n", args.len()).into_bytes();
    for arg in args {
        out.extend_from_slice(format!("${}\r\n{arg}\r\n", arg.len()).as_bytes());
    }
    out
}

/// Short enough for a test, but longer than any operation in it.
pub(crate) const SHORT: Duration = Duration::from_millis(100);
