//! Choosing and replacing the server's certificates.

use std::fs;
use std::io::{Read, Write};

use seawall_testkit::needs;
use seawall_testkit::tls::{Authority, Issued};
use seawall_testkit::wait::eventually_blocking;

use super::tools::{curl, s_client, served};
use super::{connect, site};
use crate::backend::{Backend, Behavior};
use crate::fixture::Fixture;

fn pem(issued: &Issued) -> String {
    fs::read_to_string(&issued.cert).unwrap()
}

#[test]
fn sni_selects_exact_name_then_wildcard_then_first() {
    needs!(CURL, OPENSSL);
    let (ca, backend) = (Authority::new(), Backend::start(Behavior::Respond));
    let [first, wildcard, exact] = ["a.test", "*.b.test", "www.b.test"].map(|name| ca.issue(&[name]));
    let fixture = Fixture::from_toml(&site(backend.addr, &[&first, &wildcard, &exact], ""));
    let addr = fixture.listener(0);
    for (name, expected) in [
        ("a.test", &first),
        ("api.b.test", &wildcard),
        ("WWW.b.test", &exact),
        ("deep.api.b.test", &first),
        ("b.test", &first),
    ] {
        assert_eq!(served(addr, name), pem(expected), "{name}");
    }
    assert!(s_client(addr, &["-noservername"]).contains(&pem(&first)));
    assert_eq!(curl(addr, ca.ca_file(), "api.b.test", "/", &[]), Ok(backend.addr.port().to_string()));
}

#[test]
fn certificates_change_on_disk_and_by_reload_while_a_connection_stays_open() {
    needs!(OPENSSL);
    let (ca, backend) = (Authority::new(), Backend::start(Behavior::Respond));
    let [live, renewed, reloaded] = [(); 3].map(|()| ca.issue(&["a.test"]));
    let fixture = Fixture::from_toml(&site(backend.addr, &[&live], ""));
    let addr = fixture.listener(0);
    let mut open = connect(addr, &ca);
    let mut request_on_open_connection = || {
        open.write_all(b"HEAD / HTTP/1.1\r\nhost: a.test\r\n\r\n").unwrap();
        let (mut head, mut byte) = (Vec::new(), [0]);
        while !head.ends_with(b"\r\n\r\n") {
            open.read_exact(&mut byte).unwrap();
            head.extend(byte);
        }
        assert!(head.starts_with(b"HTTP/1.1 200"));
    };
    request_on_open_connection();

    fs::copy(&renewed.cert, &live.cert).unwrap();
    fs::copy(&renewed.key, &live.key).unwrap();
    eventually_blocking("the new files are served", || served(addr, "a.test") == pem(&renewed));
    request_on_open_connection();

    fixture.reload_toml(&site(backend.addr, &[&reloaded], ""));
    eventually_blocking("the new configuration is served", || served(addr, "a.test") == pem(&reloaded));
    request_on_open_connection();
}

#[test]
fn broken_replacement_keeps_the_old_certificate_until_it_is_repaired() {
    needs!(OPENSSL);
    let (ca, backend) = (Authority::new(), Backend::start(Behavior::Respond));
    let [live, renewed] = [(); 2].map(|()| ca.issue(&["a.test"]));
    let fixture = Fixture::from_toml(&site(backend.addr, &[&live], ""));
    let (addr, old) = (fixture.listener(0), pem(&live));

    fs::copy(&renewed.cert, &live.cert).unwrap();
    assert!(seawall_balancer::check_files(&fixture.config)[0].contains("does not match"));
    // The connection gauge is set just before each check of the files, so two changes of it enclose one check.
    let gauge_is = |n: usize| fixture.metrics().contains(&format!("seawall_balancer_connections {n}\n"));
    let open = connect(addr, &ca);
    eventually_blocking("the connection is counted", || gauge_is(1));
    drop(open);
    eventually_blocking("the files were checked", || gauge_is(0));
    assert_eq!(served(addr, "a.test"), old);

    fs::copy(&renewed.key, &live.key).unwrap();
    eventually_blocking("the repaired pair is served", || served(addr, "a.test") == pem(&renewed));
}

#[test]
fn missing_certificate_does_not_hold_back_the_renewal_of_another() {
    needs!(OPENSSL);
    let ca = Authority::new();
    let backend = Backend::start(Behavior::Respond);
    let [deleted, live, renewed] = ["a.test", "b.test", "b.test"].map(|name| ca.issue(&[name]));
    let fixture = Fixture::from_toml(&site(backend.addr, &[&deleted, &live], ""));
    let addr = fixture.listener(0);
    let old = pem(&deleted);

    fs::remove_file(&deleted.cert).unwrap();
    fixture.wait_for_metric("\nseawall_balancer_files_rejected 1");
    fs::create_dir(&deleted.cert).unwrap();
    fs::copy(&renewed.cert, &live.cert).unwrap();
    fs::copy(&renewed.key, &live.key).unwrap();
    eventually_blocking("the renewal is served", || served(addr, "b.test") == pem(&renewed));
    assert_eq!(served(addr, "a.test"), old);
    fixture.wait_for_metric("\nseawall_balancer_files_rejected 1");

    fs::remove_dir(&deleted.cert).unwrap();
    fs::write(&deleted.cert, old).unwrap();
    fixture.wait_for_metric("\nseawall_balancer_files_rejected 0");
}
