//! Wildcards by DNS-01. A name and its wildcard are ordered together, and need two records of one name.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use seawall_testkit::servers::pebble::Pebble;
use seawall_testkit::{free_address, needs};

use super::{listeners, metric, wait_until_trusted};
use crate::backend::{Backend, Behavior};
use crate::fixture::Fixture;

/// The CA cannot reach the listeners.
fn obtain_both(pebble: &Pebble, keys: &str) -> Fixture {
    let listeners = listeners(free_address().unwrap(), free_address().unwrap(), "");
    let section = pebble.section(&["z.test", "*.z.test"]);
    let fixture = Fixture::from_toml(&format!("{listeners}{section}\n{keys}"));

    for name in ["z.test", "shop.z.test"] {
        wait_until_trusted(&fixture, pebble, name, &[]);
    }
    assert_eq!(metric(&fixture, "acme_failures_total"), 0);
    fixture
}

#[test]
fn geodns_serves_the_records() {
    needs!(CURL, OPENSSL, PEBBLE);
    let dns = free_address().unwrap();
    let backend = Backend::start(Behavior::Respond);
    let keys = format!(
        "challenge = 'dns-01'
         [pool.us]
         backends = ['{}']
         [geodns]
         listen = ['{dns}']
         region = [{{ name = 'us', pool = 'us', addresses = ['127.0.0.1'] }}]
         zone = [{{ name = 'z.test', nameservers = ['ns.other.test'], geo_names = ['*.z.test'] }}]",
        backend.addr
    );
    obtain_both(&Pebble::with_dns(dns).unwrap(), &keys);
}

#[test]
fn hook_adds_and_removes_the_records() {
    needs!(CURL, OPENSSL, PEBBLE);
    let pebble = Pebble::start().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let hook = dir.path().join("hook");
    let script = format!(
        r#"#!/bin/sh
        echo "$2 $3" >> "$0.$1"
        [ "$1" = cleanup ] || curl -q -fsS --noproxy '*' -d "{{\"host\":\"$2\",\"value\":\"$3\"}}" http://{}/set-txt"#,
        pebble.dns_api
    );
    fs::write(&hook, script).unwrap();
    fs::set_permissions(&hook, Permissions::from_mode(0o700)).unwrap();

    let fixture = obtain_both(&pebble, &format!("dns_hook = {hook:?}\ndns_delay = '0s'"));

    let [added, removed] =
        ["present", "cleanup"].map(|action| fs::read_to_string(hook.with_extension(action)).unwrap());
    assert_eq!(added.lines().filter(|record| removed.contains(record)).count(), 2, "{added}{removed}");

    // A hook that breaks is reported before a renewal needs it.
    for (mode, rejected) in [(0o600, 1), (0o700, 0)] {
        fs::set_permissions(&hook, Permissions::from_mode(mode)).unwrap();
        fixture.wait_for_metric(&format!("\nseawall_balancer_files_rejected {rejected}"));
    }
}
