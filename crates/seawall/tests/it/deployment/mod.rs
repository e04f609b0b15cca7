//! Follows the manual's cluster pages on the multi-host rig, then uses all six systems while the network is recorded.
//!
//! Only `ssh`, `scp` and `systemctl` are replaced, by the scripts in `bin/`.

use std::ffi::OsStr;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use memchr::memmem;
use seawall_rig::fault::process::Process;
use seawall_testkit::hosts::{Capture, Host, Postgres, Redis, rig};
use seawall_testkit::needs;

use crate::harness::{binary, stdout_of};
use crate::manual;

const PAGES: [&str; 3] = ["getting-started/three-hosts.md", "operations/upgrade.md", "operations/cluster.md"];
const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/deployment");
/// What users store. It must never cross the network in clear.
const CONTENT: &str = "lighthouse7keeper7diary";
const IN_CLEAR: &str = "sent7without7tls";
/// Only catches a hang.
const SESSION_TIMEOUT: Duration = Duration::from_secs(480);

#[test]
#[ignore = "cargo xtask verify scenarios"]
fn documented_commands_give_a_working_cluster_that_leaks_nothing() {
    needs!(CURL, HOSTS, OPENSSL, POSTGRES, REDIS, TCPDUMP);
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
    let machines = work.join("machines");
    let _managers = hosts.each_ref().map(|host| boot(host, &machines));

    let capture = Capture::start(&network).unwrap();
    let pages = PAGES.map(manual::read).concat();
    let blocks = manual::commands(&pages);
    let script = format!("trap 'echo \"failed: $BASH_COMMAND\" >&2' ERR\n{blocks}{}", include_str!("use.sh"));
    let environment = [
        format!("PATH={SCRIPTS}/bin:{}:/usr/sbin:/usr/bin:/sbin:/bin", binary().parent().unwrap().display()),
        format!("MACHINES={}", machines.display()),
        format!("CONTENT={CONTENT}"),
        format!("IN_CLEAR={IN_CLEAR}"),
    ];
    let mut args = vec!["-i", "-C", work.to_str().unwrap()];
    args.extend(environment.iter().map(String::as_str));
    args.extend(["bash", "-euo", "pipefail", "-c", &script]);
    let mut session = laptop.start("session", "env", &args).unwrap();
    let ended = seawall_drill::block_on(session.wait_exit(SESSION_TIMEOUT)).unwrap();
    // A failed session may have left `seawall up` in the background.
    laptop.kill().unwrap();
    let output = |host: &Host, name: &str| {
        ["stdout", "stderr"].map(|kind| read(host.dir().join(format!("{name}.{kind}")))).concat()
    };
    let logs = hosts.each_ref().map(|host| output(host, "service"));
    let printed = output(&laptop, "session") + &logs.concat();
    assert!(ended.is_ok_and(|status| status.success()), "{printed}");
    assert_eq!(manual::missing_output(&pages, &printed), None, "{printed}");
    // The upgrade loop ends early without failing. Adding a host and renewing restart nothing.
    assert_eq!(logs.map(|log| log.matches("service started").count()), [2, 2, 2, 1], "{printed}");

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

/// Gives `host` a nearly empty `/etc`, `/var` and `/usr/local/bin` under `machines`, with a script `enter` that runs a
/// command there, and starts its service manager.
fn boot(host: &Host, machines: &Path) -> Process {
    let root = machines.join(host.name());
    let create = |path: &str, text: Option<&str>, mode| {
        let path = root.join(path);
        text.map_or_else(|| fs::create_dir_all(&path), |text| fs::write(&path, text)).unwrap();
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    };
    for dir in ["bin", "etc", "etc/systemd/system", "var", "var/lib"] {
        create(dir, None, 0o755);
    }
    for (file, text) in [
        ("etc/passwd", "root:x:0:0::/:/bin/sh\n"),
        ("etc/group", "root:x:0:\n"),
        ("etc/nsswitch.conf", "hosts: files\n"),
        ("etc/hosts", ""),
    ] {
        create(file, Some(text), 0o644);
    }
    stdout_of(
        &Command::new("mkfifo").args(["var/request", "var/response"]).current_dir(&root).output().unwrap(),
    );

    let path = format!("PATH={SCRIPTS}/bin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin");
    let mut enter = host.command("env");
    enter.args(["-i", &path, "sh", &format!("{SCRIPTS}/enter.sh")]).arg(&root);
    let quote = |word: &OsStr| format!("'{}' ", word.to_str().unwrap().replace('\'', r"'\''"));
    let words: String = [enter.get_program()].into_iter().chain(enter.get_args()).map(quote).collect();
    create("enter", Some(&format!("#!/bin/sh\nexec {words}\"$@\"\n")), 0o755);
    let enter = root.join("enter");
    host.start("service", "sh", &[enter.to_str().unwrap(), "sh", &format!("{SCRIPTS}/manager.sh")]).unwrap()
}

fn read(file: impl AsRef<Path>) -> String {
    String::from_utf8_lossy(&fs::read(file).unwrap()).into_owned()
}
