//! From three machines that have only the packages to a cluster with failover and verified backups.

use std::process::Output;

use seawall_testkit::hosts::{Machines, Patroni, network};
use seawall_testkit::needs;

use crate::harness::{assert_contains, binary, eventually, json_of, stdout_of};

#[test]
#[ignore = "cargo xtask verify scenarios"]
fn two_commands_install_a_cluster_with_failover_and_verified_backups() {
    needs!(MACHINES, PATRONI, PGBACKREST);
    let [laptop, hosts @ ..] = network(["laptop", "sw1", "sw2", "sw3"]);
    let admin = Machines::new(&laptop).unwrap();
    let mut machines = Vec::from(hosts.map(|host| admin.boot(&host).unwrap()));
    machines.iter().for_each(|machine| machine.install_postgres().unwrap());
    let seawall = |line: &str| -> Output {
        let mut command = admin.command(binary());
        command.env("SEAWALL_CA_FILE", "cluster/ca.pem").env("SEAWALL_TOKEN_FILE", "cluster/admin.token");
        command.args(line.split(' ')).current_dir(laptop.dir()).output().unwrap()
    };

    stdout_of(&seawall(&format!(
        "cluster init --out cluster --domain example.test --patroni sw1,sw2,sw3 --postgres-bin-dir {} \
         --backup-url /srv/shared/backups --files-url /srv/shared/files sw1 sw2 sw3",
        Patroni::bin_dir().unwrap().display()
    )));
    stdout_of(&seawall("cluster apply --dir cluster"));

    for machine in &machines {
        machine.run("systemctl is-active seawall-backup").unwrap();
        let list = "cd /; runuser -u postgres -- seawall backup list --only postgres --config /etc/patroni/backup.toml --json";
        let backups: serde_json::Value = serde_json::from_str(&machine.run(list).unwrap()).unwrap();
        assert!(backups["postgres"]["verified"].is_string(), "{backups}");
    }
    let health = json_of(&seawall("doctor --config cluster/sw1/seawall.toml --wait 2m --json"));
    let servers = health["databases"][0]["servers"].as_array().unwrap();
    let primary = &servers.iter().find(|server| server["role"] == "primary").unwrap()["host"];
    let primary =
        machines.remove(machines.iter().position(|machine| primary == machine.host().name()).unwrap());
    let survivor = machines[0].host().name();
    let links = |command: &str| seawall(&format!("links --addr https://{survivor}:7010 {command}"));
    stdout_of(&links("shorten https://example.org/before"));

    let lost = primary.host().clone();
    lost.power_off().unwrap();
    drop(primary);
    eventually("a standby takes writes", || links("shorten https://example.org/after").status.success());
    assert_contains(&stdout_of(&links("ls")), &["example.org/before", "example.org/after"]);
    let doctor = format!("doctor --config cluster/{survivor}/seawall.toml");
    assert_eq!(seawall(&doctor).status.code(), Some(1));

    // No command is needed after a boot.
    lost.power_on().unwrap();
    let _returned = admin.boot(&lost).unwrap();
    stdout_of(&seawall(&format!("{doctor} --wait 3m")));
}
