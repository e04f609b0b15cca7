//! Client commands with host names, TLS and tokens.

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::process::{Command, Output, Stdio};

use seawall_net::tls::NodeFiles;
use seawall_testkit::tls::Authority;

use crate::harness::{
    CHAT_NO_SHEDDING, Site, UpProcess, assert_contains, assert_exit, binary, eventually, json_of, seawall,
    stdout_of, trimmed_stdout,
};

/// `seawall up` with TLS and a token.
struct Secured {
    up: UpProcess,
    ca: Authority,
    config: String,
    token_file: String,
}

impl Secured {
    fn start(systems: &[&str], args: &[&str]) -> Secured {
        let (site, ca) = (Site::temporary(), Authority::new());
        let NodeFiles { cert_file, key_file, ca_file, .. } = seawall_testkit::node::files(&ca);
        let [config, token_file] =
            ["tls.toml", "token"].map(|name| site.dir.join(name).display().to_string());
        std::fs::write(&token_file, "s3cret\n").unwrap();
        let tls =
            format!("[tls]\ncert_file = {cert_file:?}\nkey_file = {key_file:?}\nca_file = {ca_file:?}\n");
        std::fs::write(&config, format!("{tls}[exposure]\ntoken_file = {token_file:?}\n")).unwrap();
        let up = site.up(&[systems, args, &["--config", &config]].concat());
        let status = [&["status", "--config", &config], systems].concat();
        eventually("the systems are ready", || site.run(&status).status.success());
        Secured { up, ca, config, token_file }
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(binary());
        command
            .args(args)
            .env("SEAWALL_CA_FILE", self.ca.ca_file())
            .env("SEAWALL_TOKEN_FILE", &self.token_file);
        command
    }

    fn run(&self, args: &[&str]) -> Output {
        self.command(args).output().unwrap()
    }
}

fn url(addr: SocketAddr) -> String {
    format!("https://localhost:{}", addr.port())
}

#[test]
fn commands_reach_tls_ports_by_url_address_or_configuration() {
    let node = Secured::start(&["registry", "balancer", "links", "graph"], &[]);
    let site = &node.up.site;
    for (addr, args) in [
        (site.registry, &["registry", "kv", "put", "a", "1"][..]),
        (site.admin, &["balancer", "backends"]),
        (site.links, &["links", "shorten", "https://example.org/"]),
        (site.graph, &["graph", "obj", "add", "user", "name=ann"]),
    ] {
        stdout_of(&node.run(&[args, &["--addr", &url(addr)]].concat()));
        stdout_of(&node.run(&[args, &["--addr", &addr.to_string()]].concat()));
        stdout_of(&site.run(&[args, &["--config", &node.config, "--token-file", &node.token_file]].concat()));
    }
    let health = format!("{}/-/ready", url(site.links));
    let report = json_of(&node.run(&["load", "--rate", "50", "--for", "500ms", "--json", &health]));
    assert!(report["ok"].as_u64().unwrap() > 0, "{report}");
}

#[test]
fn connection_errors_name_the_cause_and_a_fix() {
    let node = Secured::start(&["links"], &[]);
    let (links, foreign) = (node.up.site.links, Authority::new());
    let (https, http) = (url(links), format!("http://{links}"));
    let plain_site = Site::temporary();
    let _plain = plain_site.start(&["links"]);
    let foreign = foreign.ca_file().to_str().unwrap();
    for (addr, args, code, parts) in [
        (&https, &["--ca-file", foreign][..], 1, &["unknown CA", "--ca-file"][..]),
        (&https, &["--ca-file", "/no/ca.pem"], 1, &["/no/ca.pem"]),
        (
            &https.replace("localhost", "other.localhost"),
            &[],
            1,
            &["host name other.localhost", "use a name"],
        ),
        (&http, &[], 1, &["speaks TLS", &format!("--addr https://{links}")]),
        (&http, &["--ca-file", foreign], 2, &["needs an https:// address"]),
        (&url(plain_site.links), &[], 1, &["does not speak TLS", "--addr http://localhost:"]),
        (&url(plain_site.chat), &[], 1, &["refused", "seawall up"]),
        (&"localhost".to_owned(), &[], 2, &["no port"]),
    ] {
        assert_exit(&node.run(&[&["links", "ls", "--addr", addr], args].concat()), code, parts);
    }
}

#[test]
fn host_name_selects_the_route_of_a_balancer() {
    let site = Site::temporary();
    let _up = site.start(&["registry", "balancer", "links"]);
    site.wait_until_routed();
    let addr = format!("http://links.localhost:{}", site.balancer.port());
    stdout_of(&seawall(&["links", "--addr", &addr, "shorten", "https://example.org/", "--alias", "spring"]));
    assert_eq!(site.follow("spring").as_deref(), Some("https://example.org/"));
}

#[test]
fn chat_commands_and_tail_work_over_tls() {
    let node = Secured::start(&["chat"], &CHAT_NO_SHEDDING[1..]);
    let addr = url(node.up.site.chat);
    let chat = |args: &[&str]| node.command(&[&["chat", "--addr", &addr], args].concat());
    let create = ["user", "create", "alice", "--json"];
    let anonymous = chat(&create).env_remove("SEAWALL_TOKEN_FILE").output().unwrap();
    assert_exit(&anonymous, 1, &["--token-file"]);
    let alice = json_of(&chat(&create).output().unwrap());
    assert_exit(&chat(&["guild", "list"]).output().unwrap(), 2, &["no user token"]);
    let user = |args: &[&str]| {
        let mut command = chat(args);
        command.env("SEAWALL_CHAT_TOKEN", alice["token"].as_str().unwrap());
        command
    };
    let guild = json_of(&chat(&["guild", "create", "Crew", "--owner", "alice", "--json"]).output().unwrap());
    let create = ["channel", "create", guild["id"].as_str().unwrap(), "news"];
    let channel = trimmed_stdout(&user(&create).output().unwrap());
    let mut tail =
        user(&["tail", "--count", "1"]).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut stderr = BufReader::new(tail.stderr.take().unwrap()).lines();
    assert_eq!(stderr.next().unwrap().unwrap(), "connected as alice");
    stdout_of(&user(&["send", &channel, "hello"]).output().unwrap());
    assert_contains(&stdout_of(&tail.wait_with_output().unwrap()), &["alice: hello"]);

    let plain = ["chat", "tail", "--addr", &addr.replace("https", "http")];
    let refused = node.command(&plain).env("SEAWALL_CHAT_TOKEN", "t").output().unwrap();
    assert_exit(&refused, 1, &["speaks TLS", "--addr https://"]);
}
