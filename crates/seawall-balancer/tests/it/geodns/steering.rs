//! Which region a client gets, through failures, drains and reloads.

use std::net::{TcpListener, UdpSocket};
use std::sync::Arc;

use seawall_net::clock::SystemClock;
use seawall_testkit::fault::process::Process;
use seawall_testkit::http::blocking::{Connection, request};
use seawall_testkit::needs;
use seawall_testkit::servers::program::HAPROXY;
use seawall_testkit::{hosts, mmdb};
use serde_json::json;

use super::*;

const EUROPE: &str = "10.1.2.0/24";

#[test]
fn client_subnet_selects_the_region_and_gets_the_widest_safe_scope() {
    needs!(DIG);
    let dns = Dns::start(|config| config);
    for (args, subnet, answer) in [
        ("+subnet=10.1.2.0/24", "10.1.2.0/24/17", "A 192.0.2.2"),
        ("+subnet=10.1.128.0/24", "10.1.128.0/24/24", "A 192.0.2.1"),
        ("+subnet=10.1.0.0/16", "10.1.0.0/16/17", "A 192.0.2.2"),
        ("+subnet=198.51.100.0/24", "198.51.100.0/24/1", "A 192.0.2.1"),
        ("+subnet=fd00:1::/56 AAAA", "fd00:1::/56/8", "AAAA 2001:db8::2"),
        ("+subnet=10.1.2.0/24 TXT", "10.1.2.0/24/0", "SOA"),
        ("+subnet=0 -b 127.0.0.3", "0.0.0.0/0/0", "A 192.0.2.3"),
    ] {
        dns.expect(
            &format!("www.z.test {args}"),
            &[&format!("CLIENT-SUBNET: {subnet} "), &format!("IN {answer}")],
        );
    }
    dns.fixture.reload_toml(&dns.config.replace("[geodns]", "[geodns]\nclient_subnet = false"));
    wait_until("the subnet is ignored", || dns.address_for(EUROPE) == "192.0.2.1");
    assert!(!dns.dig("www.z.test +subnet=10.1.2.0/24").contains("CLIENT-SUBNET"));
}

#[test]
fn files_locate_clients_and_are_followed() {
    needs!(DIG);
    let dir = tempfile::tempdir().unwrap();
    let (database, networks) = (dir.path().join("geo.mmdb"), dir.path().join("ap.txt"));
    let place = |continent, country| json!({ "continent": { "code": continent }, "country": { "iso_code": country } });
    let (germany, turkey) = (place("EU", "DE"), place("EU", "TR"));
    let ranges =
        [("20.0.0.0/9", germany.clone()), ("20.128.0.0/9", place("EU", "FR")), ("30.0.0.0/8", turkey)];
    mmdb::write(&database, &[&ranges[..], &[("2001:db8::/32", germany)]].concat());
    std::fs::write(&networks, "\u{feff}# offices\r\n30.1.0.0/16 # Izmir\r\n").unwrap();
    let dns = Dns::start(|config| {
        config
            .replace("[geodns]", &format!("[geodns]\ndatabase_file = {database:?}"))
            .replace("name = 'us',", &format!("name = 'us', networks_file = {networks:?},"))
            .replace("name = 'eu',", "name = 'eu', continents = ['EU'],")
            .replace("name = 'ap',", "name = 'ap', countries = ['TR'],")
    });
    dns.expect("www.z.test +subnet=20.1.2.0/24", &["20.1.2.0/24/8 ", "IN A 192.0.2.2"]);
    for (subnet, region) in [("2001:db8::/48", 2), ("30.2.0.0/24", 3), ("30.1.0.0/24", 1), ("40.0.0.0/24", 1)]
    {
        assert_eq!(dns.address_for(subnet), format!("192.0.2.{region}"), "{subnet}");
    }
    // IPinfo's layout.
    mmdb::write(&database, &[("40.0.0.0/8", json!({ "country_code": "TR", "continent_code": "AS" }))]);
    wait_until("the new file is used", || dns.address_for("40.0.0.0/24") == "192.0.2.3");

    let problem = || seawall_balancer::check_files(&dns.fixture.config).concat();
    std::fs::write(&networks, "10.0.0.0/8\nparis\n").unwrap();
    assert!(problem().contains("region[0].networks_file") && problem().contains("line 2"), "{}", problem());
    let errors = || {
        serde_json::from_slice::<super::Status>(&dns.fixture.admin_get("/geodns").body).unwrap().file_errors
    };
    wait_until("the status names the line", || errors().concat().contains("line 2"));
    assert!(dns.fixture.metrics().contains("files_rejected 1"));
    std::fs::write(&networks, "10.0.0.0/8\n").unwrap();
    wait_until("the corrected file is accepted", || errors().is_empty());
    assert!(dns.fixture.metrics().contains("files_rejected 0"));
    mmdb::write(&database, &[("40.0.0.0/8", json!({ "autonomous_system_number": 64500 }))]);
    std::fs::write(&networks, "10.0.0.0/8\n").unwrap();
    assert!(problem().contains("has no countries"), "{}", problem());
    std::fs::write(&database, "half a download").unwrap();
    assert!(problem().starts_with("balancer.geodns.database_file: "), "{}", problem());
    assert_eq!(dns.address_for("40.0.0.0/24"), "192.0.2.3");
}

#[test]
fn a_region_that_needs_more_backends_than_its_pool_has_is_refused() {
    for (backend, needed, is_refused) in
        [("192.0.2.1:80", 2, true), ("192.0.2.1:80", 1, false), ("a.test:80", 2, false)]
    {
        let region = format!("{{ name = 'us', pool = 'us', backends_min = {needed} }}");
        let text = format!("pool.us.backends = ['{backend}']\ngeodns.region = [{region}]");
        let problems = toml::from_str::<seawall_balancer::Config>(&text).unwrap().check().concat();
        assert_eq!(problems.contains("backends_min: the pool \"us\" has only 1"), is_refused, "{problems}");
    }
}

#[test]
fn clients_follow_the_failover_order_and_keep_the_last_good_answer() {
    needs!(DIG);
    let dns = Dns::start(|config| config);
    let [us, eu, ap] = &dns.backends;
    eu.set_ready(false);
    dns.wait_for_health("up down up");
    assert_eq!(dns.address_for(EUROPE), "192.0.2.3");
    ap.set_ready(false);
    dns.wait_for_health("up down down");
    let drain = request(dns.fixture.admin, "POST", "/geodns/drain", "", br#"{"region":"us","drained":true}"#);
    assert_eq!(drain.status, 409, "the last region that is up was drained");
    assert_eq!(dns.address_for(EUROPE), "192.0.2.1");
    // Longer than the probe's detection time, after which an answer counts as good.
    std::thread::sleep(std::time::Duration::from_millis(1500));
    us.set_ready(false);
    dns.wait_for_health("down down down");
    dns.fixture.reload_toml(&dns.config.replace("[geodns]", "[geodns]\nttl = '7s'"));
    wait_until("the reload is applied", || dns.dig("www.z.test").contains(" 7 IN A "));
    assert_eq!(dns.address_for(EUROPE), "192.0.2.1");
    let metrics = dns.fixture.metrics();
    for line in ["geodns_unhealthy_locations 3\n", "geodns_region_up{region=\"eu\"} 0\n"] {
        assert!(metrics.contains(line), "{metrics}");
    }
    eu.set_ready(true);
    wait_until("Europe returns", || dns.address_for(EUROPE) == "192.0.2.2");
}

#[test]
fn drained_region_gets_no_clients_even_after_a_restart() {
    needs!(DIG);
    let Dns { fixture, addr, backends, config } = Dns::start(|config| config);
    let (dir, settings) = (Arc::new(tempfile::tempdir().unwrap()), fixture.config.clone());
    let restart = |old: Fixture| {
        old.stop(std::time::Duration::ZERO);
        old.wait_for_exit();
        Fixture::launch_in(settings.clone(), Default::default(), dir.clone(), Arc::new(SystemClock::new()))
    };
    let drain = |dns: &Dns, region: &str, drained: bool| {
        let body = json!({ "region": region, "drained": drained }).to_string();
        request(dns.fixture.admin, "POST", "/geodns/drain", "", body.as_bytes()).status
    };
    let mut dns = Dns { fixture: restart(fixture), addr, backends, config };
    dns.wait_for_health("up up up");
    assert_eq!((drain(&dns, "eu", true), &*dns.address_for(EUROPE)), (200, "192.0.2.3"));
    assert_eq!(
        [drain(&dns, "ap", true), drain(&dns, "us", true), drain(&dns, "mars", true)],
        [200, 409, 404]
    );

    dns.backends[0].set_ready(false);
    dns.fixture = restart(dns.fixture);
    dns.wait_for_health("down up up");
    assert_eq!(dns.address_for(EUROPE), "192.0.2.1");
    assert!(dns.fixture.metrics().contains("geodns_region_drained{region=\"eu\"} 1\n"));
    assert!(request(dns.fixture.admin, "GET", "/config/audit", "", b"").text().contains("region eu"));
    dns.fixture.reload_toml(&dns.config.replace("['ap', 'us']", "[]"));
    wait_until("no region is allowed", || dns.dig("www.z.test +subnet=10.1.2.0/24").contains("SERVFAIL"));
    assert_eq!((drain(&dns, "eu", false), &*dns.address_for(EUROPE)), (200, "192.0.2.2"));
}

#[test]
fn reload_moves_the_port_whole_or_not_at_all() {
    needs!(DIG);
    let (dns, next) = (Dns::start(|config| config), free_address().unwrap());
    let moved =
        dns.config.replace(&dns.addr.to_string(), &next.to_string()).replace("192.0.2.1'", "192.0.2.9'");
    let holder = UdpSocket::bind(next).unwrap();
    dns.fixture.reload_toml(&moved);
    wait_until("it is rejected", || {
        request(dns.fixture.admin, "GET", "/config", "", b"").text().contains("is taken")
    });
    assert_eq!(dns.dig("www.z.test +short"), "192.0.2.1");
    drop((holder, TcpListener::bind(next).unwrap()));

    dns.fixture.reload_toml(&moved);
    wait_until("the old port is free", || UdpSocket::bind(dns.addr).is_ok());
    assert_eq!(dig(next, "www.z.test +short"), "192.0.2.9");
    dns.fixture.reload_toml("route = []");
    wait_until("the new port is free", || UdpSocket::bind(next).is_ok() && TcpListener::bind(next).is_ok());
    assert_eq!(dns.fixture.admin_get("/geodns").status, 404);
}

fn haproxy(host: &hosts::Host, config: &str) -> Process {
    let file = host.dir().join("haproxy.cfg");
    std::fs::write(&file, config).unwrap();
    host.start("haproxy", HAPROXY.find().unwrap(), &["-f", file.to_str().unwrap()]).unwrap()
}

#[test]
fn haproxy_moves_its_traffic_while_a_region_is_silent() {
    needs!(HAPROXY, HOSTS);
    let [near, far, client] = hosts::network(["near", "far", "client"]);
    let _regions = [&near, &far].map(|host| {
        let reply = format!("http-request return status 200 content-type text/plain string {}", host.name());
        haproxy(host, &format!("frontend web\n mode http\n bind :80\n timeout client 5s\n {reply}\n"))
    });
    let config = format!(
        "route = []
        probe = {{ interval = '200ms', timeout = '200ms' }}
        pool = {{ near.backends = ['{}:80'], far.backends = ['{}:80'] }}
        [geodns]
        listen = ['127.0.0.1:53']
        region = [{{ name = 'far', pool = 'far' }}, {{ name = 'near', pool = 'near', networks = ['127.0.0.0/8'] }}]
        zone = [{{ name = 'z.test', nameservers = ['ns.other.test'], geo_names = ['www.z.test'] }}]",
        near.ip(),
        far.ip()
    );
    // HAProxy has no health check here, so only DNS can move its traffic.
    let proxy = "resolvers geo\n nameserver one 127.0.0.1:53\n timeout resolve 100ms\n\
        listen web\n mode http\n bind 127.0.0.1:80\n retries 0\n timeout connect 200ms\n timeout client 5s\n \
        timeout server 500ms\n server www www.z.test:80 resolvers geo resolve-prefer ipv4 init-addr none\n";
    let scenario = || {
        let _fixture = Fixture::from_toml(&config);
        let _proxy = haproxy(&client, proxy);
        let region = || Some(Connection::open(([127, 0, 0, 1], 80).into()).ok()?.get("/").ok()?.into_text());
        let wait_for = |name: &str| wait_until(name, || region().is_some_and(|region| region == name));
        wait_for("near");
        near.silence().unwrap();
        wait_for("far");
        near.restore().unwrap();
        wait_for("near");
    };
    client.enter(scenario).unwrap();
}
