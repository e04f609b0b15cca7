//! `seawall cluster replace` and `remove`, from an operator's machine against running hosts.

use std::fs;

use seawall_testkit::hosts::network;
use seawall_testkit::needs;
use serde_json::Value;

use crate::harness::{assert_contains, assert_exit, binary, eventually, stdout_of};

#[test]
fn dead_host_is_replaced_and_stays_out() {
    needs!(CURL, HOSTS);
    let hosts = network(["a", "b", "c", "d", "operator"]);
    let dir = hosts[4].dir();
    let run = |program: &str, args: &str| {
        hosts[4].command(program).args(args.split(' ')).current_dir(dir).output().unwrap()
    };
    let seawall = |args: &str| run(&binary().display().to_string(), args);
    let get_as = |token_file: &str, address: &str| {
        let token = fs::read_to_string(dir.join(token_file)).unwrap();
        let options = format!("-s -m 30 --noproxy * --cacert out/ca.pem --oauth2-bearer {}", token.trim());
        String::from_utf8(run("curl", &format!("{options} https://{address}")).stdout).unwrap()
    };
    let get = |address: &str| get_as("out/admin.token", address);
    let voters = || {
        let mut voters: Vec<String> =
            serde_json::from_str(&get("10.0.0.1:8500/v1/status/peers")).unwrap_or_default();
        voters.sort();
        voters.join(" ").replace(":8300", "")
    };
    let pools_have = |host: &str| {
        let pools = get("10.0.0.1:8081/backends");
        [8500, 7000].map(|port| pools.contains(&format!("{host}:{port}")))
    };
    // Each host keeps the files with which it was first started.
    let start = |index: usize, log: &str| {
        let host = &hosts[index];
        if !dir.join(host.ip().to_string()).exists() {
            stdout_of(&run("cp", &format!("-r out/{} .", host.ip())));
        }
        let config = format!("--config={}/{}/seawall.toml", dir.display(), host.ip());
        let data = format!("--data={}/data", host.dir().display());
        host.start(log, binary(), &["up", "registry", "balancer", "operator", &config, &data]).unwrap()
    };

    let postgres = "postgres://app@10.0.0.5/app?sslmode=disable";
    stdout_of(&seawall(&format!(
        "cluster init --out out --domain test --postgres {postgres} 10.0.0.1 10.0.0.2 10.0.0.3"
    )));
    let [_a, _b, c] = [0, 1, 2].map(|index| start(index, "up"));
    eventually("all vote", || voters() == "10.0.0.1 10.0.0.2 10.0.0.3");
    eventually("the pools have the third host", || pools_have("10.0.0.3") == [true; 2]);

    drop(c);
    eventually("the third host has failed", || {
        let members: Vec<Value> =
            serde_json::from_str(&get("10.0.0.1:8500/v1/agent/members")).unwrap_or_default();
        members.iter().any(|member| member["Status"] != 1)
    });
    assert_exit(&seawall("cluster remove --dir out 10.0.0.2"), 1, &["lose its majority", "10.0.0.3"]);
    assert_exit(
        &seawall("cluster remove --dir out 10.0.0.3 --token-file 10.0.0.1/host.token"),
        1,
        &["all:admin"],
    );
    assert_eq!(voters(), "10.0.0.1 10.0.0.2 10.0.0.3");

    for _ in 0..2 {
        assert_contains(&stdout_of(&seawall("cluster replace --dir out 10.0.0.3 10.0.0.4")), &["Replaced"]);
    }
    let checks = get("10.0.0.1:8500/v1/health/state/any");
    assert!(checks.contains("10.0.0.2") && !checks.contains("10.0.0.3"), "{checks}");
    assert_contains(&get_as("10.0.0.3/host.token", "10.0.0.1:8500/v1/catalog/nodes"), &["revoked"]);
    assert_exit(&seawall("cluster add --offline --dir out 10.0.0.3"), 2, &["was removed"]);

    let _c = start(2, "again");
    let _d = start(3, "up");
    eventually("the old balancer uses the new host", || pools_have("10.0.0.4") == [true; 2]);
    eventually("only the new host joins", || voters() == "10.0.0.1 10.0.0.2 10.0.0.4");
    assert_eq!(pools_have("10.0.0.3"), [false; 2]);

    stdout_of(&seawall("cluster add --dir out 10.0.0.3"));
    eventually("a name that was added again may join", || voters().contains("10.0.0.3"));
}
