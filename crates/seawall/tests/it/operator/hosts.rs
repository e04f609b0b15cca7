//! The operator on the multi-host rig: on its default port, and in a cluster with TLS and tokens.

use std::fs;
use std::net::TcpListener;

use seawall_testkit::hosts::{Host, network};
use seawall_testkit::needs;
use serde_json::Value;

use crate::harness::{assert_contains, binary, eventually, json_of, stdout_of};

#[test]
fn busy_default_port_is_a_warning_unless_the_operator_is_named_or_configured() {
    needs!(HOSTS);
    let [host] = network(["host"]);
    let read = |file: &str| fs::read_to_string(host.dir().join(file)).unwrap();
    let seawall =
        |args: &str| host.command(binary()).args(args.split(' ')).current_dir(host.dir()).output().unwrap();
    let up = |name: &str, settings: &[&str]| {
        let data = host.dir().join(name);
        let process =
            host.start(name, binary(), &[&["up", "--data", data.to_str().unwrap()], settings].concat());
        let status = json_of(&seawall(&[&["status", "--json", "--wait", "1m"], settings].concat().join(" ")));
        eventually("the ready table is printed", || read(&format!("{name}.stdout")).contains("feed"));
        (process.unwrap(), status["systems"].as_array().unwrap().len())
    };

    let (process, _) = up("free", &[]);
    assert!(read("free.stdout").lines().nth(1).unwrap().contains("http://127.0.0.1:7000/"));
    assert_contains(&stdout_of(&seawall("status --wait 1m")), &["operator   127.0.0.1:7000"]);
    drop(process);

    let (process, systems) = up("own", &["--set", "links.listen=127.0.0.1:7000"]);
    assert_contains(&read("own.stderr"), &["running without the operator", "links.listen has its port"]);
    assert_eq!(systems, 6);
    drop(process);

    let _other = host.enter(|| TcpListener::bind("127.0.0.1:7000")).unwrap().unwrap();
    for args in ["up operator", "up --set operator.scrape_interval=9s"] {
        crate::harness::assert_exit(
            &seawall(&format!("{args} --set up.drain=100ms")),
            1,
            &["operator.listen", "taken"],
        );
    }
    let (_process, systems) = up("busy", &[]);
    assert_contains(&read("busy.stderr"), &["running without the operator", "operator.listen"]);
    assert_eq!(systems, 6);
}

#[test]
#[ignore = "cargo xtask verify scenarios"]
fn lease_moves_from_a_frozen_operator_and_a_silent_host_is_shown_as_down() {
    needs!(CURL, HOSTS);
    let [hosts @ .., client] = network(["a", "b", "c", "client"]);
    let file = |name: &str| client.dir().join("out").join(name).display().to_string();
    // Neither the registry nor the balancer opens the database.
    let init =
        "cluster init --out out --domain test --postgres postgres://app@client/app?sslmode=disable a b c";
    stdout_of(&client.command(binary()).args(init.split(' ')).current_dir(client.dir()).output().unwrap());
    let up = |host: &Host, args: &[&str]| {
        let (config, data) = (file(&format!("{}/seawall.toml", host.name())), host.dir().join("data"));
        let args = [&["up", "--config", &config, "--data", data.to_str().unwrap()], args].concat();
        host.start(args[5], binary(), &args).unwrap()
    };
    fs::write(file("secret"), "whsec_b3BlcmF0b3ItbG9zcy1kcmlsbC1zZWNyZXQ=").unwrap();
    // A receiver makes it contend for the lease. Nothing listens on the host's own port 9.
    let webhook =
        format!("operator.alerts.webhooks=[{{url='http://127.0.0.1:9/',secret_file='{}'}}]", file("secret"));
    let watched = "operator.systems=['registry','balancer','operator']";
    let _others = hosts.each_ref().map(|host| up(host, &["registry", "balancer"]));
    let mut operators =
        hosts.each_ref().map(|host| up(host, &["operator", "--set", &webhook, "--set", watched]));

    let token = fs::read_to_string(file("admin.token")).unwrap();
    let (ca, cookies) = (file("ca.pem"), file("cookies"));
    let curl = |args: &[&str], url: &str| {
        let mut curl = client.command("curl");
        curl.args([
            "-s",
            "--noproxy",
            "*",
            "--max-time",
            "10",
            "--cacert",
            &ca,
            "-b",
            &cookies,
            "-c",
            &cookies,
        ]);
        curl.args(["--connect-to", "operator.test::a:"]).args(args).arg(format!("https://{url}"));
        String::from_utf8(curl.output().unwrap().stdout).unwrap()
    };
    let get = |url: &str| -> Value {
        serde_json::from_str(&curl(&["--oauth2-bearer", token.trim()], url)).unwrap_or_default()
    };
    let cluster = |node: usize| get(&format!("{}:7000/v1/cluster", hosts[node].name()));
    // As `HOST/SYSTEM`.
    let listed = |cluster: &Value, is_down: bool| -> Vec<String> {
        let all = cluster["instances"].as_array().into_iter().flatten().filter(|i| i["health"] != "unknown");
        let chosen = all.filter(|i| (i["health"] == "down") == is_down);
        chosen.map(|i| format!("{}/{}", i["host"].as_str().unwrap(), i["system"].as_str().unwrap())).collect()
    };
    let wait_for_holder = |among: &[usize]| {
        let mut holder = None;
        eventually("an operator holds the lease", || {
            holder = among.iter().copied().find(|node| cluster(*node)["lease"]["held"] == true);
            holder.is_some()
        });
        holder.unwrap()
    };
    eventually("the balancer serves the operator", || {
        listed(&get("operator.test:8443/v1/cluster"), false).len() == 9
    });
    eventually("every instance is scraped", || {
        get("a:7000/api/v1/query?query=sum(up)")["data"]["result"][0]["value"][1] == "9"
    });

    let frozen = wait_for_holder(&[0, 1, 2]);
    let states = || {
        hosts.each_ref().map(|host| [8500, 8081].map(|port| get(&format!("{}:{port}/-/ready", host.name()))))
    };
    eventually("all registries are ready", || {
        states().iter().all(|[registry, _]| registry["state"] == "ready")
    });
    let before = states();
    operators[frozen].pause().unwrap();
    let holder = wait_for_holder(&[(frozen + 1) % 3, (frozen + 2) % 3]);
    assert_eq!(listed(&cluster(holder), true), [format!("{}/operator", hosts[frozen].name())]);
    assert_eq!(states(), before);
    operators[frozen].resume().unwrap();
    assert_eq!(cluster(frozen)["lease"]["held"], false);

    hosts[holder].power_off().unwrap();
    let expected =
        ["balancer", "operator", "registry"].map(|system| format!("{}/{system}", hosts[holder].name()));
    eventually("the host is shown as down", || listed(&cluster(frozen), true) == expected);

    let console = format!("{}:7000/console", hosts[frozen].name());
    let login = curl(&[], &format!("{console}/login"));
    let csrf =
        login.split(r#"name="csrf" value=""#).nth(1).and_then(|rest| rest.split('"').next()).expect(&login);
    curl(&["-d", &format!("csrf={csrf}&token={}", token.trim())], &format!("{console}/login"));
    let page = curl(&[], &console);
    for port in [8081, 7000, 8500] {
        assert_contains(&page, &[&format!("{}:{port}: down", hosts[holder].ip())]);
    }
}
