//! Follows the manual's cluster pages on the multi-host rig, then uses all six systems while the network is recorded.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use memchr::memmem;
use seawall_rig::hosts::Machines;
use seawall_testkit::hosts::{Capture, Host, Postgres, Redis, rig};
use seawall_testkit::needs;

use crate::harness::binary;
use crate::manual;

const PAGES: [&str; 4] = [
    "getting-started/three-hosts.md",
    "operations/apply.md",
    "operations/upgrade.md",
    "operations/cluster.md",
];
/// What users store. It must never cross the network in clear.
const CONTENT: &str = "lighthouse7keeper7diary";
const IN_CLEAR: &str = "sent7without7tls";
/// Only catches a hang.
const SESSION_TIMEOUT: Duration = Duration::from_secs(540);

#[test]
#[ignore = "cargo xtask verify scenarios"]
fn documented_commands_give_a_working_cluster_that_leaks_nothing() {
    needs!(CURL, HOSTS, MACHINES, OPENSSL, POSTGRES, REDIS, TCPDUMP);
    let names = [
        "sw1.example.org",
        "sw2.example.org",
        "sw3.example.org",
        "sw4.example.org",
        "db.example.org",
        "laptop",
    ];
    let (network, [hosts @ .., db, laptop]) = rig(names);
    for (system, host) in
        ["links", "chat", "feed", "graph", "registry", "operator"].into_iter().zip(hosts[..3].iter().cycle())
    {
        network.add_name(&format!("{system}.example.org"), host).unwrap();
    }
    let (postgres, redis) =
        (Postgres::create(&db, &["fsync=off"]).unwrap(), Redis::create(&db, &[]).unwrap());
    let work = laptop.dir();
    fs::copy(postgres.ca_file(), work.join("db-ca.pem")).unwrap();
    fs::copy(redis.ca_file(), work.join("redis-ca.pem")).unwrap();
    fs::write(work.join("db.password"), postgres.password()).unwrap();
    fs::write(work.join("redis.password"), redis.password()).unwrap();
    let admin = Machines::new(&laptop).unwrap();
    let machines = hosts.each_ref().map(|host| admin.boot(host).unwrap());

    let capture = Capture::start(&network).unwrap();
    let pages = PAGES.map(manual::read).concat();
    // A page's last output may lack a line end.
    let blocks = PAGES.map(|page| manual::commands(&manual::read(page))).join("echo\n");
    let prelude = "PATH=$BINARY_DIR:$PATH\ntrap 'echo \"failed: $BASH_COMMAND\" >&2' ERR\n";
    let script = [prelude, &blocks, include_str!("use.sh"), include_str!("apply.sh")].concat();
    let environment = [
        format!("BINARY_DIR={}", binary().parent().unwrap().display()),
        format!("CONTENT={CONTENT}"),
        format!("IN_CLEAR={IN_CLEAR}"),
        "no_proxy=*".to_owned(),
    ];
    let mut args = vec!["-C", work.to_str().unwrap()];
    args.extend(environment.iter().map(String::as_str));
    args.extend(["bash", "-euo", "pipefail", "-c", &script]);
    let mut session = admin.start("session", "env", &args).unwrap();
    let ended = seawall_drill::block_on(session.wait_exit(SESSION_TIMEOUT)).unwrap();
    // A failed session may have left `seawall up` in the background.
    laptop.kill().unwrap();
    drop(machines);
    let logs = hosts.each_ref().map(|host| read(host.dir().join("journal.stdout")));
    let printed = logs.concat() + &read(work.join("session.stdout")) + &read(work.join("session.stderr"));
    assert!(ended.is_ok_and(|status| status.success()), "{printed}");
    assert_eq!(manual::missing_output(&pages, &printed), None, "{printed}");

    let packets = capture.finish().unwrap();
    let is_captured = |text: &str| memmem::find(&packets, text.as_bytes()).is_some();
    assert!(is_captured(IN_CLEAR), "the capture misses what is sent in clear");
    assert!(
        !is_captured(CONTENT) && !is_captured("rust-lang.org"),
        "user content crossed the network in clear"
    );
    for file in secret_files(work, &hosts) {
        let text = read(&file);
        // Of a PEM file, the key's first line that is not the same in all keys.
        let key = text.split_once("BEGIN PRIVATE KEY-----\n").and_then(|(_, key)| key.lines().nth(1));
        let secret = key.unwrap_or(&text).trim();
        assert!(secret.len() >= 16, "{file:?} holds no secret");
        assert!(!is_captured(secret), "{file:?} crossed the network in clear");
        assert!(!printed.contains(secret), "{file:?} is in a log or in a command's output");
    }
}

fn secret_files(work: &Path, hosts: &[Host]) -> Vec<PathBuf> {
    let operator =
        "cluster/ca.key cluster/admin.token cluster/metrics.token shop.token bob.token carol.token";
    let own = "host.token raft.key ticket.key node.pem balancer.pem postgres.password redis.password";
    let of_host = |host: &Host| {
        let dir = work.join("cluster").join(host.name());
        own.split(' ').map(move |file| dir.join(file))
    };
    operator.split(' ').map(|file| work.join(file)).chain(hosts.iter().flat_map(of_host)).collect()
}

fn read(file: impl AsRef<Path>) -> String {
    String::from_utf8_lossy(&fs::read(file).unwrap()).into_owned()
}
