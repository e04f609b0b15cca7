//! Chat gateways as backends: sticky routing, and which failures close their WebSockets.

use std::io::{BufReader, ErrorKind, Read};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use seawall_cluster::discovery;
use seawall_policy::placement::hash;
use seawall_testkit::wait::HANG;

use crate::fixture::{Fixture, parse, wait_until};
use crate::script::Peer;

const UPGRADE: &str = "connection: upgrade\r\nupgrade: websocket\r\n";

#[derive(Clone, Copy, PartialEq, Default)]
enum Mode {
    #[default]
    Ready,
    NotReady,
    /// Connections are established and get no response, as with a stopped process.
    Silent,
    /// Connecting fails at once, as with a host that a router reports as unreachable.
    Unreachable,
}

#[derive(Default)]
struct Shared {
    mode: Mutex<Mode>,
    /// Accepted connections, which stay open in every mode.
    held: Mutex<Vec<Peer>>,
    tunnels: Mutex<Vec<Peer>>,
    probes: AtomicUsize,
}

struct Gateway {
    addr: SocketAddr,
    shared: Arc<Shared>,
}

fn peer(stream: TcpStream) -> Peer {
    stream.set_read_timeout(Some(HANG)).unwrap();
    Peer(BufReader::new(stream))
}

impl Gateway {
    fn start() -> Gateway {
        // A reserved port, so that no other test answers for an unreachable gateway.
        let listener = TcpListener::bind(seawall_testkit::free_address().unwrap()).unwrap();
        let shared = Arc::new(Shared::default());
        let gateway = Gateway { addr: listener.local_addr().unwrap(), shared: shared.clone() };
        std::thread::spawn(move || {
            for mut peer in listener.incoming().flatten().map(peer) {
                let mut head = [0; 1024];
                let len = peer.0.read(&mut head).unwrap_or(0);
                let is_probe = head[..len].starts_with(b"GET /-/ready");
                shared.probes.fetch_add(is_probe.into(), Ordering::SeqCst);
                let mode = *shared.mode.lock().unwrap();
                match mode {
                    _ if len == 0 => {}
                    Mode::Unreachable => return,
                    Mode::Silent => shared.held.lock().unwrap().push(peer),
                    Mode::NotReady => peer.send("HTTP/1.1 503 Draining\r\ncontent-length: 0\r\n\r\n"),
                    Mode::Ready if is_probe => peer.respond(""),
                    Mode::Ready if head.starts_with(b"GET /owned-by/") => {
                        let owner = String::from_utf8_lossy(head.split(|byte| *byte == b'/').nth(2).unwrap());
                        let fields = format!(
                            "seawall-owner: {owner}\r\nx-gateway: {}",
                            listener.local_addr().unwrap()
                        );
                        peer.send(&format!("HTTP/1.1 204 OK\r\nconnection: close\r\n{fields}\r\n\r\n"));
                    }
                    Mode::Ready => {
                        let mut tunnels = shared.tunnels.lock().unwrap();
                        let addr = listener.local_addr().unwrap();
                        peer.send(&format!("HTTP/1.1 101 OK\r\n{UPGRADE}x-gateway: {addr}\r\n\r\n"));
                        tunnels.push(peer);
                    }
                }
            }
        });
        gateway
    }

    fn id(&self) -> String {
        format!("{:016x}", hash::of(self.addr.to_string().as_bytes()))
    }

    fn set(&self, mode: Mode) {
        *self.shared.mode.lock().unwrap() = mode;
    }

    fn send(&self, text: &str) {
        self.shared.tunnels.lock().unwrap().iter_mut().for_each(|tunnel| tunnel.send(text));
    }

    /// Waits for twice as many probes as an abort takes.
    fn wait_for_probes(&self, mut meanwhile: impl FnMut()) {
        let enough = self.shared.probes.load(Ordering::SeqCst) + 7;
        wait_until("the gateway is probed", || {
            meanwhile();
            self.shared.probes.load(Ordering::SeqCst) >= enough
        });
    }

    #[track_caller]
    fn assert_served(&self, head: &str) {
        assert!(head.contains(&format!("x-gateway: {}\r\n", self.addr)), "{head}");
    }
}

/// A balancer whose registry is unreachable, so that the gateways come from the static list.
fn balancer(gateways: &[&Gateway], probe_timeout: &str) -> Fixture {
    // The idle timeout must not be what closes a connection.
    let keys = format!(
        "idle_timeout = '10m'\nprobe = {{ interval = '{probe_timeout}', timeout = '{probe_timeout}' }}"
    );
    let discovery = discovery::Config {
        registry: vec![([127, 0, 0, 1], 1).into()],
        fixed: [("chat".to_owned(), gateways.iter().map(|gateway| gateway.addr).collect())].into(),
        ..discovery::Config::default()
    };
    let fixture = Fixture::launch(parse(&format!("route = [{{ service = 'chat' }}]\n{keys}")), discovery);
    fixture.wait_for_pools("the gateways are up", |pools| {
        pools[0].backends.iter().filter(|backend| backend.health == "up").count() == gateways.len()
    });
    fixture
}

/// Returns the client and the response head.
fn connect(fixture: &Fixture, target: &str, fields: &str) -> (Peer, String) {
    let mut client = peer(TcpStream::connect(fixture.data).unwrap());
    client.send(&format!("GET {target} HTTP/1.1\r\nhost: one.test\r\n{UPGRADE}{fields}\r\n"));
    let head = client.head();
    assert!(head.starts_with("http/1.1 101"), "{head}");
    (client, head)
}

fn remove_gateways(fixture: &Fixture) {
    let keys = "idle_timeout = '10m'\nprobe = { interval = '200ms', timeout = '200ms' }";
    fixture.reload_toml(&format!("route = [{{ redirect.to = '/' }}]\n{keys}"));
    fixture.wait_for_pools("the gateways have left the table", <[_]>::is_empty);
}

#[test]
fn upgrades_beyond_the_window_reach_a_gateway_that_holds_the_earlier_ones() {
    const CLIENTS: usize = 80;
    let gateway = Gateway::start();
    let fixture = balancer(&[&gateway], "1m");
    gateway.set(Mode::Silent);

    let clients = [(); CLIENTS].map(|()| {
        let mut client = peer(TcpStream::connect(fixture.data).unwrap());
        client.send(&format!("GET / HTTP/1.1\r\nhost: one.test\r\n{UPGRADE}\r\n"));
        client
    });
    let held = &gateway.shared.held;
    wait_until("all upgrades arrive", || held.lock().unwrap().len() >= CLIENTS);

    for upgrade in held.lock().unwrap().iter_mut() {
        upgrade.send(&format!("HTTP/1.1 101 OK\r\n{UPGRADE}\r\n"));
    }
    for mut client in clients {
        assert!(client.head().starts_with("http/1.1 101"));
    }
}

#[test]
fn client_returns_to_its_gateway_only_while_that_is_ready() {
    let (a, b, unlisted) = (Gateway::start(), Gateway::start(), Gateway::start());
    let fixture = balancer(&[&a, &b], "1s");
    let cookie = |gateway: &Gateway| format!("cookie: seawall-gateway={}\r\n", gateway.id());
    for (own, other) in [(&a, &b), (&b, &a)] {
        // Each connection stays open, so balancing by load would alternate.
        let _open = ["", "/", "?v=10", "/?v=10"].map(|suffix| {
            let (client, head) = connect(&fixture, &format!("/g/{}{suffix}", own.id()), "");
            own.assert_served(&head);
            client
        });
        own.assert_served(&connect(&fixture, &format!("/g/{}", other.id()), &cookie(own)).1);
    }
    for id in [unlisted.id(), unlisted.addr.to_string()] {
        connect(&fixture, &format!("/g/{id}"), &cookie(&unlisted));
    }
    assert!(unlisted.shared.tunnels.lock().unwrap().is_empty());

    a.set(Mode::NotReady);
    let (_, head) = connect(&fixture, &format!("/g/{}", a.id()), &cookie(&a));
    b.assert_served(&head);
    assert!(head.contains(&format!("set-cookie: seawall-gateway={};", b.id())), "{head}");
}

#[test]
fn websockets_of_a_lost_gateway_are_closed_even_after_it_has_left_the_table() {
    std::thread::scope(|scope| {
        for mode in [Mode::Silent, Mode::Unreachable] {
            for is_removed in [false, true] {
                scope.spawn(move || {
                    let gateway = Gateway::start();
                    let fixture = balancer(&[&gateway], "200ms");
                    let (mut client, _) = connect(&fixture, "/", "");
                    if is_removed {
                        remove_gateways(&fixture);
                    }
                    gateway.set(mode);
                    let read = client.0.read(&mut [0]).map_err(|error| error.kind());
                    assert!(matches!(read, Ok(0) | Err(ErrorKind::ConnectionReset)), "{read:?}");
                });
            }
        }
    });
}

#[test]
fn websockets_of_a_draining_gateway_stay_open() {
    let gateway = Gateway::start();
    let fixture = balancer(&[&gateway], "200ms");
    let (mut client, _) = connect(&fixture, "/", "");
    gateway.set(Mode::NotReady);
    gateway.wait_for_probes(|| {});
    remove_gateways(&fixture);
    gateway.wait_for_probes(|| {});
    // Later in the drain it accepts no connections, and only its frames show that it is running.
    gateway.send(".");
    client.read_to(".");
    gateway.set(Mode::Silent);
    gateway.wait_for_probes(|| gateway.send("."));
    gateway.send("end");
    client.read_to("end");
}

#[test]
fn request_goes_to_the_owner_that_an_earlier_response_named() {
    let (a, b) = (Gateway::start(), Gateway::start());
    let fixture = balancer(&[&a, &b], "1s");
    let send = |owner: &Gateway| {
        let mut client = peer(TcpStream::connect(fixture.data).unwrap());
        let hash = hash::of(owner.addr.to_string().as_bytes());
        client.send(&format!(
            "GET /owned-by/{hash}/ HTTP/1.1\r\nhost: one.test\r\nauthorization: Bot x\r\n\r\n"
        ));
        client.head()
    };
    for owner in [&a, &b] {
        assert!(!send(owner).contains("seawall-owner"));
        (0..20).for_each(|_| owner.assert_served(&send(owner)));
    }
    a.set(Mode::NotReady);
    a.wait_for_probes(|| {});
    b.assert_served(&send(&a));
}
