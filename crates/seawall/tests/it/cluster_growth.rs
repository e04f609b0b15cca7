//! A running cluster with regions gains a region, and its home changes database hosts.

use std::process::Output;

use seawall_testkit::hosts::{Machines, Patroni, network};
use seawall_testkit::needs;

use crate::harness::{assert_contains, assert_exit, binary, eventually, stdout_of};

const REGIONS: &str = r#"witness.host = "witness"
region = [
  { name = "us", hosts = ["us1"], databases = ["us2"] },
  { name = "eu", hosts = ["eu1"], databases = ["eu1"] },
]"#;
const NEW_REGION: &str = r#"region = [{ name = "ap", hosts = ["ap1"], databases = ["ap1"] }]"#;

#[test]
#[ignore = "cargo xtask verify scenarios"]
fn added_region_follows_the_home_to_another_database_host() {
    needs!(MACHINES, PATRONI);
    let [laptop, hosts @ ..] = network(["laptop", "us1", "us2", "eu1", "witness", "ap1"]);
    let admin = Machines::new(&laptop).unwrap();
    let machines = hosts.map(|host| admin.boot(&host).unwrap());
    machines.iter().for_each(|machine| machine.install_postgres().unwrap());
    std::fs::write(laptop.dir().join("regions.toml"), REGIONS).unwrap();
    std::fs::write(laptop.dir().join("ap.toml"), NEW_REGION).unwrap();

    let seawall = |line: &str| -> Output {
        let mut command = admin.command(binary());
        command.env("SEAWALL_CA_FILE", "cluster/ca.pem").env("SEAWALL_TOKEN_FILE", "cluster/admin.token");
        command.args(line.split(' ')).current_dir(laptop.dir()).output().unwrap()
    };
    let cluster = |line: &str| seawall(&format!("cluster {line} --dir cluster"));
    let links = |host: &str, line: &str| seawall(&format!("links --addr https://{host}:7010 {line}"));
    let write = |host: &str, path: &str| {
        eventually(path, || links(host, &format!("shorten https://example.org/{path}")).status.success());
    };

    stdout_of(&seawall(&format!(
        "cluster init --out cluster --domain example.test --regions regions.toml --postgres-bin-dir {}",
        Patroni::bin_dir().unwrap().display()
    )));
    stdout_of(&cluster("apply"));
    write("us1", "before");

    assert_exit(&cluster("replace us2 us3"), 1, &["needs 1 running besides us2"]);
    for line in
        ["add-region ap.toml", "apply", "add --database --region us us1", "apply", "remove us2", "apply"]
    {
        stdout_of(&cluster(line));
    }
    write("ap1", "after");

    assert_contains(&stdout_of(&links("us1", "ls")), &["example.org/before", "example.org/after"]);
    eventually("the new region's own server has the last write", || {
        let dump = machines[4].run("cd /; runuser -u postgres -- pg_dump --data-only seawall");
        dump.is_ok_and(|dump| dump.contains("example.org/after"))
    });
    let voters = stdout_of(&seawall("registry --addr https://witness:8510 members"));
    assert_contains(&voters, &["us1:8310", "ap1:8310", "4 voting; 1 may fail"]);
}
