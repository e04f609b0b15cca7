//! How pools reach, choose and probe their backends.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream, ToSocketAddrs};
use std::os::unix::net::UnixListener;
use std::sync::{Arc, Barrier};
use std::time::Duration;

use seawall_proxy::{Address, Endpoint, Protocol};
use seawall_testkit::clock::ManualClock;
use seawall_testkit::wait::HANG;

use crate::backend::{Backend, Behavior};
use crate::fixture::{Fixture, wait_until};
use crate::script::Script;

/// One route to the pool `app`, which has these further keys.
pub(crate) fn pool_of(backends: &[&Backend], keys: &str) -> Fixture {
    let addresses: Vec<_> = backends.iter().map(|backend| backend.addr.to_string()).collect();
    Fixture::from_toml(&format!("route = [{{ pool = 'app' }}]\n[pool.app]\nbackends = {addresses:?}\n{keys}"))
}

fn pair(behavior: &Behavior) -> [Backend; 2] {
    [(); 2].map(|()| Backend::start(behavior.clone()))
}

#[test]
fn slow_requests_succeed_and_run_once_by_default() {
    let [a, b] = pair(&Behavior::Slow(Duration::from_millis(3_500)));
    let fixture = pool_of(&[&a, &b], "");
    let mut clients = ["GET", "POST", "DELETE"].map(|method| {
        let mut client = fixture.client();
        client.send(method, "/", "", b"").unwrap();
        client
    });
    assert_eq!(clients.each_mut().map(|client| client.receive().unwrap().status), [200; 3]);
    assert_eq!(a.requests() + b.requests(), 3);
}

#[test]
fn default_probe_sends_no_request() {
    let [a, b] = pair(&Behavior::Respond);
    a.set_ready(false);
    let fixture = pool_of(&[&a, &b], "algorithm = 'round-robin'\nlatency_weighting = false");
    (0..20).for_each(|_| assert_eq!(fixture.get("/").status, 200));
    assert_eq!([a.requests(), b.requests()], [10, 10]);
}

#[test]
fn each_pool_probes_its_own_path_and_host() {
    let [a, b] = pair(&Behavior::Respond);
    let _fixture = Fixture::from_toml(&format!(
        "route = []
        pool.a = {{ backends = ['{}'], probe = {{ path = '/healthz', host = 'a.test' }} }}
        pool.b = {{ backends = ['{}'], probe.path = '/up' }}",
        a.addr, b.addr
    ));
    for (backend, path, host) in [(&a, "/healthz", "a.test".to_owned()), (&b, "/up", b.addr.to_string())] {
        wait_until("a probe arrives", || backend.requests() > 0);
        let head = backend.pop_request().head.to_ascii_lowercase();
        assert!(
            head.starts_with(&format!("get {path} ")) && head.contains(&format!("host: {host}\r")),
            "{head}"
        );
    }
}

#[test]
fn idle_backend_connection_is_closed_before_common_servers_do() {
    assert!(seawall_balancer::Config::default().backend_keepalive < Duration::from_secs(1));
    let script = Script::start("backend_keepalive = '100ms'");
    let (mut client, mut backend) = script.forward("POST /", "");
    backend.respond("");
    assert_eq!((client.status(), &*backend.rest()), (200, ""));
}

#[test]
fn get_that_meets_the_close_of_an_idle_connection_is_sent_again() {
    let script = Script::start("backend_keepalive = '1m'");
    let (mut client, mut backend) = script.forward("GET /", "");
    backend.respond("");
    client.head();
    let mut client = script.request("GET /", "");
    backend.head();
    drop(backend);
    let mut backend = script.accept();
    backend.head();
    backend.respond("");
    assert_eq!(client.status(), 200);
    assert!(!script.fixture.metrics().contains("balancer_backend_failures_total{"));
}

#[test]
fn request_that_cannot_be_resent_avoids_a_connection_that_may_be_closing() {
    for (request, fields) in
        [("POST /", ""), ("PUT /", "content-length: 100000\r\n"), ("PUT /", "transfer-encoding: chunked\r\n")]
    {
        let script = Script::with_clock("", ManualClock::new());
        let (mut client, mut closing) = script.forward("GET /", "");
        closing.respond("");
        client.head();

        let (mut client, mut fresh) = script.forward(request, fields);
        drop(closing);
        fresh.respond("");
        assert_eq!(client.status(), 200, "{request} {fields}");
    }
}

#[test]
fn posts_reuse_connections_once_one_has_stayed_open() {
    let backend = Backend::start(Behavior::Respond);
    let clock = ManualClock::new();
    let fixture =
        Fixture::with_clock(&format!("route = [{{ backends = ['{}'] }}]", backend.addr), clock.clone());
    let mut client = fixture.client();
    let mut post = || assert_eq!(client.call("POST", "/", "", b"body").unwrap().status, 200);
    (0..3).for_each(|_| post());
    assert_eq!(backend.connections_used(), 3);

    clock.advance(Duration::from_millis(600));
    (0..10).for_each(|_| post());
    assert_eq!(backend.connections_used(), 3);
}

#[test]
fn localhost_is_reached_on_whichever_ip_version_it_listens() {
    for addr in ("localhost", 0).to_socket_addrs().unwrap() {
        // A machine may resolve `::1` although IPv6 is off.
        if std::net::TcpListener::bind(addr).is_ok() {
            let backend = Backend::start_at(addr, Behavior::Respond);
            let port = backend.addr.port();
            let fixture = Fixture::from_toml(&format!("route = [{{ backends = ['localhost:{port}'] }}]"));
            assert_eq!(fixture.get("/").text(), port.to_string(), "{addr}");
        }
    }
}

/// The test above covers this only where `localhost` has both IP versions.
#[tokio::test]
async fn refused_connection_falls_back_to_the_other_address() {
    let (not_listening, backend) =
        (tokio::net::TcpSocket::new_v4().unwrap(), Backend::start(Behavior::Respond));
    not_listening.bind(([127, 0, 0, 1], 0).into()).unwrap();
    for fallback in [None, Some(backend.addr)] {
        let address = Address::Ip { addr: not_listening.local_addr().unwrap(), fallback };
        let endpoint = Endpoint::new(address, String::new(), Protocol::Http1, None, Duration::ZERO);
        assert_eq!(endpoint.connect(HANG).await.is_ok(), fallback.is_some());
    }
}

#[test]
fn backend_on_a_unix_socket_is_probed_and_served() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("app.sock");
    let listener = UnixListener::bind(&path).unwrap();
    let server = std::thread::spawn(move || {
        // A probe closes without a request.
        let has_head =
            |stream: &_| BufReader::new(stream).lines().map_while(Result::ok).any(|line| line.is_empty());
        let mut stream: std::os::unix::net::UnixStream =
            listener.incoming().flatten().find(has_head).unwrap();
        stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\nunix").unwrap();
    });
    let fixture = Fixture::from_toml(&format!("route = [{{ backends = ['unix:{}'] }}]", path.display()));
    assert_eq!(fixture.get("/").text(), "unix");
    server.join().unwrap();
}

#[test]
fn requests_wait_for_a_full_listen_queue() {
    const CLIENTS: u64 = 4;
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("app.sock");
    let listener = UnixListener::bind(&path).unwrap();
    rustix::net::listen(&listener, 0).unwrap();
    let _queued = std::os::unix::net::UnixStream::connect(&path).unwrap();
    let fixture = Fixture::from_toml(&format!(
        "probe.kind = 'none'\nroute = [{{ backends = ['unix:{}'] }}]",
        path.display()
    ));

    let mut clients: Vec<_> = (0..CLIENTS).map(|_| fixture.client()).collect();
    clients.iter_mut().for_each(|client| client.send("POST", "/", "", b"").unwrap());
    fixture.wait_for_pools("the retries are used up", |pools| pools[0].backends[0].failures >= 2 * CLIENTS);

    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten().skip(1) {
            BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty).unwrap();
            stream.write_all(b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n").unwrap();
        }
    });
    clients.iter_mut().for_each(|client| assert_eq!(client.receive().unwrap().status, 204));
}

#[test]
fn split_follows_its_weights() {
    let backends = [(); 3].map(|()| Backend::start(Behavior::Respond));
    let [a, b, c] = backends.each_ref().map(|backend| backend.addr);
    let fixture = Fixture::from_toml(&format!(
        "pool = {{ a.backends = ['{a}'], b.backends = ['{b}'], c.backends = ['{c}'] }}
        [[route]]
        split = [{{ pool = 'a', weight = 9 }}, {{ pool = 'b', weight = 1 }}, {{ pool = 'c', weight = 0 }}]"
    ));
    let mut client = fixture.client();
    (0..300).for_each(|_| assert_eq!(client.get("/").unwrap().status, 200));
    assert!(matches!(backends.each_ref().map(Backend::requests), [_, 10..=60, 0]));
}

#[test]
fn sticky_cookie_keeps_a_client_until_its_backend_dies() {
    let mut backends = pair(&Behavior::Respond);
    let fixture = pool_of(&backends.each_ref(), "sticky_cookie = 'lb'");
    let first = fixture.get("/");
    let cookie =
        format!("Cookie: a=1; {}\r\n", first.header("set-cookie").unwrap().split(';').next().unwrap());
    let get = || fixture.client().call("GET", "/", &cookie, b"").unwrap();
    for response in (0..20).map(|_| get()) {
        assert_eq!((response.text(), response.header("set-cookie")), (first.text(), None));
    }
    backends.iter_mut().filter(|backend| backend.requests() > 0).for_each(Backend::kill);
    let moved = get();
    assert!(
        moved.status == 200
            && moved.header("set-cookie").is_some_and(|new| Some(new) != first.header("set-cookie"))
    );
}

#[test]
fn hedge_answers_for_a_hung_backend_and_the_loser_is_released() {
    let (hung, healthy) = (Backend::start(Behavior::Hang), Backend::start(Behavior::Respond));
    let fixture = pool_of(&[&hung, &healthy], "algorithm = 'round-robin'\nhedge.after = '20ms'");
    for _ in 0..6 {
        assert_eq!(fixture.client().call("PUT", "/", "", b"body").unwrap().status, 200);
        assert_eq!(healthy.pop_request().body, b"body");
    }
    assert!(!fixture.metrics().contains("hedges_total 0"));
    wait_until("the losers are released", || fixture.in_flight() == 0);
}

/// Gives a first attempt 410 once its hedge has arrived, and the hedge `hedge_status` once the balancer has read that.
fn refuse_before_the_hedge(mut stream: &TcpStream, both_attempts: &Barrier, hedge_status: u16) {
    let mut lines = BufReader::new(stream).lines().map_while(Result::ok);
    let head: Vec<String> = lines.by_ref().take_while(|line| !line.is_empty()).collect();
    let mut respond = |status: u16| {
        let response = format!("HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: 0\r\n\r\n");
        stream.write_all(response.as_bytes()).ok();
    };
    if !head.iter().any(|line| line.starts_with("GET /once ")) {
        respond(200);
        return;
    }

    both_attempts.wait();
    if head.iter().any(|line| line.eq_ignore_ascii_case("x-seawall-attempt: 2")) {
        both_attempts.wait();
        respond(hedge_status);
    } else {
        respond(410);
        assert_eq!(lines.next(), None, "the balancer closes the connection");
        both_attempts.wait();
    }
}

#[test]
fn first_attempts_410_from_links_waits_for_the_running_hedge() {
    for (pool, hedge_status, expected) in [("links", 302, 302), ("links", 410, 410), ("shop", 302, 410)] {
        let both_attempts = Arc::new(Barrier::new(2));
        let backends = [both_attempts.clone(), both_attempts].map(|both_attempts| {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let address = listener.local_addr().unwrap().to_string();
            std::thread::spawn(move || {
                for stream in listener.incoming().map_while(Result::ok) {
                    refuse_before_the_hedge(&stream, &both_attempts, hedge_status);
                }
            });
            address
        });
        let fixture = Fixture::without_probe_timeout(&format!(
            "route = [{{ pool = '{pool}' }}]\n[pool.{pool}]\nbackends = {backends:?}\n\
             probe.path = '/-/ready'\nhedge.after = '20ms'"
        ));

        assert_eq!(fixture.get("/once").status, expected, "{pool}");
        wait_until("both attempts are released", || fixture.in_flight() == 0);
    }
}

#[test]
fn adaptive_limit_rejects_the_excess_and_gets_its_permits_back() {
    let script = Script::start("pool.app.adaptive = { min = 2, initial = 2, max = 2 }");
    for _ in 0..2 {
        let held = [(); 2].map(|()| script.forward("GET /", ""));
        assert_eq!(script.fixture.get("/").error_code(), "pool_full");
        for (client, mut backend) in held {
            drop(client);
            backend.rest();
        }
        wait_until("the permits are back", || script.fixture.in_flight() == 0);
    }
}

#[test]
fn several_workers_share_one_rate_limit_and_one_configuration() {
    let [a, b] = pair(&Behavior::Respond);
    let config = |backend: &Backend| {
        format!(
            "workers = 4\nroute = [{{ backends = ['{}'], rate = {{ rate = '1/h', burst = 10 }} }}]",
            backend.addr
        )
    };
    let fixture = Fixture::from_toml(&config(&a));
    let mut clients = [(); 32].map(|()| fixture.client());
    let from_outside = "X-Forwarded-For: 203.0.113.9\r\n";
    let statuses =
        clients.each_mut().map(|client| client.call("GET", "/", from_outside, b"").unwrap().status);
    assert_eq!(statuses.iter().filter(|status| **status == 200).count(), 10);
    fixture.reload_toml(&config(&b));
    let port = b.addr.port().to_string();
    wait_until("the change is applied", || fixture.get("/").text() == port);
    let bodies: BTreeSet<_> = clients.iter_mut().map(|client| client.get("/").unwrap().into_text()).collect();
    assert_eq!(bodies, BTreeSet::from([port]));
}
