//! Changes at run time with the file as the source: reloads under load, versions, rollback, drains and weights.
//! The tests with registry KV are the binary's, which has a registry.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};

use seawall_balancer::api::Explanation;
use seawall_balancer::live::api::{AuditEntry, Status};
use seawall_net::tls::{ClientOptions, client_config};
use seawall_testkit::http::Response;
use seawall_testkit::http::blocking::request;
use seawall_testkit::tls::Authority;
use serde_json::{Value, json};

use crate::backend::{Backend, Behavior};
use crate::fixture::{Fixture, wait_until};

fn get<T: serde::de::DeserializeOwned>(fixture: &Fixture, path: &str) -> T {
    let response = request(fixture.admin, "GET", path, "", b"");
    assert_eq!(response.status, 200, "{}", response.text());
    serde_json::from_slice(&response.body).unwrap()
}

fn post(fixture: &Fixture, path: &str, body: &Value) -> Response {
    request(fixture.admin, "POST", path, "", body.to_string().as_bytes())
}

fn status(fixture: &Fixture) -> Status {
    get(fixture, "/config")
}

fn reload(fixture: &Fixture, text: &str) {
    let next = status(fixture).version.number + 1;
    fixture.reload_toml(text);
    wait_until("the change is applied", || status(fixture).version.number == next);
}

fn actions(fixture: &Fixture) -> Vec<String> {
    get::<Vec<AuditEntry>>(fixture, "/config/audit").into_iter().map(|entry| entry.action).collect()
}

/// Accepts every upgrade, and then echoes.
fn echo_backend() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap();
    let serve = |mut stream: &TcpStream| {
        let mut input = BufReader::new(stream);
        input.by_ref().lines().map_while(Result::ok).find(String::is_empty)?;
        stream
            .write_all(
                b"HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n",
            )
            .ok()?;
        std::io::copy(&mut input, &mut stream).ok()
    };
    std::thread::spawn(move || {
        listener.incoming().flatten().for_each(|s| drop(std::thread::spawn(move || serve(&s))))
    });
    addr
}

/// Whether `addr` completes a handshake with a certificate for `name`.
fn serves_certificate(addr: SocketAddr, authority: &Authority, name: &str) -> bool {
    let options = ClientOptions { ca_file: Some(authority.ca_file().to_owned()), ..ClientOptions::default() };
    let name = name.to_owned().try_into().unwrap();
    let mut tls = rustls::ClientConnection::new(client_config(&options).unwrap(), name).unwrap();
    tls.complete_io(&mut TcpStream::connect(addr).unwrap()).is_ok()
}

/// Ends the load also when an assertion fails.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn hundred_changes_under_load_fail_no_request_and_drop_no_websocket() {
    let backends = [(); 3].map(|()| Backend::start(Behavior::Respond));
    let (echo, authority) = (echo_backend(), Authority::new());
    let certificates = [0, 1].map(|i| authority.issue(&[&format!("c{i}.test")]));
    let config = |i: usize| {
        let (first, second, issued) =
            (backends[i % 3].addr, backends[(i + 1) % 3].addr, &certificates[i % 2]);
        // The WebSocket's own route and backend come and go too.
        let websocket = format!("{{ host = 'ws.test', backends = ['{echo}'] }},");
        let websocket = if i.is_multiple_of(2) { &*websocket } else { "" };
        format!(
            "workers = 2
            certificate = [{{ cert_file = {:?}, key_file = {:?} }}]
            listener = [{{ name = 'tls', listen = '127.0.0.1:0', protocol = 'https' }},
                        {{ name = 'extra{i}', listen = '127.0.0.1:0' }}]
            pool.app.backends = [{{ address = '{first}', weight = {} }}, '{second}']
            route = [{websocket} {{ host = 'one.test', pool = 'app', response_headers.set.x-change = '{i}' }}]",
            issued.cert,
            issued.key,
            i + 1
        )
    };
    let fixture = Fixture::from_toml(&config(0));
    let mut websocket = fixture.client().with_host("ws.test");
    websocket.send("GET", "/", "Connection: upgrade\r\nUpgrade: websocket\r\n", b"").unwrap();
    assert_eq!(websocket.receive().unwrap().status, 101);
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop = StopOnDrop(&is_done);
        for method in ["GET", "POST"] {
            let (mut client, is_done) = (fixture.client(), &is_done);
            scope.spawn(move || {
                while !is_done.load(Ordering::Relaxed) {
                    assert_eq!(client.call(method, "/", "", b"").unwrap().status, 200);
                }
            });
        }
        for i in 1..=100 {
            reload(&fixture, &config(i));
            assert_eq!(fixture.get("/").header("x-change"), Some(&*i.to_string()));
            assert!(serves_certificate(fixture.listener(0), &authority, &format!("c{}.test", i % 2)));
            let mut echoed = [0];
            websocket.stream.get_mut().write_all(&[i as u8]).unwrap();
            websocket.stream.read_exact(&mut echoed).unwrap();
            assert_eq!(echoed, [i as u8]);
        }
    });
    assert_eq!(get::<Vec<Value>>(&fixture, "/config/versions").len(), 101);
    assert!(!fixture.metrics().contains("retries_total{"));
}

#[test]
fn rejected_reload_changes_nothing_and_rollback_holds_until_the_next_reload() {
    let config = |to: &str| format!("route = [{{ redirect.to = 'http://{to}/' }}]\n");
    let fixture = Fixture::from_toml(&config("a"));
    let serves = |to: &str| fixture.get("/").header("location") == Some(&format!("http://{to}/"));
    reload(&fixture, &(config("b") + "workers = 3"));
    assert_eq!(status(&fixture).needs_restart, ["balancer.workers"]);

    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = format!("listener = [{{ name = 'x', listen = '{}' }}]", taken.local_addr().unwrap());
    for (bad, key) in
        [(&*port, "listener[0]"), ("certificate = [{ cert_file = 'none.pem' }]", "certificate[0]")]
    {
        fixture.reload_toml(&(config("c") + bad));
        wait_until("it is rejected", || status(&fixture).file_problems.concat().contains(key));
        assert!(serves("b"));
    }
    wait_until("it is degraded", || fixture.admin_get("/-/ready").text().contains("configuration rejected"));
    let metrics = fixture.metrics();
    assert!(
        metrics.contains("config_rejected 1") && metrics.contains("config_rejections_total 2"),
        "{metrics}"
    );

    assert_eq!(post(&fixture, "/config/rollback", &json!({"version": 9})).status, 404);
    assert_eq!(
        post(&fixture, "/config/apply", &json!({"document": "[balancer]"})).error_code(),
        "no_config_key"
    );
    assert_eq!(post(&fixture, "/config/rollback", &json!({})).json()["version"]["source"], "rollback");
    assert!(serves("a"));
    reload(&fixture, &config("b"));
    assert!(serves("b") && !status(&fixture).is_rejected());
    assert_eq!(actions(&fixture), ["apply", "apply", "reject", "reject", "apply", "rollback", "apply"]);
}

#[test]
fn drains_and_weights_work_with_every_algorithm_and_survive_reloads() {
    let (a, b) = (Backend::start(Behavior::Respond), Backend::start(Behavior::Respond));
    let named = format!("localhost:{}", a.addr.port());
    for algorithm in ["'round-robin'", "'hash', hash_on = 'path'", "'maglev', hash_on = 'path'"] {
        let pool = format!("backends = ['{named}', '{}'], latency_weighting = false", b.addr);
        let config =
            format!("pool.app = {{ {pool}, algorithm = {algorithm} }}\nroute = [{{ pool = 'app' }}]\n");
        let fixture = Fixture::from_toml(&config);
        let share_of_a = || {
            let mut client = fixture.client();
            (0..100)
                .filter(|i| client.get(&format!("/{i}")).unwrap().text() == a.addr.port().to_string())
                .count()
        };
        let change = |what: &str, body: Value| post(&fixture, &format!("/backends/{what}"), &body).status;

        assert_eq!(change("drain", json!({"address": named, "drained": true})), 200);
        reload(&fixture, "route = []");
        reload(&fixture, &config);
        assert_eq!(share_of_a(), 0, "{algorithm}");
        assert_eq!(change("drain", json!({"address": a.addr, "drained": false})), 409);
        assert_eq!(change("drain", json!({"address": named, "drained": false})), 200);

        assert_eq!(change("weight", json!({"address": a.addr, "pool": "app", "weight": 30})), 200);
        assert!(share_of_a() > 85, "{algorithm}");
        assert_eq!(change("weight", json!({"address": a.addr, "weight": null})), 200);
        assert!((25..75).contains(&share_of_a()), "{algorithm}");

        assert_eq!(change("weight", json!({"address": a.addr, "weight": 1001})), 400);
        assert_eq!(change("weight", json!({"address": a.addr, "pool": "other", "weight": 1})), 404);
        assert_eq!(change("drain", json!({"address": "127.0.0.1:1", "drained": true})), 404);
        assert_eq!(actions(&fixture), ["apply", "drain", "apply", "apply", "undrain", "weight", "weight"]);
    }
}

#[test]
fn operator_endpoints_refuse_callers_that_are_not_local() {
    let fixture = Fixture::from_toml("route = []");
    let reads =
        ["/config", "/config/versions", "/config/versions/1", "/config/audit"].map(|path| ("GET", path));
    let writes =
        ["/config/check", "/config/apply", "/config/rollback", "/backends/drain", "/backends/weight"];
    for (method, path) in reads.into_iter().chain(writes.map(|path| ("POST", path))) {
        let response = request(fixture.admin, method, path, "Host: other.test\r\n", b"");
        assert_eq!((response.status, &*response.error_code()), (403, "operators_only"), "{path}");
    }
}

#[test]
fn explain_takes_headers_and_listeners() {
    let authority = Authority::new();
    let certificate = authority.issue(&["a.test"]);
    let fixture = Fixture::from_toml(&format!(
        "certificate = [{{ cert_file = {:?}, key_file = {:?} }}]
        listener = [{{ name = 'tls', listen = '127.0.0.1:0', protocol = 'https' }},
                    {{ name = 'old', listen = '127.0.0.1:0', redirect_to_https = true }}]
        route = [{{ headers.x-canary = '1', redirect.to = 'http://canary/' }},
                 {{ listeners = ['tls'], redirect.to = 'http://secure/' }}]",
        certificate.cert, certificate.key
    ));
    for (query, expected) in [
        ("scheme=http", "404 no_route"),
        ("header=a:b&header=X-Canary:%201", "http://canary/"),
        ("scheme=https", "http://secure/"),
        ("listener=old", "redirect_to_https"),
    ] {
        let explanation: Explanation = get(&fixture, &format!("/explain?host=a.test&{query}"));
        assert!(explanation.decision.contains(expected), "{query}: {}", explanation.decision);
    }
    for bad in ["listener=none", "header=x", "scheme=ftp"] {
        assert_eq!(fixture.admin_get(&format!("/explain?host=a.test&{bad}")).status, 400, "{bad}");
    }
}
