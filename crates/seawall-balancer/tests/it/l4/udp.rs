//! `protocol = "udp"`.

use std::net::UdpSocket;

use super::*;

fn bind() -> (UdpSocket, SocketAddr) {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let addr = socket.local_addr().unwrap();
    (socket, addr)
}

/// Connected, so that it accepts replies only from the address that it used.
fn client(fixture: &Fixture) -> UdpSocket {
    let (socket, _) = bind();
    socket.connect(fixture.listener(0)).unwrap();
    socket
}

fn receive(socket: &UdpSocket) -> (Vec<u8>, SocketAddr) {
    let mut buffer = vec![0; 65_535];
    let (len, from) = socket.recv_from(&mut buffer).unwrap();
    (buffer[..len].to_vec(), from)
}

/// Sends `data` there and back. Returns the session's address, as the backend sees it.
fn echo(client: &UdpSocket, backend: &UdpSocket, data: &[u8]) -> SocketAddr {
    client.send(data).unwrap();
    let (received, session) = receive(backend);
    backend.send_to(&received, session).unwrap();
    assert!(receive(client).0 == data);
    session
}

/// Sends one datagram, and returns the index of the backend that gets it, after that has replied.
fn find_backend(client: &UdpSocket, backends: &[UdpSocket]) -> usize {
    client.send(b"which").unwrap();
    let mut found = None;
    wait_until("a backend gets the datagram", || {
        let flags = rustix::net::RecvFlags::PEEK | rustix::net::RecvFlags::DONTWAIT;
        found = backends.iter().position(|socket| rustix::net::recv(socket, &mut [0; 1], flags).is_ok());
        found.is_some()
    });
    let backend = &backends[found.unwrap()];
    backend.send_to(b"this", receive(backend).1).unwrap();
    receive(client);
    found.unwrap()
}

#[test]
fn each_client_has_a_session_and_the_pool_needs_no_tcp_port() {
    let (backend, addr) = bind();
    let config = single("udp", "", &[addr], "").replace("probe.kind = 'none'", "workers = 2");
    let fixture = Fixture::from_toml(&config.replace("127.0.0.1:0", "127.0.0.2:0"));
    assert_eq!(fixture.pools()[0].backends[0].health, "up");
    let clients = [(); 4].map(|()| client(&fixture));
    let sessions = clients.each_ref().map(|client| echo(client, &backend, b"first"));
    for (client, session) in clients.iter().zip(sessions) {
        for len in [0, 1, 65_507] {
            assert_eq!(echo(client, &backend, &vec![1; len]), session);
        }
        backend.send_to(b"unasked", session).unwrap();
        assert_eq!(receive(client).0, b"unasked");
    }
    assert_eq!(fixture.in_flight(), 4);
}

#[test]
fn idle_session_expires() {
    let (backend, addr) = bind();
    let fixture = Fixture::from_toml(&single("udp", "idle_timeout = '50ms'", &[addr], ""));
    let client = client(&fixture);
    for count in 1..=2 {
        client.send(b"one way").unwrap();
        receive(&backend);
        wait_for_ends(&fixture, "IdleTimeout", count);
    }
    fixture.wait_for_pools("no session is left", |pools| pools[0].backends[0].in_flight == 0);
}

#[test]
fn least_recently_used_session_makes_room() {
    let (backend, addr) = bind();
    let fixture = Fixture::from_toml(&format!("connections_max = 4\n{}", single("udp", "", &[addr], "")));
    let (busy, others) = (client(&fixture), [(); 5].map(|()| client(&fixture)));
    let session = echo(&busy, &backend, b"busy");
    for other in &others {
        echo(other, &backend, b"once");
        assert_eq!(echo(&busy, &backend, b"busy"), session);
    }
    wait_for_ends(&fixture, "Evicted", 4);
}

#[test]
fn refused_first_datagram_goes_to_another_backend() {
    let ((backend, addr), (closed, dead)) = (bind(), bind());
    // Connected elsewhere, it refuses the balancer's datagrams and keeps its port from other tests.
    closed.connect(addr).unwrap();
    let fixture = Fixture::from_toml(&single("udp", "", &[dead, addr], "algorithm = 'round-robin'"));
    for client in [(); 4].map(|()| client(&fixture)) {
        echo(&client, &backend, b"query");
    }
    assert!(!fixture.metrics().contains("balancer_ejections_total 0"));
}

#[test]
fn session_moves_when_its_backend_starts_refusing() {
    let (backends, addrs): (Vec<_>, Vec<_>) = [bind(), bind()].into_iter().unzip();
    let fixture = Fixture::from_toml(&single("udp", "", &addrs, ""));
    let client = client(&fixture);
    let first = find_backend(&client, &backends);
    backends[first].connect(addrs[1 - first]).unwrap();
    echo(&client, &backends[1 - first], b"query");
    wait_for_ends(&fixture, "Unreachable", 1);
}

#[test]
fn session_moves_when_its_backend_fails_its_probe() {
    let pairs = std::iter::repeat_with(Origin::new).filter_map(|o| Some((UdpSocket::bind(o.addr).ok()?, o)));
    let (backends, mut origins): (Vec<_>, Vec<_>) = pairs.take(2).unzip();
    let addrs: Vec<_> = origins.iter().map(|origin| origin.addr).collect();
    let probe = "probe = { kind = 'tcp', interval = '200ms' }";
    // Validation requires a timeout within the interval.
    let config = format!("probe.timeout = '200ms'\n{}", single("udp", "", &addrs, probe));
    let fixture = Fixture::without_probe_timeout(&config);
    let client = client(&fixture);
    let first = find_backend(&client, &backends);
    origins.remove(first);
    fixture.wait_for_pools("the backend is down", |pools| pools[0].backends[first].health == "down");
    assert_eq!(find_backend(&client, &backends), 1 - first);

    origins.clear();
    fixture.wait_for_pools("both are down", |pools| pools[0].backends[1 - first].health == "down");
    client.send(b"dropped").unwrap();
    wait_for_ends(&fixture, "NoBackends", 1);
}

#[test]
fn session_outlives_a_change_moves_off_a_removed_backend_and_ends_with_its_listener() {
    let ((backend, addr), (next, next_addr)) = (bind(), bind());
    let fixture = Fixture::from_toml(&single("udp", "", &[addr], ""));
    let (old, new) = (client(&fixture), client(&fixture));
    let session = echo(&old, &backend, b"before");
    fixture.reload_toml(&single("udp", "", &[addr, next_addr], ""));
    fixture.wait_for_pools("the pool grows", |pools| pools[0].backends.len() == 2);
    assert_eq!(echo(&old, &backend, b"after"), session);
    fixture.reload_toml(&single("udp", "", &[next_addr], ""));
    fixture.wait_for_pools("the pool shrinks", |pools| pools[0].backends.len() == 1);
    echo(&old, &next, b"moved");
    echo(&new, &next, b"after");
    fixture.reload_toml("route = []");
    wait_for_ends(&fixture, "Closed", 2);
    wait_until("the port is free", || UdpSocket::bind(fixture.listener(0)).is_ok());
}
