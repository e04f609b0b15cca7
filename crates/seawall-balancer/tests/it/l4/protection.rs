//! Access rules, limits per backend, database probes, and closing the sessions of a backend that goes down.

use std::io::Write;
use std::net::UdpSocket;

use seawall_testkit::needs;
use seawall_testkit::servers::{postgres, redis};
use seawall_testkit::wait::HANG;
use tokio::runtime::Runtime;

use super::{Origin, assert_closed, assert_receives, assert_relays, connect, single, wait_for_ends};
use crate::backend::{Backend, Behavior};
use crate::fixture::{Fixture, parse};

#[test]
fn access_rules_judge_the_client_that_a_proxy_names() {
    let origin = Origin::new();
    let keys = "proxy_protocol = true\naccess = [{ deny = '192.0.2.9' }, { allow = '192.0.2.0/24' }, { deny = 'all' }]";
    let config = single("tcp", keys, &[origin.addr], "");
    let fixture = Fixture::from_toml(&format!("trusted_proxies = ['127.0.0.1']\n{config}"));
    let connect_as = |ip: &str| {
        let mut client = connect(fixture.listener(0));
        client.write_all(format!("PROXY TCP4 {ip} 127.0.0.1 1 2\r\n").as_bytes()).unwrap();
        client
    };

    assert_closed(&mut connect_as("192.0.2.9"));
    assert_closed(&mut connect_as("198.51.100.1"));
    wait_for_ends(&fixture, "Denied", 2);
    assert_relays(&mut connect_as("192.0.2.1"), &mut origin.accept());
}

#[test]
fn new_rule_ends_a_udp_session_and_drops_its_datagram() {
    let [client, origin] = [(); 2].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
    let config = |keys: &str| single("udp", keys, &[origin.local_addr().unwrap()], "");
    let fixture = Fixture::from_toml(&config(""));
    client.send_to(b"ping", fixture.listener(0)).unwrap();
    origin.set_read_timeout(Some(HANG)).unwrap();
    origin.recv(&mut [0; 4]).unwrap();

    let denying = parse(&config("access = [{ deny = '127.0.0.0/8' }]"));
    fixture.reconfigure(|config| config.listener[0].access = denying.listener[0].access.clone());
    fixture.wait_for_metric("_config_changes_total 1\n");
    client.send_to(b"ping", fixture.listener(0)).unwrap();
    // The old session, and the one that this datagram would have started.
    wait_for_ends(&fixture, "Denied", 2);
    origin.set_nonblocking(true).unwrap();
    assert!(origin.recv(&mut [0; 4]).is_err());
}

#[test]
fn connection_above_the_limit_waits_and_keeps_its_first_bytes() {
    let origin = Origin::new();
    let fixture =
        Fixture::from_toml(&single("tcp", "", &[origin.addr], "backend_in_flight_max = 1\nqueue_max = 1"));
    let first = [connect(fixture.listener(0)), origin.accept()];
    let mut queued = connect(fixture.listener(0));
    queued.write_all(b"early").unwrap();
    fixture.wait_for_metric("_queued 1\n");

    assert_closed(&mut connect(fixture.listener(0)));
    wait_for_ends(&fixture, "PoolFull", 1);
    assert!(origin.listener.accept().is_err());

    drop(first);
    assert_receives(&mut origin.accept(), b"early");
}

#[test]
fn demoted_primary_loses_its_connections_only_with_close_on_down() {
    for closes in [true, false] {
        let origin = Origin::new();
        let agent = Backend::start(Behavior::Respond);
        let probe = format!("port = {}, path = '/primary'", agent.addr.port());
        let keys = format!("close_on_down = {closes}\nprobe = {{ {probe} }}");
        let config = parse(&single("tcp", "", &[origin.addr], &keys));
        let fixture = Fixture::start(config, Default::default());
        let mut client = connect(fixture.listener(0));
        let mut server = origin.accept();
        assert_relays(&mut client, &mut server);

        agent.set_behavior(Behavior::Unavailable);
        fixture.wait_for_pools("it is down", |pools| pools[0].backends[0].health == "down");
        if closes {
            assert_closed(&mut client);
            assert_closed(&mut server);
            wait_for_ends(&fixture, "BackendDown", 1);
        } else {
            assert_relays(&mut client, &mut server);
        }
    }
}

#[test]
fn probes_recognise_real_servers() {
    needs!(POSTGRES, REDIS);
    let runtime = Runtime::new().unwrap();
    let database = runtime.block_on(postgres::start(None, None)).unwrap();
    let cache = runtime.block_on(redis::start(None, None, None)).unwrap();
    let role = |role: &str| {
        format!(r#"kind = 'expect', send = "INFO replication\r\nQUIT\r\n", expect = 'role:{role}'"#)
    };

    for (server, probe, expected) in [
        (&database, "kind = 'postgres'".to_owned(), "up"),
        (&database, format!("kind = 'postgres', user = '{}'", postgres::USER), "up"),
        (&database, "kind = 'redis'".to_owned(), "down"),
        (&cache, "kind = 'redis'".to_owned(), "up"),
        (&cache, role("master"), "up"),
        (&cache, role("slave"), "down"),
    ] {
        let config = single("tcp", "", &[server.address()], &format!("probe = {{ {probe} }}"));
        let fixture = Fixture::without_probe_timeout(&config);
        assert_eq!(fixture.pools()[0].backends[0].health, expected, "{probe}");
    }
}
