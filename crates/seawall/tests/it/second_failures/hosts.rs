//! Three hosts on the rig, with the configuration that `seawall cluster init` writes.

use std::fs;
use std::io::Read;
use std::net::TcpStream;
use std::path::PathBuf;

use seawall_rig::fault::process::Process;
use seawall_testkit::hosts::{Host, Patroni, Postgres, network};
use seawall_testkit::needs;
use serde_json::Value;

use crate::harness::{HANG, assert_exit, binary, eventually, seawall, stdout_of};

/// A cluster of the hosts `a`, `b` and `c`, as seen from a fourth.
struct Cluster<'a> {
    client: &'a Host,
    dir: PathBuf,
}

impl<'a> Cluster<'a> {
    fn init(client: &'a Host, flags: &[&str]) -> Cluster<'a> {
        let dir = client.dir().join("out");
        let mut init = client.command(binary());
        init.args(["cluster", "init", "--domain", "test", "--out"])
            .arg(&dir)
            .args(flags)
            .args(["a", "b", "c"]);
        stdout_of(&init.output().unwrap());
        Cluster { client, dir }
    }

    fn file(&self, name: &str) -> String {
        self.dir.join(name).display().to_string()
    }

    fn up(&self, host: &Host, systems: &[&str]) -> Process {
        let config = self.file(&format!("{}/seawall.toml", host.name()));
        let data = host.dir().join("data");
        let args = ["up", "--config", &config, "--data", data.to_str().unwrap()];
        host.start("up", binary(), &[&args, systems].concat()).unwrap()
    }

    /// The JSON of a successful response, or else null.
    fn curl(&self, url: &str, args: &[&str]) -> Value {
        let token = fs::read_to_string(self.file("admin.token")).unwrap();
        let mut curl = self.client.command("curl");
        curl.args(["-sf", "-m", "5", "--noproxy", "*", "--cacert", &self.file("ca.pem")]);
        curl.args(["--oauth2-bearer", token.trim()]).args(args).arg(format!("https://{url}"));
        serde_json::from_slice(&curl.output().unwrap().stdout).unwrap_or_default()
    }

    /// Waits until the Patroni on `asked` knows a member with this role, and returns its index.
    fn member(&self, asked: &Host, role: &str) -> usize {
        let mut index = None;
        eventually(&format!("the cluster has a {role}"), || {
            let cluster = self.curl(&format!("{}:8008/cluster", asked.name()), &[]);
            let found =
                cluster["members"].as_array().into_iter().flatten().find(|member| member["role"] == role);
            index = found.and_then(|member| ["a", "b", "c"].iter().position(|name| member["name"] == *name));
            index.is_some()
        });
        index.unwrap()
    }

    fn shorten(&self, host: &Host) {
        let addr = format!("https://{}:7010", host.name());
        let mut command = self.client.command(binary());
        command.args(["links", "--addr", &addr, "--ca-file", &self.file("ca.pem")]);
        command.args(["--token-file", &self.file("admin.token"), "shorten", "https://example.com/"]);
        eventually("a link is created", || command.output().unwrap().status.success());
    }
}

fn log(host: &Host, name: &str) -> String {
    fs::read_to_string(host.dir().join(format!("{name}.stderr"))).unwrap()
}

#[test]
fn relay_leaves_a_frozen_registry_and_follows_its_list() {
    needs!(CURL, HOSTS);
    let [client, hosts @ ..] = &network(["client", "a", "b", "c"]);
    let cluster = Cluster::init(client, &["--patroni", "client,b,c"]);
    let _registries = hosts.each_ref().map(|host| cluster.up(host, &["registry"]));
    let list = cluster.file("patroni/client/registries");
    let args = ["cluster", "relay", "--registries-file", &list, "--ca-file", &cluster.file("ca.pem")];
    let _relay = client.start("relay", binary(), &args).unwrap();
    let until_relayed_to = |name: &str| {
        eventually(&format!("the relay uses {name}"), || {
            cluster.curl("127.0.0.1:8520/v1/agent/self", &[])["Config"]["NodeName"] == name
                && cluster.curl("127.0.0.1:8520/v1/kv/key", &["-XPUT"]) == true
        });
    };
    eventually("all are ready", || log(client, "relay").matches("is ready").count() >= 3);
    until_relayed_to("a");

    let mut open = client.enter(|| TcpStream::connect("127.0.0.1:8520")).unwrap().unwrap();
    hosts[0].pause().unwrap();
    open.set_read_timeout(Some(HANG)).unwrap();
    assert_eq!(open.read(&mut [0]).unwrap(), 0, "the relay closes the connection");
    until_relayed_to("b");

    fs::write(&list, "c:8500\n").unwrap();
    until_relayed_to("c");
    fs::write(&list, "no port\n").unwrap();
    eventually("the list is refused", || log(client, "relay").contains("keeping the previous list"));
    until_relayed_to("c");

    assert_exit(&seawall(&args), 78, &["HOST:PORT"]);
    assert_exit(&seawall(&[&args[..], &["--listen", "0.0.0.0:0"]].concat()), 2, &["loopback"]);
}

#[test]
#[ignore = "cargo xtask verify scenarios"]
fn patroni_needs_no_registry_on_its_host_and_a_power_cut_keeps_the_history() {
    needs!(CURL, HOSTS, PATRONI);
    let [client, hosts @ ..] = &network(["client", "a", "b", "c"]);
    let bin_dir = Patroni::bin_dir().unwrap();
    let cluster =
        Cluster::init(client, &["--patroni", "a,b,c", "--postgres-bin-dir", bin_dir.to_str().unwrap()]);
    let up = |host: &Host| Some(cluster.up(host, &["registry", "links"]));
    let patroni = |host: &Host| {
        Some(Patroni::start(host, &cluster.dir.join("patroni").join(host.name()), &binary()).unwrap())
    };
    let before = (hosts.each_ref().map(up), hosts.each_ref().map(patroni));
    let standby = format!("\"synchronous\":\"{}\"", hosts[cluster.member(&hosts[0], "sync_standby")].name());
    for host in hosts {
        cluster.shorten(host);
        eventually("the evidence is saved", || {
            let files = fs::read_dir(host.dir().join("data/witness")).into_iter().flatten().flatten();
            let texts = Vec::from_iter(files.map(|file| fs::read_to_string(file.path()).unwrap_or_default()));
            // The links and their analytics.
            texts.iter().filter(|text| text.contains(&standby)).count() == 2
        });
    }

    hosts.iter().for_each(|host| host.pause().unwrap());
    hosts.iter().for_each(|host| host.kill().unwrap());
    drop(before);
    let mut processes = hosts.each_ref().map(up);
    let mut members = hosts.each_ref().map(patroni);
    hosts.iter().for_each(|host| cluster.shorten(host));
    let logs = hosts.each_ref().map(|host| log(host, "up")).concat();
    assert!(logs.contains("has lost no commits") && !logs.contains("starting a new history"), "{logs}");

    let synchronous = &hosts[cluster.member(&hosts[0], "sync_standby")];
    let primary = cluster.member(synchronous, "leader");
    drop(members[cluster.member(synchronous, "replica")].take());
    drop(processes[primary].take());
    let logged = log(&hosts[primary], "patroni").len();
    eventually("the primary keeps renewing its key", || {
        log(&hosts[primary], "patroni")[logged..].matches("the leader with the lock").count() >= 15
    });
    cluster.shorten(synchronous);
    assert!(!log(&hosts[primary], "patroni")[logged..].contains("demot"));
}

#[test]
#[ignore = "cargo xtask verify scenarios"]
fn host_that_loses_packets_gives_up_its_ranges_until_that_ends() {
    needs!(CURL, HOSTS, NFTABLES, POSTGRES);
    let [db, hosts @ ..] = &network(["db", "a", "b", "c"]);
    let postgres = Postgres::create(db, &[]).unwrap();
    let cluster = Cluster::init(db, &["--postgres", &postgres.url()]);
    let _processes = hosts.each_ref().map(|host| cluster.up(host, &["registry", "chat"]));
    // For each host: whether it has ranges, and whether it reports loss.
    let until = |expected: [(bool, bool); 3]| {
        eventually(&format!("the members are {expected:?}"), || {
            let report = cluster.curl("a:7020/-/ownership", &[]);
            let state = |host: &Host| {
                let address = format!("{}:7020", host.ip());
                let member =
                    report["members"].as_array()?.iter().find(|member| member["address"] == address)?;
                Some((member["ranges"][0].is_u64(), member["is_lossy"] == true))
            };
            hosts.each_ref().map(state) == expected.map(Some)
        });
    };
    until([(true, false); 3]);

    hosts[2].lose_packets(20).unwrap();
    until([(true, false), (true, false), (false, true)]);
    hosts[2].lose_packets(0).unwrap();
    until([(true, false); 3]);
    assert_eq!(hosts.each_ref().map(|host| log(host, "up").matches("heavy packet loss").count()), [0, 0, 1]);
}
