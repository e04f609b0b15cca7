//! `protocol = "tcp"`.

use std::net::Shutdown;
use std::os::unix::net::UnixListener;

use seawall_net::host::End;
use seawall_testkit::free_address;
use seawall_testkit::needs;
use seawall_testkit::tls::Authority;

use super::*;

fn start(listener_keys: &str) -> (Origin, Fixture) {
    let origin = Origin::new();
    let fixture = Fixture::from_toml(&single("tcp", listener_keys, &[origin.addr], ""));
    (origin, fixture)
}

fn reset(stream: TcpStream) {
    rustix::net::sockopt::set_socket_linger(&stream, Some(Duration::ZERO)).unwrap();
}

/// Has a prime period, so that a lost or repeated block shows.
fn pattern(seed: u8, len: usize) -> Vec<u8> {
    let period: Vec<u8> = (0..251).map(|byte| byte ^ seed).collect();
    period.repeat(len / period.len())
}

/// Writes until every buffer on the way is full.
fn fill(stream: &mut TcpStream) {
    stream.set_write_timeout(Some(Duration::from_millis(200))).unwrap();
    assert!((0..4096).any(|_| stream.write_all(&[7; 65536]).is_err()), "no backpressure within 256 MiB");
}

#[test]
fn bulk_data_reaches_slow_readers_intact_in_both_directions() {
    let (origin, fixture) = start("");
    let pairs = [(); 2].map(|()| (connect(fixture.listener(0)), origin.accept()));
    let directions = pairs.iter().flat_map(|(client, backend)| [(client, backend), (backend, client)]);
    std::thread::scope(|scope| {
        for (seed, (mut from, mut to)) in (0..).zip(directions) {
            scope.spawn(move || {
                from.write_all(&pattern(seed, 12 << 20)).unwrap();
                from.shutdown(Shutdown::Write).unwrap();
            });
            scope.spawn(move || {
                let mut received = Vec::new();
                while Read::take(&mut to, 256 << 10).read_to_end(&mut received).unwrap() > 0 {
                    std::thread::sleep(Duration::from_millis(5));
                }
                assert!(received == pattern(seed, 12 << 20), "{} bytes differ", received.len());
            });
        }
    });
    wait_for_ends(&fixture, "Closed", 2);
    let total = 2 * pattern(0, 12 << 20).len();
    for name in ["received", "sent"] {
        fixture.wait_for_metric(&format!("l4_{name}_bytes_total {total}\n"));
    }
}

#[test]
fn half_close_is_passed_on_and_the_connection_is_logged() {
    let (origin, dir) = (Origin::new(), tempfile::tempdir().unwrap());
    let log = dir.path().join("access.log");
    let fixture =
        Fixture::from_toml(&format!("access_log.path = {log:?}\n{}", single("tcp", "", &[origin.addr], "")));
    let (mut client, mut backend) = (connect(fixture.listener(0)), origin.accept());
    // The server speaks first, as in SMTP and MySQL.
    assert_relays(&mut backend, &mut client);
    assert_relays(&mut client, &mut backend);
    client.shutdown(Shutdown::Write).unwrap();
    assert_eq!(backend.read(&mut [0]).unwrap(), 0);
    assert_relays(&mut backend, &mut client);
    drop(backend);
    assert_eq!(client.read(&mut [0]).unwrap(), 0);
    let line = first_log_line(&log);
    let expected = serde_json::json!({
        "client": "127.0.0.1", "listener": "l4", "pool": "p", "end": "closed", "received_bytes": 4,
        "sent_bytes": 8, "tries": 1, "backend": origin.addr,
    });
    expected.as_object().unwrap().iter().for_each(|(key, value)| assert_eq!(&line[key], value, "{line}"));
}

#[test]
fn reset_is_passed_on_after_the_data_before_it() {
    let (origin, fixture) = start("");
    for end in ["ClientReset", "BackendReset"] {
        let (client, backend) = (connect(fixture.listener(0)), origin.accept());
        let (mut from, mut to) = if end == "ClientReset" { (client, backend) } else { (backend, client) };
        assert_relays(&mut to, &mut from);
        from.write_all(b"error").unwrap();
        reset(from);
        assert_receives(&mut to, b"error");
        assert_eq!(to.read(&mut [0]).unwrap_err().kind(), io::ErrorKind::ConnectionReset);
        wait_for_ends(&fixture, end, 1);
    }
}

#[test]
fn reset_ends_a_blocked_connection_and_its_data_reaches_no_other() {
    let (origin, fixture) = start("");
    let (mut client, mut backend) = (connect(fixture.listener(0)), origin.accept());
    fill(&mut client);
    fill(&mut backend);
    reset(client);
    wait_for_ends(&fixture, "ClientReset", 1);
    let (mut client, mut backend) = (connect(fixture.listener(0)), origin.accept());
    let data = pattern(1, 1 << 20);
    std::thread::scope(|scope| {
        scope.spawn(|| client.write_all(&data).unwrap());
        let mut received = vec![0; data.len()];
        backend.read_exact(&mut received).unwrap();
        assert!(received == data);
    });
}

#[test]
fn idle_connection_is_closed() {
    let (origin, fixture) = start("idle_timeout = '100ms'");
    let (mut client, mut backend) = (connect(fixture.listener(0)), origin.accept());
    assert_closed(&mut client);
    assert_closed(&mut backend);
    wait_for_ends(&fixture, "IdleTimeout", 1);
}

#[test]
fn refused_connection_is_retried_and_ejects_the_backend() {
    let (origin, dead) = (Origin::new(), free_address().unwrap());
    let fixture = Fixture::from_toml(&single("tcp", "", &[dead, origin.addr], "algorithm = 'round-robin'"));
    for _ in 0..4 {
        assert_relays(&mut connect(fixture.listener(0)), &mut origin.accept());
    }
    assert!(!fixture.metrics().contains("balancer_ejections_total 0"));
    drop(origin);
    assert_closed(&mut connect(fixture.listener(0)));
    wait_for_ends(&fixture, "Unreachable", 1);
}

#[test]
fn algorithms_see_the_client_address_and_open_connections() {
    for (algorithm, expected) in [("maglev", [0, 6]), ("least-connections", [3, 3])] {
        let (a, b) = (Origin::new(), Origin::new());
        let keys = format!("algorithm = '{algorithm}'");
        let fixture = Fixture::from_toml(&single("tcp", "", &[a.addr, b.addr], &keys));
        let open = [(); 6].map(|()| (connect(fixture.listener(0)), accept_any(&[&a, &b])));
        let mut counts = [0, 1].map(|i| open.iter().filter(|(_, (index, _))| *index == i).count());
        counts.sort_unstable();
        assert_eq!((counts, fixture.in_flight()), (expected, 6), "{algorithm}");
    }
}

#[test]
fn open_connections_outlive_changes_and_delay_shutdown() {
    let ((origin, fixture), next) = (start(""), Origin::new());
    let addr = fixture.listener(0);
    let (mut client, mut backend) = (connect(addr), origin.accept());
    fixture.reload_toml(&single("tcp", "", &[next.addr], ""));
    fixture.wait_for_pools("the pool changes", |pools| pools[0].backends[0].address == next.addr.to_string());
    assert_relays(&mut connect(addr), &mut next.accept());
    assert_relays(&mut client, &mut backend);
    fixture.reload_toml("route = []");
    wait_until("the listener closes", || TcpStream::connect(addr).is_err());
    assert_relays(&mut client, &mut backend);
    fixture.stop(TIMEOUT);
    wait_until("the balancer drains", || TcpStream::connect(fixture.data).is_err());
    assert_relays(&mut backend, &mut client);
    // `next` holds the connections that waited for the listener to close.
    drop((client, backend, next));
    assert!(matches!(fixture.wait_for_exit(), End::Stopped(drained) if drained.left == 0));
}

#[test]
fn backend_may_be_a_unix_socket() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("socket");
    let listener = UnixListener::bind(&path).unwrap();
    let config = single("tcp", "", &[], "")
        .replace("backends = []", &format!("backends = ['unix:{}']", path.display()));
    let fixture = Fixture::from_toml(&config);
    std::thread::spawn(move || listener.accept().unwrap().0.write_all(&pattern(0, 1 << 20)).unwrap());
    let mut received = Vec::new();
    connect(fixture.listener(0)).read_to_end(&mut received).unwrap();
    assert!(received == pattern(0, 1 << 20));
}

#[test]
fn pool_with_tls_encrypts_the_backend_side() {
    needs!(NGINX);
    let (authority, addr) = (Authority::new(), free_address().unwrap());
    let (issued, dir) = (authority.issue(&["db.test"]), tempfile::tempdir().unwrap());
    let (data, root) = (pattern(0, 2 << 20), dir.path());
    std::fs::write(root.join("file"), &data).unwrap();
    let (cert, key) = (&issued.cert, &issued.key);
    let server = format!(
        "server {{ listen {addr} ssl; ssl_certificate {cert:?}; ssl_certificate_key {key:?}; root {root:?}; }}"
    );
    let _nginx = Peer::nginx(&server, addr);
    let keys = format!("tls = {{ ca_file = {:?}, server_name = 'db.test' }}", authority.ca_file());
    let fixture = Fixture::from_toml(&single("tcp", "", &[addr], &keys));
    let (mut client, mut response) = (connect(fixture.listener(0)), Vec::new());
    client.write_all(b"GET /file HTTP/1.0\r\n\r\n").unwrap();
    client.read_to_end(&mut response).unwrap();
    assert!(response.starts_with(b"HTTP/1.1 200") && response.ends_with(&data));
}
