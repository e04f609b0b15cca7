//! Renewal information, and the backoff and open orders across restarts.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use rustls::{ServerConfig, ServerConnection, StreamOwned};
use seawall_net::tls::{self, Certificate, Certificates, ServerOptions, TicketKeys};
use seawall_testkit::clock::TestClock;
use seawall_testkit::needs;
use seawall_testkit::servers::pebble::{BLOCKED, Pebble};
use seawall_testkit::wait::eventually_blocking;
use serde_json::{Value, json};

use super::{listeners, metric, wait_until_trusted};
use crate::fixture::{Fixture, parse};
use crate::tls::tools::served;

/// Debian's Pebble has no ARI. This serves its directory with a `renewalInfo` whose windows have passed.
fn directory_with_ari(pebble: &Pebble) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap();
    let mut directory: Value = serde_json::from_str(&pebble.get(pebble.api, "/dir").unwrap()).unwrap();
    directory["renewalInfo"] = format!("https://{addr}/ari").into();

    let issued = pebble.api_ca.issue(&["127.0.0.1"]);
    let certificates = Arc::new(Certificates::default());
    certificates.replace(vec![Certificate::load(&issued.cert, &issued.key).unwrap()]);
    let tickets = TicketKeys::random(TestClock::new());
    let options = ServerOptions { certificates, tickets, client_auth: None, alpn: Vec::new() };
    let server = tls::server_config(&options).unwrap();

    std::thread::spawn(move || {
        for socket in listener.incoming() {
            drop(respond(socket.unwrap(), server.clone(), &directory));
        }
    });
    addr
}

fn respond(socket: TcpStream, server: Arc<ServerConfig>, directory: &Value) -> io::Result<()> {
    let mut stream = BufReader::new(StreamOwned::new(ServerConnection::new(server).unwrap(), socket));
    let mut head = String::new();
    while stream.read_line(&mut head)? > "\r\n".len() {}

    let info =
        json!({ "suggestedWindow": { "start": "2020-01-01T00:00:00Z", "end": "2020-01-02T00:00:00Z" } });
    let body = if head.starts_with("GET /ari/") { info.to_string() } else { directory.to_string() };
    write!(stream.get_mut(), "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len())?;
    stream.get_mut().flush()
}

#[test]
fn certificate_is_renewed_early_if_the_ca_suggests_it() {
    needs!(CURL, OPENSSL, PEBBLE);
    let pebble = Pebble::start().unwrap();
    let directory = directory_with_ari(&pebble);
    let section = pebble.section(&["a.test"]).replace(&pebble.api.to_string(), &directory.to_string());
    let clock = TestClock::new();
    let fixture = Fixture::with_clock(&(listeners(pebble.http, pebble.https, "") + &section), clock.clone());
    wait_until_trusted(&fixture, &pebble, "a.test", &[]);
    let first = served(pebble.https, "a.test");

    clock.advance_wall(Duration::from_secs(2 * 3600));
    eventually_blocking("the certificate is renewed", || served(pebble.https, "a.test") != first);
    assert_eq!(metric(&fixture, "acme_failures_total"), 0);
}

#[test]
fn backoff_survives_a_restart() {
    needs!(CURL, OPENSSL, PEBBLE);
    let pebble = Pebble::start().unwrap();
    let dir = Arc::new(tempfile::tempdir().unwrap());
    let clock = TestClock::new();
    // The blocked name's order ends long before the other one.
    let start = |other: &str| {
        let section = pebble.section(&[BLOCKED, other]) + "\nchallenge = 'http-01'";
        let config = parse(&(listeners(pebble.http, pebble.https, "") + &section));
        let fixture = Fixture::launch_in(config, Default::default(), dir.clone(), clock.clone());
        wait_until_trusted(&fixture, &pebble, other, &[]);
        fixture
    };

    let fixture = start("a.test");
    eventually_blocking("the order fails", || metric(&fixture, "acme_failures_total") == 1);
    fixture.stop(Duration::ZERO);
    fixture.wait_for_exit();

    let fixture = start("b.test");
    assert_eq!(metric(&fixture, "acme_failures_total"), 0);
    clock.advance_wall(Duration::from_secs(5 * 60));
    eventually_blocking("the name is tried again", || metric(&fixture, "acme_failures_total") == 1);
}

#[test]
fn orders_whose_urls_were_not_saved_are_found_at_the_ca() {
    needs!(CURL, OPENSSL, PEBBLE);
    let pebble = Pebble::start().unwrap();
    let dir = Arc::new(tempfile::tempdir().unwrap());
    // Pebble lists three orders on a page.
    let names = ["a.test", "b.test", "c.test", "d.test"];
    let start = |keys: &str| {
        let text = format!("{}{}\n{keys}", listeners(pebble.http, pebble.https, ""), pebble.section(&names));
        Fixture::launch_in(parse(&text), Default::default(), dir.clone(), TestClock::new())
    };

    let fixture = start("dns_hook = '/bin/true'\ndns_delay = '1h'");
    eventually_blocking("the orders are placed", || pebble.orders().unwrap() == names.len());
    fixture.stop(Duration::ZERO);
    fixture.wait_for_exit();

    let store = dir.path().join("data/balancer/acme").read_dir().unwrap().next().unwrap().unwrap().path();
    for name in names {
        let file = store.join(format!("{name}.dat"));
        let mut progress: Value = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
        progress["order"] = Value::Null;
        std::fs::write(file, progress.to_string()).unwrap();
    }

    let fixture = start("");
    for name in names {
        wait_until_trusted(&fixture, &pebble, name, &[]);
    }
    assert_eq!(pebble.orders().unwrap(), names.len());
}
