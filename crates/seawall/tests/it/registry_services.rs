//! `seawall registry services|register|deregister|watch`.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Command, Output, Stdio};

use seawall_rig::fault::process::{Process, Spec};
use seawall_testkit::http::blocking::request;
use serde_json::json;

use crate::harness::{HANG, Site, assert_exit, binary, eventually, json_lines_of, seawall, trimmed_stdout};

fn arguments(site: &Site, words: &str) -> Vec<String> {
    format!("registry --addr {} {words}", site.registry).split(' ').map(str::to_owned).collect()
}

fn run(site: &Site, words: &str) -> Output {
    seawall(&Vec::from_iter(arguments(site, words).iter().map(String::as_str)))
}

fn ok(site: &Site, words: &str) -> String {
    trimmed_stdout(&run(site, words))
}

/// Starts `watch WORDS`, whose output goes to `NAME.stdout`.
fn watch(site: &Site, name: &str, words: &str) -> Process {
    let args = arguments(site, &format!("watch {words}")).into_iter().map(Into::into).collect();
    Process::start(&Spec {
        name: name.into(),
        binary: binary(),
        args,
        env: Vec::new(),
        dir: site.dir.clone(),
    })
    .unwrap()
}

#[test]
fn instances_are_registered_listed_and_deregistered() {
    let site = Site::temporary();
    let _up = site.start(&["registry"]);
    let flags =
        "--name web --id web-1 --address ::1 --port 80 --tag v1 --tag \x1b[2J --meta zone=a=b --ttl 1h";
    assert_eq!(ok(&site, &format!("register {flags} --deregister-after 1m")), "registered web-1");
    let file = site.dir.join("services.json").display().to_string();
    let web = json!({"id": "web-2", "name": "web", "port": 81, "enable_tag_override": true,
        "checks": [{"id": "beat", "ttl": "1h", "status": "passing"}]});
    fs::write(&file, format!("\u{feff}{}", json!({"services": [web, {"name": "db"}]}))).unwrap();
    assert_eq!(ok(&site, &format!("register {file}")), "registered web-2\nregistered db");

    let expected = "id     node        address       status    tags\n\
                    web-1  registry-1  [::1]:80      critical  v1,\\u{1b}[2J\n\
                    web-2  registry-1  127.0.0.1:81  passing";
    assert_eq!(ok(&site, "services web"), expected);
    let values = |words: &str, pointer: &str| {
        let rows = json_lines_of(&run(&site, &format!("services --json {words}")));
        json!(Vec::from_iter(rows.iter().map(|row| row.pointer(pointer))))
    };
    assert_eq!(values("web --passing", "/Service/ID"), json!(["web-2"]));
    assert_eq!(values("web --tag v1", "/Service/Meta/zone"), json!(["a=b"]));
    assert_eq!(values("--tag v1", "/Name"), json!(["web"]));
    assert_exit(&run(&site, "services --dc other"), 1, &["No path to datacenter"]);

    for usage in
        ["--name a --interval 1s", "--name a --ttl 1s --tcp a:1", "--name a --ttl 5", "a.json --port 1"]
    {
        assert_exit(&run(&site, &format!("register {usage}")), 2, &[]);
    }
    assert_eq!(ok(&site, &format!("deregister --file {file}")), "deregistered web-2\nderegistered db");
    assert_exit(&run(&site, "deregister db"), 1, &["cannot deregister db", "404", "--node"]);
    assert_exit(&run(&site, "deregister db --node registry-1"), 1, &["no such instance"]);
    ok(&site, "deregister web-1 --node registry-1");
    for (content, cause) in [
        ("{", "line 1"),
        ("{}", "no service or check"),
        (r#"{"service":{"name":"a","check":{"args":["true"],"interval":"1s"}}}"#, "runs a script"),
        (r#"{"services":[{"name":"a"},{}]}"#, "service 2"),
    ] {
        fs::write(&file, content).unwrap();
        assert_exit(&run(&site, &format!("register {file}")), 1, &[cause]);
    }
    assert_eq!(ok(&site, "services"), "service  tags\nconsul");
}

#[test]
fn directory_of_definitions_is_registered_and_deregistered() {
    let site = Site::temporary();
    let _up = site.start(&["registry"]);
    let dir = site.dir.join("consul.d");
    fs::create_dir(&dir).unwrap();
    fs::write(dir.join("web.hcl"), r#"ui = true  service { name = "web" }"#).unwrap();
    let checks = json!({"checks": [
        {"name": "disk", "ttl": "1h", "status": "passing"},
        {"name": "beat", "ttl": "1h", "status": "warning", "service_id": "web"},
    ]});
    fs::write(dir.join("checks.json"), checks.to_string()).unwrap();

    let registered = run(&site, &format!("register {}", dir.display()));
    assert_exit(&registered, 0, &["web.hcl: `ui` is not supported"]);
    assert!(ok(&site, "services web").contains("warning"));
    assert_eq!(
        ok(&site, &format!("deregister --file {}", dir.display())),
        "deregistered web\nderegistered disk"
    );
}

#[test]
fn configuration_directory_is_never_ignored_silently() {
    let site = Site::temporary();
    let file = site.dir.join("consul.hcl");
    let setting = format!("agent.config_dir={}", file.display());

    for (system, text, code, message) in [
        ("agent", "retry_join = [\"127.0.0.2\"]  ui = true", 0, "`ui` is not supported"),
        ("agent", "verify_outgoing = true", 78, "the files demand TLS"),
        ("agent", "retry_join = [", 78, "has 1 problem"),
        ("registry", "", 0, "a server does not read it"),
    ] {
        fs::write(&file, text).unwrap();
        let output = seawall(&["config", "check", system, "--set", &setting]);
        assert_exit(&output, code, &[]);
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(printed.contains(message), "{printed}");
    }

    let _up = site.start(&["registry", "--set", &setting]);
    assert_eq!(request(site.registry, "PUT", "/v1/agent/reload", "", b"").status, 400);
}

#[test]
fn watch_reports_changes_across_a_loss_of_data_and_ends_on_a_signal() {
    let site = Site::temporary();
    assert_exit(&run(&site, "watch key a"), 1, &["cannot connect"]);
    let up = site.start(&["registry"]);
    let watches = [("key", "key a"), ("prefix", "prefix a -- cat"), ("service", "service web --json")];
    let processes = watches.map(|(name, words)| watch(&site, name, words));
    let output = |name: &str| fs::read_to_string(site.dir.join(format!("{name}.stdout"))).unwrap();
    let shows =
        |name: &str, text: &str| eventually(&format!("{name} shows {text}"), || output(name).contains(text));
    for (name, empty) in [("key", "(no such key)"), ("prefix", "[]"), ("service", "[]")] {
        shows(name, empty);
    }
    ok(&site, "kv put a one");
    ok(&site, "register --name web");
    shows("key", "one");
    shows("prefix", r#""Value":"b25l""#);
    shows("service", r#""Service":"web""#);

    drop(up);
    let _up = site.in_subdirectory("empty").start(&["registry"]);
    shows("key", "one\n(no such key)\n");
    ok(&site, "kv put a two");
    shows("key", "two");
    assert_eq!(output("key"), "(no such key)\none\n(no such key)\ntwo\n");
    for (mut process, stop) in
        processes.into_iter().zip([Process::terminate, Process::interrupt, Process::terminate])
    {
        stop(&mut process).unwrap();
        assert!(seawall_drill::block_on(process.wait_exit(HANG)).unwrap().unwrap().success());
    }

    let mut piped =
        Command::new(binary()).args(arguments(&site, "watch key a")).stdout(Stdio::piped()).spawn().unwrap();
    assert_eq!(BufReader::new(piped.stdout.take().unwrap()).lines().next().unwrap().unwrap(), "two");
    eventually("watch notices the closed pipe", || piped.try_wait().unwrap().is_some());
    assert!(piped.wait().unwrap().success());
}
