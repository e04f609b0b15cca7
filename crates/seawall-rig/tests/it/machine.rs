//! Hosts with systemd and sshd.

use std::fs;
use std::path::Path;

use seawall_rig::hosts::Machines;
use seawall_testkit::hosts::network;
use seawall_testkit::needs;
use seawall_testkit::wait::eventually_blocking;

const UNIT_FILE: &str = "/etc/systemd/system/rig-test.service";
const UNIT: &str = "[Service]\nExecStart=sleep infinity\n[Install]\nWantedBy=multi-user.target\n";

#[test]
#[ignore = "cargo xtask verify scenarios"]
fn machines_have_their_own_services_and_keep_them_across_a_power_loss() {
    needs!(MACHINES);
    let [admin, one, two] = network(["admin", "one", "two"]);
    let machines = Machines::new(&admin).unwrap();
    let first = machines.boot(&one).unwrap();
    let second = machines.boot(&two).unwrap();

    if Path::new("/sys/fs/cgroup/cpu/cpu.shares").exists() {
        let cpu_group = "grep ':cpu[,:]' /proc/$(pgrep --ns $$ --nslist net -ox systemd)/cgroup";
        let [own, other] = [&one, &two].map(|host| host.run(cpu_group).unwrap());
        assert!(own.contains("seawall-rig-") && own == other, "{own}{other}");
    }

    for machine in [&first, &second] {
        fs::write(machine.path(UNIT_FILE), UNIT).unwrap();
        machine.run("systemctl enable --now rig-test; uname -n >>/srv/shared/names").unwrap();
    }
    second.run("systemctl stop rig-test; touch /usr/local/bin/rig-test").unwrap();
    assert_eq!(
        first.run("systemctl is-active rig-test; cat /srv/shared/names").unwrap(),
        "active\none\ntwo\n"
    );
    assert!(second.path("/usr/local/bin/rig-test").exists());
    first.run("test ! -e /usr/local/bin/rig-test; test ! -w /usr/bin").unwrap();
    assert!(!Path::new(UNIT_FILE).exists());

    one.power_off().unwrap();
    drop(first);
    assert!(fs::read_to_string(one.dir().join("journal.stdout")).unwrap().contains("rig-test"));
    one.power_on().unwrap();
    let first = machines.boot(&one).unwrap();
    eventually_blocking("the service starts", || first.run("systemctl is-active rig-test").is_ok());
}
