//! Unmodified clients.

use std::collections::BTreeSet;

use seawall_registry::dns::DnsConfig;
use seawall_testkit::fault::process::{Process, Spec};
use seawall_testkit::http::receiver::Receiver;
use seawall_testkit::needs;
use seawall_testkit::servers::program::{HAPROXY, Program};
use seawall_testkit::wait::eventually;
use seawall_testkit::{free_address, http};
use serde_json::json;

use super::{check, register, registry_with_dns};

const DIG: Program = Program { name: "dig" };

#[tokio::test]
async fn dig_reads_each_kind_of_record_and_retries_over_tcp() {
    needs!(DIG);
    let (r, dns) = registry_with_dns(DnsConfig::default()).await;
    let dig = async |arguments: &str| {
        let mut command = tokio::process::Command::new(DIG.find().unwrap());
        command
            .args(["-r", "@127.0.0.1", "-p", &dns.port().to_string(), "+time=30"])
            .args(arguments.split(' '));
        String::from_utf8(command.output().await.unwrap().stdout).unwrap()
    };
    register(&r, "a", "10.0.0.1", check("passing")).await;
    register(&r, "b", "fd00::2", check("passing")).await;
    for (arguments, expected) in [
        ("+short web.service.consul", "10.0.0.1\n"),
        ("+short +tcp web.service.consul AAAA", "fd00::2\n"),
        ("+short _web._tcp.service.consul SRV", "1 1 80 a.node.dc1.consul.\n"),
        ("+short -x fd00::2", "b.node.dc1.consul.\n"),
        ("+short consul SOA", "ns.consul. hostmaster.consul. "),
        ("+short consul NS", "registry-1.node.dc1.consul.\n"),
        ("+dnssec none.service.consul", "status: NXDOMAIN"),
        ("+edns=1 +noednsnegotiation consul", "status: BADVERS"),
    ] {
        let output = dig(arguments).await;
        assert!(output.contains(expected) && !output.contains("malformed"), "{arguments}: {output}");
    }
    for number in 2..=20 {
        register(&r, &format!("n{number}"), &format!("10.0.0.{number}"), check("passing")).await;
    }
    let output = dig("+noedns web.service.consul SRV").await;
    assert!(output.contains("Truncated, retrying in TCP") && output.contains("ANSWER: 21"), "{output}");
}

#[tokio::test]
async fn haproxy_server_template_follows_the_healthy_instances() {
    needs!(HAPROXY);
    let (r, dns) = registry_with_dns(DnsConfig::default()).await;
    let backends = [("one", Receiver::start()), ("two", Receiver::start())];
    for (id, backend) in &backends {
        backend.respond("200 OK", id);
        let port: u16 = backend.url("").rsplit(':').next().unwrap().parse().unwrap();
        let check = json!({"TTL": "1h", "Status": "passing"});
        let body = json!({"Name": "web", "ID": id, "Address": "127.0.0.1", "Port": port, "Check": check});
        r.register(&body.to_string()).await;
    }
    let (dir, front) = (tempfile::tempdir().unwrap(), free_address().unwrap());
    let config = format!(
        "global\n maxconn 100\n\
         resolvers registry\n nameserver one {dns}\n accepted_payload_size 8192\n timeout resolve 100ms\n\
         listen web\n mode http\n bind {front}\n timeout connect 30s\n timeout client 30s\n timeout server 30s\n \
         server-template web 4 _web._tcp.service.consul resolvers registry resolve-opts allow-dup-ip init-addr none\n"
    );
    let file = dir.path().join("haproxy.cfg");
    std::fs::write(&file, config).unwrap();
    let (binary, args) = (HAPROXY.find().unwrap(), vec!["-db".into(), "-f".into(), file.into()]);
    let spec = Spec { name: "haproxy".into(), binary, args, env: Vec::new(), dir: dir.path().into() };
    let _haproxy = Process::start(&spec).unwrap();
    eventually("HAProxy listens", async || std::net::TcpStream::connect(front).is_ok()).await;
    let reaches = async |expected: &[&str]| {
        let mut reached = BTreeSet::new();
        for _ in 0..4 {
            reached.insert(http::request(front, "GET", "/", "", b"").await.into_text());
        }
        reached.iter().eq(expected)
    };
    eventually("HAProxy uses both instances", async || reaches(&["one", "two"]).await).await;
    r.put_ok("/v1/agent/check/fail/service:one", "").await;
    eventually("HAProxy leaves out the failed instance", async || reaches(&["two"]).await).await;
}
