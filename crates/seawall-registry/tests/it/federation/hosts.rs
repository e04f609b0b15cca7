//! A datacenter of three servers and one of a single server, on four hosts with TLS and tokens.

use std::sync::Arc;
use std::time::Duration;

use seawall_net::clock::SystemClock;
use seawall_net::listeners::{Exposure, Listeners};
use seawall_net::tls::NodeTls;
use seawall_registry::Config;
use seawall_testkit::hosts::{Host, network};
use seawall_testkit::needs;
use seawall_testkit::tls::Authority;
use seawall_testkit::wait::eventually_blocking as eventually;
use tokio::runtime::{Builder, Runtime};

use super::requests::node_with_tokens;
use crate::harness::deps;

/// The runtime's threads are in the host's network namespace.
fn start(host: &Host, datacenter: &str, all: &[(&str, &[&Host])], ca: &Authority) -> Runtime {
    let servers =
        |hosts: &[&Host], port: u16| hosts.iter().map(|host| format!("{}:{port}", host.ip())).collect();
    let (token_file, key_file) = (host.dir().join("token"), host.dir().join("key"));
    std::fs::write(&token_file, "federation").unwrap();
    std::fs::write(&key_file, format!("the-secret-of-{datacenter}-0123456789")).unwrap();
    let mut config =
        Config { listen: (host.ip(), 8500).into(), datacenter: datacenter.into(), ..Config::default() };
    config.federation.token_file = token_file;
    config.federation.datacenters =
        all.iter().map(|(name, hosts)| ((*name).into(), servers(hosts, 8500))).collect();
    config.dns.listen = seawall_registry::dns::Listen::Off;
    let cluster = &mut config.cluster;
    (cluster.listen, cluster.key_file) = ((host.ip(), 8300).into(), key_file);
    cluster.join = servers(all.iter().find(|(name, _)| *name == datacenter).unwrap().1, 8300);
    cluster.election = Duration::from_millis(500);
    let tokens = [("federation", "registry:read:service:"), ("apps", "registry:write:key:apps/")];
    let mut node = node_with_tokens(&tokens, false);
    node.tls = Some(NodeTls::load(seawall_testkit::node::files(ca), Arc::new(SystemClock::new())).unwrap());
    node.registries = vec![config.listen.to_string()];
    let start = || {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        runtime.block_on(async {
            let mut deps = deps(host.dir(), config.clone());
            deps.host.seed = u32::from(host.ip()).into();
            deps.host.listeners = Listeners::for_node(Exposure::default(), node);
            seawall_registry::start(config, deps).await.unwrap();
        });
        runtime
    };
    host.enter(start).unwrap()
}

#[test]
fn requests_pass_a_silent_server_and_fail_for_a_silent_datacenter() {
    needs!(CURL, HOSTS);
    let [home, a, b, c] = &network(["home", "a", "b", "c"]);
    let (ca, all) = (Authority::new(), [("dc1", &[home][..]), ("dc2", &[a, b, c])]);
    let _servers =
        [(home, "dc1"), (a, "dc2"), (b, "dc2"), (c, "dc2")].map(|(host, dc)| start(host, dc, &all, &ca));
    let expect = |token: &str, args: &[&str], path: &str, text: &str| {
        eventually(&format!("{path} returns {text}"), || {
            let mut curl = home.command("curl");
            curl.args(["-s", "--noproxy", "*", "--max-time", "30", "--oauth2-bearer", token, "--cacert"]);
            curl.arg(ca.ca_file()).args(["--connect-to", &format!("::{}:", home.ip())]).args(args);
            let output = curl.arg(format!("https://localhost:8500/v1/{path}")).output().unwrap();
            String::from_utf8_lossy(&output.stdout).contains(text)
        });
    };
    let write = |value| expect("apps", &["-X", "PUT", "-d", value], "kv/apps/a?dc=dc2", "true");
    expect("federation", &[], "federation/datacenters", r#""consul":{"Passing":3"#);
    // A server is in the catalog before it has a vote, and two voters tolerate no failure.
    for host in [a, b, c] {
        expect("federation", &[], "status/peers?dc=dc2", &format!("{}:8300", host.ip()));
    }
    write("first");
    expect("apps", &["-X", "PUT"], "kv/other?dc=dc2", "Permission denied");

    a.silence().unwrap();
    write("second");
    expect("apps", &[], "kv/apps/a?dc=dc2&raw", "second");

    b.silence().unwrap();
    expect("federation", &[], "federation/datacenters", "No cluster leader");
    c.silence().unwrap();
    expect("apps", &[], "kv/apps/a?dc=dc2&raw", "Remote DC has no server currently reachable");
    expect("federation", &[], "federation/datacenters", r#""Status":"lost""#);

    [a, b, c].iter().for_each(|host| host.restore().unwrap());
    expect("apps", &[], "kv/apps/a?dc=dc2&raw", "second");
    expect("federation", &[], "federation/datacenters", r#""Status":"up""#);
}
