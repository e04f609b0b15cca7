//! `seawall region` with real Patroni, on two regions of the multi-host rig. The drills lose and partition regions.

use std::process::Output;

use seawall_testkit::hosts::{Patroni, network};
use seawall_testkit::needs;
use seawall_testkit::wait::eventually_blocking;
use serde_json::{Value, json};

use crate::harness::{assert_contains, assert_exit, binary, json_of, stdout_of, trimmed_stdout};

const REGIONS: &str = "
[[region]]
name = 'us'
hosts = ['us1.test']
databases = ['us1.test']

[[region]]
name = 'eu'
hosts = ['eu1.test']
databases = ['eu1.test']
";

#[test]
fn planned_failover_and_failback_keep_every_row_and_steer_dns() {
    needs!(CURL, HOSTS, PATRONI);
    let hosts = network(["us1.test", "eu1.test"]);
    let (dir, bin_dir) = (hosts[0].dir(), Patroni::bin_dir().unwrap());
    let run = |program: &str, args: &[&str]| -> Output {
        hosts[0].command(program).args(args).current_dir(dir).output().unwrap()
    };
    let seawall = |args: &str| run(binary().to_str().unwrap(), &Vec::from_iter(args.split(' ')));
    std::fs::write(dir.join("regions.toml"), REGIONS).unwrap();
    let init = "cluster init --regions regions.toml --out out --domain test --postgres-bin-dir";
    stdout_of(&seawall(&format!("{init} {}", bin_dir.display())));
    let _processes = hosts.each_ref().map(|host| {
        let (config, data) =
            (dir.join("out").join(host.name()).join("seawall.toml"), host.dir().join("data"));
        let (config, data) = (config.to_str().unwrap(), data.to_str().unwrap());
        let args = ["up", "registry", "balancer", "links", "operator", "--config", config, "--data", data];
        let systems = "--set=operator.systems=['registry', 'balancer', 'links', 'operator']";
        let up = host.start("up", binary(), &[&args[..], &[systems]].concat()).unwrap();
        (up, Patroni::start(host, &dir.join("out/patroni").join(host.name()), &binary()).unwrap())
    });

    let access = "--ca-file out/ca.pem --token-file out/admin.token";
    let region = |args: &str| seawall(&format!("region {args} --addr https://eu1.test:7000 {access}"));
    let status = || serde_json::from_slice::<Value>(&region("status --json").stdout).unwrap_or_default();
    eventually_blocking("eu follows us", || {
        let status = status();
        status["databases"][0]["members"][1]["lag_bytes"].is_u64() && status["regions"][0]["state"] == "up"
    });
    assert_exit(&region("failover asia"), 1, &["there is no region", "us, eu"]);
    assert_exit(&region("failover us --to us"), 1, &["another region"]);
    assert_exit(&region("failback us"), 1, &["us is not failed over"]);

    let password = std::fs::read_to_string(dir.join("out/us1.test/postgres.password")).unwrap();
    let sql = |host: &str, statement: &str| {
        let url = format!("postgres://seawall:{}@{host}/seawall?sslmode=require", password.trim());
        run(bin_dir.join("psql").to_str().unwrap(), &[&url, "-qAtc", statement])
    };
    let wait_for_drains = |expected: bool| {
        for host in &hosts {
            eventually_blocking("the name server has applied the change", || {
                let dns = seawall(&format!(
                    "balancer --addr https://{}:8081 {access} geodns status --json",
                    host.name()
                ));
                let regions = json_of(&dns)["regions"].take();
                regions
                    .as_array()
                    .unwrap()
                    .iter()
                    .all(|one| one["drained"] == (expected && one["name"] == "us"))
            });
        }
    };
    stdout_of(&sql("us1.test", "CREATE TABLE numbers AS SELECT generate_series(1, 1000)"));

    let operation = json_of(&region("failover us --json"));
    assert_eq!((&operation["mode"], &operation["moves"][0]["to"]), (&json!("planned"), &json!("eu")));
    assert_exit(&sql("us1.test", "INSERT INTO numbers VALUES (0)"), 1, &["read-only"]);
    stdout_of(&sql("eu1.test", "INSERT INTO numbers SELECT * FROM numbers"));
    wait_for_drains(true);
    assert_contains(&stdout_of(&region("status")), &["drained", "seawall region failback us"]);
    assert_eq!(json_of(&region("failover us --json"))["id"], operation["id"]);
    let token = std::fs::read_to_string(dir.join("out/metrics.token")).unwrap();
    let scrape = ["-s", "--noproxy", "*", "--cacert", "out/ca.pem", "--oauth2-bearer", token.trim()];
    eventually_blocking("the metrics of the alerts are exported", || {
        let page = run("curl", &[&scrape[..], &["https://eu1.test:7000/metrics"]].concat()).stdout;
        let page = String::from_utf8_lossy(&page);
        [
            r#"failed_over{region="us"} 1"#,
            r#"up{region="us"} 1"#,
            r#"awaiting_approval{region="us"} 0"#,
            "operation_failed 0",
            "failover_available 1",
        ]
        .iter()
        .all(|sample| page.contains(&format!("seawall_operator_region_{sample}")))
    });

    assert_contains(
        &stdout_of(&region("failback us")),
        &["has all its WAL", "us1.test in us is the primary"],
    );
    assert_eq!(
        trimmed_stdout(&sql("us1.test", "SELECT count(*), pg_is_in_recovery() FROM numbers")),
        "2000|f"
    );
    assert_exit(&sql("eu1.test", "INSERT INTO numbers VALUES (0)"), 1, &["read-only"]);
    wait_for_drains(false);
}
