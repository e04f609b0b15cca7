//! Certificates that renew themselves, and keys that change under a running process on loopback.

use std::fs;
use std::io::{BufRead, BufReader};
use std::net::TcpStream;
use std::process::{Command, Stdio};

use seawall_net::tls::PEER_NAME;
use seawall_testkit::needs;
use serde_json::json;

use super::{HOSTS, Operator};
use crate::harness::{Site, assert_exit, binary, eventually, piped, stdout_of};

const DATABASE_HOSTS: [&str; 3] = ["db1.test", "192.0.2.8", "2001:db8::1"];

/// A cluster whose certificates expired two years ago.
fn old_cluster() -> Operator {
    let operator = Operator::new();
    let init = format!("cluster init --out out --domain example.test --patroni {}", DATABASE_HOSTS.join(","));
    stdout_of(&operator.run("faketime", &format!("-f -3y {} {init} {HOSTS}", binary().display())));
    operator
}

#[test]
fn process_starts_with_an_expired_certificate_and_follows_its_raft_keys() {
    needs!(FAKETIME, OPENSSL, CURL);
    let operator = old_cluster();
    assert!(!operator.verifies("", "out/192.0.2.1/node.pem"));

    let site = Site::temporary();
    let raft = seawall_testkit::free_address().unwrap();
    let file = |name| operator.path("out/192.0.2.1").join(name);
    let files =
        [("tls.cert_file", "node.pem"), ("tls.ca_file", "ca.pem"), ("registry.cluster.key_file", "raft.key")];
    let mut settings = site.settings();
    settings.extend(files.map(|(key, name)| format!("--set={key}={}", file(name).display())));
    settings.push(format!("--set=registry.cluster.listen={raft}"));
    let up = site.up_with(&["registry"], settings);
    let curl = format!("--fail --noproxy * --cacert out/ca.pem https://{}/-/healthy", site.registry);
    eventually("it serves a valid certificate", || operator.run("curl", &curl).status.success());
    eventually("Raft listens", || TcpStream::connect(raft).is_ok());

    let run_step = |step| stdout_of(&piped(&["cluster", "rotate-step"], json!([step]).to_string()));
    for (client, accepted) in [(&operator, true), (&old_cluster(), false)] {
        let request = json!({
            "address": site.registry,
            "line": "GET /-/healthy",
            "ca": operator.files()["out/ca.pem"],
            "identity": client.files()["out/192.0.2.2/node.pem"],
        });
        run_step(json!({"Certificate": {"request": request, "accepted": accepted}}));
    }

    let wait_for = |key: &str, accepted| {
        run_step(json!({"RaftKey": {"address": raft, "key": key, "accepted": accepted}}))
    };
    let old = fs::read_to_string(file("raft.key")).unwrap();
    let new = "a new key of sufficient length";
    fs::write(file("raft.key"), new).unwrap();
    eventually("a file without overlap is rejected", || up.log().contains("none of the keys in use"));
    wait_for(new, false);

    fs::write(file("raft.key"), format!("{old}also {new}")).unwrap();
    wait_for(new, true);
    wait_for(&old, true);

    fs::write(file("raft.key"), new).unwrap();
    wait_for(&old, false);
}

#[test]
fn database_host_renews_its_file() {
    needs!(FAKETIME, OPENSSL);
    let operator = old_cluster();
    for host in DATABASE_HOSTS {
        let file = format!("out/patroni/{host}/server.pem");
        let kind = if host.ends_with(".test") { "hostname" } else { "ip" };
        let is_valid = || operator.verifies(&format!("-purpose sslserver -verify_{kind} {host}"), &file);
        assert!(!is_valid());

        // After a failed assertion it ends by itself, because its file is gone.
        let mut command = Command::new(binary());
        let mut renewer =
            command.args(["cluster", "renew-database"]).arg(operator.path(&file)).spawn().unwrap();
        eventually("the certificate is renewed", is_valid);
        renewer.kill().unwrap();
        renewer.wait().unwrap();
    }
}

#[test]
fn renewer_outlasts_failing_writes() {
    needs!(FAKETIME, OPENSSL);
    let operator = old_cluster();
    let file = "out/patroni/db1.test/server.pem";
    let script = r#"trap '' XFSZ; ulimit -S -f 0; exec "$0" cluster renew-database "$1""#;
    let mut command = Command::new("sh");
    command.args(["-c", script]).arg(binary()).arg(operator.path(file)).stderr(Stdio::piped());
    let mut renewer = command.spawn().unwrap();

    let mut log = BufReader::new(renewer.stderr.take().unwrap()).lines();
    assert!(log.any(|line| line.unwrap().contains("cannot write")));
    stdout_of(&operator.run("prlimit", &format!("--pid {} --fsize=unlimited:", renewer.id())));
    eventually("the certificate is renewed", || operator.verifies("-purpose sslserver", file));
    renewer.kill().unwrap();
    renewer.wait().unwrap();
}

#[test]
fn issuer_is_limited_to_its_own_names() {
    needs!(FAKETIME, OPENSSL);
    let operator = old_cluster();
    let openssl = |args: &str| stdout_of(&operator.run("openssl", args));
    let peer = format!("DNS:{PEER_NAME}");
    for (file, own) in [
        ("patroni/db1.test/server.pem", "DNS:db1.test"),
        ("patroni/192.0.2.8/server.pem", "IP:192.0.2.8"),
        ("patroni/2001:db8::1/server.pem", "IP:2001:db8::1"),
        ("192.0.2.1/balancer.pem", "DNS:links.example.test"),
        ("192.0.2.1/node.pem", &peer),
    ] {
        let text = fs::read_to_string(operator.path("out").join(file)).unwrap();
        let sections: Vec<&str> = text.split("-----BEGIN").collect();
        let issuer = ["", sections[2], sections[4]].join("-----BEGIN").replace("SEAWALL ISSUER", "PRIVATE");
        fs::write(operator.path("issuer.pem"), issuer).unwrap();

        for name in [own, &peer, "DNS:db2.test", "IP:192.0.2.2", "IP:2001:db8::2"] {
            openssl(&format!(
                "req -CA issuer.pem -key out/{file} -subj /CN=leaf -addext subjectAltName={name} -out leaf.pem"
            ));
            let verified =
                operator.run("openssl", "verify -CAfile out/ca.pem -untrusted issuer.pem leaf.pem");
            assert_eq!(verified.status.success(), name == own, "{file} for {name}: {verified:?}");
        }
    }
}

#[test]
fn refused_rotation_changes_nothing() {
    let operator = Operator::with_cluster();
    fs::write(operator.path("out/ssh_config"), "ProxyCommand false\n").unwrap();
    let before = operator.files();

    assert_exit(&operator.seawall("cluster rotate database --dir out"), 2, &["without --patroni"]);
    assert_exit(&operator.seawall("cluster rotate ca --dir out --lifetime 59s"), 2, &["1m"]);
    assert_exit(&operator.seawall("cluster rotate all --dir out"), 1, &["Nothing was changed"]);
    assert_eq!(operator.files(), before);
}
