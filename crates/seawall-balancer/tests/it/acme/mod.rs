//! Automatic certificates from Pebble, which validates the challenges over real connections.

mod dns;
mod renewal;

use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use std::time::Duration;

use seawall_testkit::clock::TestClock;
use seawall_testkit::free_address;
use seawall_testkit::http::blocking::Connection;
use seawall_testkit::needs;
use seawall_testkit::servers::pebble::{BLOCKED, LIFETIME_DAYS, Pebble};
use seawall_testkit::tls::Authority;
use seawall_testkit::wait::eventually_blocking;

use crate::fixture::{Fixture, parse};
use crate::tls::tools::{curl, pair, served};

/// Listener 0 is `https`, with the further keys in `secure`. Listener 1 redirects to it.
fn listeners(http: SocketAddr, https: SocketAddr, secure: &str) -> String {
    format!(
        "route = []
         listener = [
           {{ name = 'secure', listen = '{https}', protocol = 'https' {secure} }},
           {{ name = 'plain', listen = '{http}', redirect_to_https = true }},
         ]\n"
    )
}

fn wait_until_trusted(fixture: &Fixture, pebble: &Pebble, domain: &str, args: &[&str]) {
    eventually_blocking(&format!("curl trusts {domain}"), || {
        !served(fixture.listener(0), domain).is_empty()
            && curl(fixture.listener(0), &pebble.root, domain, "/", args).is_ok()
    });
}

fn metric(fixture: &Fixture, name: &str) -> u64 {
    let (page, prefix) = (fixture.metrics(), format!("seawall_balancer_{name} "));
    page.lines().find_map(|line| line.strip_prefix(&prefix)).unwrap().parse().unwrap()
}

#[test]
fn http_01_is_the_fallback_and_is_answered_before_the_redirect() {
    needs!(CURL, OPENSSL, PEBBLE);
    let pebble = Pebble::start().unwrap();
    // The CA cannot reach this `https` listener.
    let listeners = listeners(pebble.http, free_address().unwrap(), "");
    let fixture = Fixture::from_toml(&(listeners + &pebble.section(&["a.test"])));
    wait_until_trusted(&fixture, &pebble, "a.test", &[]);
    assert_eq!(metric(&fixture, "acme_failures_total"), 1);
    let mut plain = Connection::open(pebble.http).unwrap().with_host("a.test");
    assert_eq!(plain.get("/.well-known/acme-challenge/not-pending").unwrap().status, 308);
}

#[test]
fn tls_alpn_01_works_on_a_listener_that_requires_client_certificates() {
    needs!(CURL, OPENSSL, PEBBLE);
    let (pebble, clients) = (Pebble::start().unwrap(), Authority::new());
    let (alice, own) = (clients.issue(&["alice"]), clients.issue(&["own.test"]));
    let secure = format!(", client_ca_file = {:?}", clients.ca_file());
    let fixture = Fixture::from_toml(&format!(
        "certificate = [{{ {} }}]\n{}{}\nchallenge = 'tls-alpn-01'",
        pair(&own),
        listeners(free_address().unwrap(), pebble.https, &secure),
        pebble.section(&["a.test"]),
    ));
    let identity = ["--cert", alice.cert.to_str().unwrap(), "--key", alice.key.to_str().unwrap()];
    wait_until_trusted(&fixture, &pebble, "a.test", &identity);
    assert!(curl(pebble.https, &pebble.root, "a.test", "/", &[]).is_err());
    curl(pebble.https, clients.ca_file(), "own.test", "/", &identity).unwrap();
    assert_eq!(metric(&fixture, "acme_failures_total"), 0);
}

#[test]
fn domains_change_live_and_a_failing_one_keeps_its_backoff() {
    needs!(CURL, OPENSSL, PEBBLE);
    let pebble = Pebble::start().unwrap();
    let config = |domains: &[&str], email: &str| {
        let listeners = listeners(pebble.http, pebble.https, "");
        format!("{listeners}{}\nchallenge = 'http-01'\nemail = '{email}'", pebble.section(domains))
    };
    let fixture = Fixture::from_toml(&config(&[BLOCKED, "a.test"], "one@a.test"));
    wait_until_trusted(&fixture, &pebble, "a.test", &[]);
    eventually_blocking("the failure is counted", || metric(&fixture, "acme_failures_total") == 1);

    fixture.reload_toml(&config(&["a.test"], "one@a.test"));
    eventually_blocking("the name is removed", || metric(&fixture, "acme_certificates_missing") == 0);
    fixture.reload_toml(&config(&[BLOCKED, "b.test"], "one@a.test"));
    wait_until_trusted(&fixture, &pebble, "b.test", &[]);
    assert!(curl(pebble.https, &pebble.root, "a.test", "/", &[]).is_err());
    assert_eq!(
        [metric(&fixture, "acme_failures_total"), metric(&fixture, "acme_certificates_missing")],
        [1, 1]
    );

    // Other settings end the backoff.
    fixture.reload_toml(&config(&[BLOCKED, "c.test"], "two@a.test"));
    wait_until_trusted(&fixture, &pebble, "c.test", &[]);
    eventually_blocking("the name is tried again", || metric(&fixture, "acme_failures_total") == 2);
}

#[test]
fn certificate_is_renewed_and_survives_a_restart_without_the_ca() {
    needs!(CURL, OPENSSL, PEBBLE);
    let mut pebble = Pebble::start().unwrap();
    let config = parse(&(listeners(pebble.http, pebble.https, "") + &pebble.section(&["a.test"])));
    let (dir, clock) = (Arc::new(tempfile::tempdir().unwrap()), TestClock::new());
    let fixture = Fixture::launch_in(config.clone(), Default::default(), dir.clone(), clock.clone());
    wait_until_trusted(&fixture, &pebble, "a.test", &[]);
    let first = served(pebble.https, "a.test");
    assert_ne!(metric(&fixture, "certificate_expiry_timestamp_seconds"), 0);

    clock.advance_wall(Duration::from_secs((LIFETIME_DAYS * 2 / 3 + 1) * 86_400));
    eventually_blocking("the certificate is renewed", || served(pebble.https, "a.test") != first);
    let renewed = served(pebble.https, "a.test");
    fixture.stop(Duration::ZERO);
    fixture.wait_for_exit();
    pebble.stop();

    let store = dir.path().join("data/balancer/acme").read_dir().unwrap().next().unwrap().unwrap().path();
    assert_eq!(store.read_dir().unwrap().count(), 3);
    for (name, mode) in [("", 0o700), ("account.json", 0o600), ("a.test.pem", 0o600), ("a.test.dat", 0o600)] {
        assert_eq!(store.join(name).metadata().unwrap().permissions().mode() & 0o777, mode, "{name}");
    }
    let key = rcgen::KeyPair::from_pem(&std::fs::read_to_string(store.join("a.test.pem")).unwrap()).unwrap();
    assert_eq!(key.algorithm(), &rcgen::PKCS_ECDSA_P256_SHA256);

    let fixture = Fixture::launch_in(config, Default::default(), dir, TestClock::new());
    assert_eq!(served(pebble.https, "a.test"), renewed);
    curl(pebble.https, &pebble.root, "a.test", "/", &[]).unwrap();
    // An order would fail now. The first tick would have started it, and the next one counted it.
    for n in [1, 2] {
        let _open: Vec<_> = (0..n).map(|_| fixture.client()).collect();
        eventually_blocking("a tick has passed", || metric(&fixture, "connections") == n);
    }
    assert_eq!(metric(&fixture, "acme_failures_total"), 0);

    // Another directory's certificates are separate.
    let listeners = listeners(pebble.http, pebble.https, "");
    fixture.reload_toml(&(listeners + &pebble.section(&["a.test"]).replace("/dir'", "/other'")));
    eventually_blocking("the certificate is withdrawn", || served(pebble.https, "a.test").is_empty());
}

#[test]
fn damaged_certificate_and_forgotten_account_are_replaced() {
    needs!(CURL, OPENSSL, PEBBLE);
    let pebble = Pebble::start().unwrap();
    let config = parse(&(listeners(pebble.http, pebble.https, "") + &pebble.section(&["a.test"])));
    let dir = Arc::new(tempfile::tempdir().unwrap());
    let run = || {
        let fixture = Fixture::launch_in(config.clone(), Default::default(), dir.clone(), TestClock::new());
        wait_until_trusted(&fixture, &pebble, "a.test", &[]);
        fixture.stop(Duration::ZERO);
        fixture.wait_for_exit();
    };
    run();
    let store = dir.path().join("data/balancer/acme").read_dir().unwrap().next().unwrap().unwrap().path();
    let account = || std::fs::read_to_string(store.join("account.json")).unwrap();
    let unknown = account().replace("/my-account/", "/my-account/ffff");
    std::fs::write(store.join("account.json"), &unknown).unwrap();
    std::fs::write(store.join("a.test.pem"), "damaged").unwrap();
    run();
    assert_ne!(account(), unknown);
}
