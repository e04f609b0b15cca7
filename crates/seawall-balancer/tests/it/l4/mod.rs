//! Layer 4 listeners and the PROXY protocol.

mod config;
mod passthrough;
mod probes;
mod protection;
mod proxy_protocol;
mod tcp;
mod udp;

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command};
use std::time::Duration;

use seawall_testkit::servers::program::Program;
use serde_json::Value;

use crate::fixture::{Fixture, wait_until};

const TIMEOUT: Duration = Duration::from_secs(20);

/// A configuration with one listener for the pool `p`. Probes are off, so a backend sees only clients.
fn single(protocol: &str, listener_keys: &str, backends: &[SocketAddr], pool_keys: &str) -> String {
    let backends: Vec<_> = backends.iter().map(ToString::to_string).collect();
    format!(
        "route = []\nprobe.kind = 'none'\nconnect_timeout = '10s'\n\
         [[listener]]\nname = 'l4'\nlisten = '127.0.0.1:0'\nprotocol = '{protocol}'\npool = 'p'\n{listener_keys}\n\
         [pool.p]\nbackends = {backends:?}\n{pool_keys}\n"
    )
}

fn connect(addr: SocketAddr) -> TcpStream {
    with_timeouts(TcpStream::connect(addr).unwrap())
}

fn with_timeouts(stream: TcpStream) -> TcpStream {
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.set_write_timeout(Some(TIMEOUT)).unwrap();
    stream.set_nodelay(true).unwrap();
    stream
}

/// A backend whose connections the test itself serves.
struct Origin {
    listener: TcpListener,
    addr: SocketAddr,
}

impl Origin {
    fn new() -> Origin {
        // A reserved port keeps refusing connections after the drop.
        let listener = TcpListener::bind(seawall_testkit::free_address().unwrap()).unwrap();
        listener.set_nonblocking(true).unwrap();
        Origin { addr: listener.local_addr().unwrap(), listener }
    }

    fn accept(&self) -> TcpStream {
        accept_any(&[self]).1
    }
}

/// The next connection, and the index of the backend that got it.
fn accept_any(origins: &[&Origin]) -> (usize, TcpStream) {
    let mut accepted = None;
    wait_until("a backend gets a connection", || {
        accepted = origins.iter().enumerate().find_map(|(i, o)| Some((i, o.listener.accept().ok()?.0)));
        accepted.is_some()
    });
    accepted.map(|(i, stream)| (i, with_timeouts(stream))).unwrap()
}

#[track_caller]
fn assert_receives(stream: &mut TcpStream, expected: &[u8]) {
    let mut received = vec![0; expected.len()];
    stream.read_exact(&mut received).unwrap();
    assert_eq!(received.escape_ascii().to_string(), expected.escape_ascii().to_string());
}

#[track_caller]
fn assert_relays(from: &mut TcpStream, to: &mut TcpStream) {
    from.write_all(b"ping").unwrap();
    assert_receives(to, b"ping");
}

#[track_caller]
fn assert_closed(stream: &mut TcpStream) {
    let read = stream.read(&mut [0]).map_err(|error| error.kind());
    assert!(matches!(read, Ok(0) | Err(io::ErrorKind::ConnectionReset)), "{read:?}");
}

fn wait_for_ends(fixture: &Fixture, end: &str, count: usize) {
    let line = format!("l4_connections_total{{end=\"{end}\"}} {count}\n");
    wait_until(&line, || fixture.metrics().contains(&line));
}

/// Waits for the first line of an access log.
fn first_log_line(path: &Path) -> Value {
    wait_until("a line is logged", || std::fs::read_to_string(path).unwrap().contains('\n'));
    serde_json::from_str(std::fs::read_to_string(path).unwrap().lines().next().unwrap()).unwrap()
}

/// A third-party server, killed on drop.
struct Peer {
    child: Child,
    _dir: tempfile::TempDir,
}

impl Peer {
    /// Runs `program` in a directory that has `config` as `peer.conf`, until it listens on `addr`.
    fn start(program: Program, args: &[&str], config: &str, addr: SocketAddr) -> Peer {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("peer.conf"), config).unwrap();
        let child = Command::new(program.find().unwrap()).args(args).current_dir(&dir).spawn().unwrap();
        let peer = Peer { child, _dir: dir };
        wait_until("the peer listens", || TcpStream::connect(addr).is_ok());
        peer
    }

    fn nginx(http: &str, addr: SocketAddr) -> Peer {
        let paths =
            ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|k| format!("{k}_temp_path {k};"));
        let config = format!(
            "daemon off; master_process off; pid pid; events {{}} http {{ access_log off; {} {http} }}",
            paths.concat()
        );
        let args = ["-p", ".", "-e", "error.log", "-c", "peer.conf"];
        Peer::start(seawall_testkit::servers::program::NGINX, &args, &config, addr)
    }

    fn haproxy(sections: &str, addr: SocketAddr) -> Peer {
        let config = format!(
            "global\n maxconn 64\n nbthread 1\ndefaults\n timeout connect 20s\n timeout client 20s\n timeout server 20s\n{sections}\n"
        );
        Peer::start(Program { name: "haproxy" }, &["-db", "-f", "peer.conf"], &config, addr)
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}
