//! A registry server and two agents on their own hosts, with TLS and tokens.

use std::fs;

use seawall_rig::fault::process::Process;
use seawall_testkit::hosts::{Host, network};
use seawall_testkit::needs;
use seawall_testkit::tls::Authority;
use serde_json::{Value, json};

use crate::harness::{binary, eventually, seawall};

const TOKEN: &str = "a-token-for-the-agents-0123456789";

fn up(ca: &Authority, host: &Host, system: &str, section: &str) -> Process {
    let tls = seawall_testkit::node::files(ca);
    let config = format!(
        "up.paths_relative_to = 'file'
        tls = {{ cert_file = {:?}, key_file = {:?}, ca_file = {:?} }}
        {section}",
        tls.cert_file, tls.key_file, tls.ca_file
    );
    let [file, token, data] = ["seawall.toml", "token", "data"].map(|name| host.dir().join(name));
    fs::write(&file, config).unwrap();
    fs::write(token, TOKEN).unwrap();
    host.start(
        system,
        binary(),
        &["up", system, "--config", file.to_str().unwrap(), "--data", data.to_str().unwrap()],
    )
    .unwrap()
}

/// Calls the host's own port without a token: b's with TLS, and a's without. `None` unless the status is 200.
fn call(ca: &Authority, host: &Host, path: &str, body: Option<Value>) -> Option<Value> {
    let mut curl = host.command("curl");
    curl.args(["-s", "--fail", "--noproxy", "*", "--max-time", "30", "--cacert"]).arg(ca.ca_file());
    curl.args(body.iter().flat_map(|body| ["-XPUT".to_owned(), format!("-d{body}")]));
    let scheme = if host.name() == "a" { "http" } else { "https" };
    let output = curl.arg(format!("{scheme}://127.0.0.1:8500{path}")).output().unwrap();
    output.status.success().then(|| serde_json::from_slice(&output.stdout).unwrap_or_default())
}

fn dig(host: &Host, name: &str) -> String {
    let output = host.command("dig").args(["@127.0.0.1", "-p", "8600", "+short", name]).output().unwrap();
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

#[test]
fn agents_outlast_a_silent_server_and_a_dead_agent_is_failed() {
    needs!(CURL, DIG, HOSTS);
    let [server, a, b] = &network(["server", "a", "b"]);
    let ca = Authority::new();
    let _server =
        up(&ca, server, "registry", "exposure.token_file = 'token'\nregistry.listen = '0.0.0.0:8500'");
    let agent = |host: &Host| {
        let (ip, name) = (server.ip(), host.name());
        let keys = format!("token_file = 'token', node_name = '{name}', plain_http = {}", name == "a");
        up(&ca, host, "agent", &format!("agent = {{ servers = ['{ip}:8500'], {keys} }}"))
    };
    let _agents = [agent(a), agent(b)];
    let web = json!({ "Name": "web", "Port": 80 });
    eventually("b takes a registration", || {
        call(&ca, b, "/v1/agent/service/register", Some(web.clone())).is_some()
    });
    let passing = || call(&ca, a, "/v1/health/service/web?passing", None);
    let is_found = || {
        passing().is_some_and(|found| found[0]["Node"]["Address"] == b.ip().to_string())
            && dig(a, "web.service.consul") == b.ip().to_string()
    };
    eventually("a finds the service at b's address", is_found);

    server.silence().unwrap();
    assert!(is_found());
    assert_eq!(call(&ca, a, "/v1/health/service/web?passing&consistent", None), None);
    server.restore().unwrap();

    let mut session = None;
    eventually("b creates a session", || {
        session = call(&ca, b, "/v1/session/create", Some(json!({})));
        session.is_some()
    });
    b.power_off().unwrap();
    eventually("the service is no longer passing", || {
        passing() == Some(json!([])) && dig(a, "web.service.consul").is_empty()
    });
    eventually("its session ends", || call(&ca, a, "/v1/session/list", None) == Some(json!([])));

    b.power_on().unwrap();
    let _rebooted = agent(b);
    eventually("the service is back without a new registration", is_found);
}

#[test]
fn agent_beside_a_registry_on_one_port_is_refused() {
    let args = ["config", "check", "registry", "agent", "--set", "agent.servers=['server:8500']"];
    let output = seawall(&args);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success() && stderr.contains("agent.listen: the registry has port 8500 too"),
        "{stderr}"
    );
}
