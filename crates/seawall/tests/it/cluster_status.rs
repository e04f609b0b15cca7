//! `seawall status` and `seawall cluster add`, from an operator's machine against three hosts.

use std::process::Output;

use seawall_testkit::hosts::network;
use seawall_testkit::needs;
use serde_json::{Value, json};

use crate::harness::{assert_contains, assert_exit, binary, eventually, json_of, stdout_of};

#[test]
fn status_shows_every_host_including_those_that_are_down() {
    needs!(CURL, HOSTS);
    let [a, b, c, operator] = network(["a", "b", "c", "operator"]);
    let run = |program: &str, args: &str| -> Output {
        let mut command = operator.command(program);
        command.args(args.split(' ')).current_dir(operator.dir());
        command.env("SEAWALL_CONFIG", "out/10.0.0.1/seawall.toml").output().unwrap()
    };
    let program = binary().display().to_string();
    let seawall = |args: &str| run(&program, args);
    let status = |args: &str| -> Value {
        let output = seawall(&format!("status --json {args}"));
        let report: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(report["healthy"], output.status.success(), "{report}");
        report
    };
    let column = |report: &Value, list: &str, field: &str| -> Value {
        report[list].as_array().unwrap().iter().map(|row| row[field].clone()).collect()
    };
    // Neither the registry nor the balancer opens the database.
    let postgres = "postgres://app@10.0.0.4/app?sslmode=disable";
    stdout_of(&seawall(&format!(
        "cluster init --out out --domain test --postgres {postgres} 10.0.0.1 10.0.0.2 10.0.0.3"
    )));

    let down = status("registry");
    assert_eq!(column(&down, "systems", "answers"), json!([false, false, false]));
    assert_contains(&down["problems"].to_string(), &["cannot read the registry"]);
    assert_exit(&seawall("cluster add --dir out 10.0.0.9"), 1, &["nothing was written", "--offline"]);
    assert!(!operator.dir().join("out/10.0.0.9").exists());

    let [_a, b_process, c_process] = [&a, &b, &c].map(|host| {
        let config = operator.dir().join(format!("out/{}/seawall.toml", host.ip()));
        let (config, data) = (config.display().to_string(), host.dir().join("data").display().to_string());
        host.start("up", binary(), &["up", "registry", "balancer", "--config", &config, "--data", &data])
            .unwrap()
    });
    let healthy = json_of(&seawall("status registry balancer --json --wait 2m"));
    assert_eq!(column(&healthy, "systems", "healthy"), json!(vec![true; 6]));
    eventually("all members are listed", || {
        column(&status("registry"), "members", "name") == json!(["10.0.0.1", "10.0.0.2", "10.0.0.3"])
    });
    let text = stdout_of(&seawall("status registry balancer --wait 2m"));
    assert_contains(
        &text,
        &["10.0.0.3  balancer  10.0.0.3:8081", env!("CARGO_PKG_VERSION"), "leader", "6 of 6"],
    );

    let curl = |args: &str| {
        let token = std::fs::read_to_string(operator.dir().join("out/admin.token")).unwrap();
        let options = format!(
            "-fsS --retry 60 --retry-delay 1 --noproxy * --cacert out/ca.pem --oauth2-bearer {}",
            token.trim()
        );
        stdout_of(&run("curl", &format!("{options} --resolve registry.test:8443:10.0.0.2 {args}")))
    };
    let instance = r#"{"Name":"links","Address":"10.0.0.4","Port":7011,"Check":{"TTL":"1h"}}"#;
    curl(&format!("-X PUT -d {instance} https://10.0.0.1:8500/v1/agent/service/register"));
    eventually("a critical instance is listed", || {
        column(&status("links"), "systems", "address")
            == json!(["10.0.0.1:7010", "10.0.0.2:7010", "10.0.0.3:7010", "10.0.0.4:7011"])
    });
    assert_eq!(status("registry")["advice"], json!([]));
    for server in ["10.0.0.1:8500", "10.0.0.2:8500", "10.0.0.3:8500", "registry.test:8443"] {
        let instance = json!({"Name": "app", "ID": "app-8080", "Address": server.split(':').next()});
        curl(&format!("-X PUT -d {instance} https://{server}/v1/agent/service/register"));
    }
    let apps: Value = serde_json::from_str(&curl("https://10.0.0.1:8500/v1/catalog/service/app")).unwrap();
    assert_eq!(
        column(&json!({"apps": apps}), "apps", "Node"),
        json!(["10.0.0.1", "10.0.0.2", "10.0.0.3", "seawall-shared"])
    );

    stdout_of(&seawall("cluster add --dir out 10.0.0.9"));
    let config = std::fs::read_to_string(operator.dir().join("out/10.0.0.9/seawall.toml")).unwrap();
    assert_contains(&config, &[r#"node_name = "10.0.0.9""#]);
    let tokens = std::fs::read_to_string(operator.dir().join("out/10.0.0.9/tokens.jsonl")).unwrap();
    let added: Value = serde_json::from_str(tokens.lines().last().unwrap()).unwrap();
    let key = format!("seawall/tokens/{}", added["sha256"].as_str().unwrap());
    let shared = curl(&format!("https://registry.test:8443/v1/kv/{key}?raw"));
    assert!(tokens.ends_with(&shared) && shared.contains("host-10.0.0.9"), "{shared}");

    c.silence().unwrap();
    eventually("the silent host is shown as failed", || {
        let report = status("registry");
        // The configuration now names the added host too, which never starts.
        column(&report, "systems", "healthy") == json!([true, true, false, false])
            && report["problems"] == json!(["the registry member 10.0.0.3 has failed"])
    });
    eventually("--local ignores it", || status("registry --local")["healthy"] == true);
    drop((b_process, c_process));
    eventually("the loss of the quorum is shown", || {
        status("registry")["problems"][0] == "the registry has no leader"
    });
}

#[test]
fn status_says_how_to_stop_sharing_a_node_name() {
    needs!(HOSTS);
    let hosts = network(["a", "b", "c"]);
    let dir = hosts[0].dir();
    let seawall = |args: &str| {
        stdout_of(&hosts[0].command(binary()).args(args.split(' ')).current_dir(dir).output().unwrap())
    };
    let postgres = "postgres://app@10.0.0.1/app?sslmode=disable";
    seawall(&format!(
        "cluster init --out out --domain test --postgres {postgres} 10.0.0.1 10.0.0.2 10.0.0.3"
    ));

    let start = |number: usize, name: &str| {
        let host = &hosts[number];
        let config = format!("--config={}/out/{}/seawall.toml", dir.display(), host.ip());
        let data = format!("--data={}/data", host.dir().display());
        let name = format!("--set=registry.node_name='{name}'");
        host.start("up", binary(), &["up", "registry", &config, &data, &name]).unwrap()
    };
    let status = || seawall("status registry --config out/10.0.0.1/seawall.toml --wait 2m");

    let mut switched = Vec::new();
    for (number, process) in [0, 1, 2].map(|number| start(number, "registry-1")).into_iter().enumerate() {
        let name = hosts[number].ip().to_string();
        let advice = format!("on {name}: registry.node_name = \"{name}\"");
        eventually(&advice, || status().contains(&advice));
        drop(process);
        switched.push(start(number, &name));
    }
    eventually("the advice is gone", || !status().contains("node_name"));
}
