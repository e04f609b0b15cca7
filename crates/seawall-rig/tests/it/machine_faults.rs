//! The effect of each fault of a machine, their overlap, and what a killed test leaves behind.

use std::path::Path;
use std::{env, fs, thread};

use seawall_rig::fault::process::{Process, Spec};
use seawall_rig::hosts::MachineFault::{BlockStart, ClockShift, DiskFull, DiskStall, Freeze, PowerCut};
use seawall_rig::hosts::{Machine, Machines, Network, Processes};
use seawall_testkit::hosts::network;
use seawall_testkit::needs;
use seawall_testkit::wait::{HANG, eventually_blocking};

const WRITE: &str = "dd if=/dev/zero of=/var/lib/data bs=1M count=4 conv=fsync";
const DAY: i64 = 86_400;
const CHILD_DIR: &str = "RIG_TEST_DIR";

/// Boots on a thread that ends, as those of a pool do.
fn boot() -> Machine {
    let [admin, host] = network(["admin", "host"]);
    thread::spawn(move || Machines::new(&admin).unwrap().boot_fallible(&host).unwrap()).join().unwrap()
}

fn start_service(machine: &Machine, command: &str) {
    let unit = format!("[Service]\nExecStart={command}\nRestart=on-failure\n");
    fs::write(machine.path("/etc/systemd/system/test.service"), unit).unwrap();
    machine.run("systemctl start test").unwrap();
}

fn wait_for(machine: &Machine, script: &str) {
    eventually_blocking(script, || machine.run(script).is_ok());
}

/// Waits until the service's process has this state, as `ps` abbreviates it.
fn wait_for_state(machine: &Machine, state: char) {
    wait_for(machine, &format!("grep ^State:.{state} /proc/$(systemctl show -P MainPID test)/status"));
}

#[test]
#[ignore = "cargo xtask verify scenarios"]
fn power_cut_loses_only_unsynced_writes() {
    needs!(MACHINES, DISK);
    let machine = boot();
    // Another program's `sync` can save the write, so a loss in any attempt counts.
    eventually_blocking("the unsynced write is lost", || {
        machine
            .run("cd /var/lib; rm -f synced unsynced; echo a >synced; sync synced .; echo b >unsynced")
            .unwrap();
        machine.begin(&PowerCut).unwrap();
        machine.end(&PowerCut).unwrap();
        assert_eq!(machine.run("cat /var/lib/synced").unwrap(), "a\n");
        machine.run("test ! -s /var/lib/unsynced").is_ok()
    });

    machine.reinstall().unwrap();
    machine.run("test ! -e /var/lib/synced").unwrap();
}

#[test]
#[ignore = "cargo xtask verify scenarios"]
fn full_and_stalled_disks_outlast_a_power_cut_and_end_separately() {
    needs!(MACHINES, DISK);
    let machine = boot();
    start_service(&machine, "sh -c 'while sleep 0.1; do echo >/var/lib/tick; done'");
    machine.begin(&DiskStall).unwrap();
    wait_for_state(&machine, 'D');

    for fault in [DiskFull, PowerCut, PowerCut] {
        machine.begin(&fault).unwrap();
    }
    machine.end(&PowerCut).unwrap();
    assert!(machine.reinstall().unwrap_err().to_string().contains("has no power"));
    machine.end(&PowerCut).unwrap();
    machine.run("systemctl start test").unwrap();
    wait_for_state(&machine, 'D');

    machine.end(&DiskStall).unwrap();
    assert!(machine.run(WRITE).unwrap_err().to_string().contains("No space left"));
    machine.end(&DiskFull).unwrap();
    machine.run(WRITE).unwrap();
}

#[test]
#[ignore = "cargo xtask verify scenarios"]
fn clock_shifts_add_up_and_move_only_the_wall_clock() {
    needs!(MACHINES, DISK, PATRONI);
    let machine = boot();
    let program = "from time import *
wall, mono = time(), monotonic()
while True:
    print(round((time() - wall) / 86400), round((monotonic() - mono) / 86400), file=open('/run/days', 'w'))
    sleep(0.1)";
    fs::write(machine.path("/etc/days.py"), program).unwrap();
    start_service(&machine, "python3 /etc/days.py");
    wait_for(&machine, "grep -xe '0 0' /run/days");

    machine.begin(&ClockShift(3 * DAY)).unwrap();
    machine.begin(&ClockShift(-DAY)).unwrap();
    wait_for(&machine, "grep -xe '2 0' /run/days");
    let outside = machine.host().run("date --date tomorrow +%s").unwrap();
    machine.run(&format!("test $(date +%s) -gt {outside}")).unwrap();

    machine.end(&ClockShift(3 * DAY)).unwrap();
    wait_for(&machine, "grep -xe '-1 0' /run/days");
}

#[test]
#[ignore = "cargo xtask verify scenarios"]
fn service_stays_frozen_or_down_until_its_own_fault_ends() {
    needs!(MACHINES, DISK);
    let machine = boot();
    start_service(&machine, "tail -f /dev/null");
    wait_for_state(&machine, 'S');
    machine.begin(&Freeze(Processes::Service("test"))).unwrap();
    machine.begin(&Freeze(Processes::All)).unwrap();
    machine.end(&Freeze(Processes::All)).unwrap();
    wait_for_state(&machine, 'T');
    machine.end(&Freeze(Processes::Service("test"))).unwrap();
    wait_for_state(&machine, 'S');

    machine.begin(&BlockStart("test")).unwrap();
    machine.host().kill_processes(Processes::Program("tail")).unwrap();
    wait_for(&machine, "sleep 1; systemctl show -P SubState test | grep start-pre");
    machine.end(&BlockStart("test")).unwrap();
    wait_for(&machine, "systemctl is-active test");
}

/// Stalls a disk under a writer, writes down what must go, and waits to be killed.
fn stall_until_killed(dir: &Path) {
    let network = Network::create_in(dir, &["admin", "host"]).unwrap();
    let machine = Machines::new(&network.hosts()[0]).unwrap().boot_fallible(&network.hosts()[1]).unwrap();
    start_service(&machine, "sh -c 'while sleep 0.1; do echo >/var/lib/tick; done'");
    machine.begin(&DiskStall).unwrap();
    wait_for_state(&machine, 'D');

    let cgroups = r#"for init in $(pgrep --ns $$ --nslist net -x systemd); do
        for name in $(grep -o 'seawall-rig-[0-9a-f]*' /proc/$init/cgroup | sort -u); do
            find /sys/fs/cgroup -name "$name" || true
        done
    done"#;
    fs::write(dir.join("cgroups"), machine.host().run(cgroups).unwrap()).unwrap();
    // The number of a loop device is reused, but not its sequence number.
    let device = machine.run("basename $(findmnt --noheadings --output SOURCE /)").unwrap();
    fs::write(dir.join("next"), format!("/sys/block/{}/diskseq", device.trim())).unwrap();
    fs::rename(dir.join("next"), dir.join("device")).unwrap();
    thread::sleep(HANG);
}

#[test]
#[ignore = "cargo xtask verify scenarios"]
fn killed_test_leaves_no_loop_device_or_cgroup() {
    needs!(MACHINES, DISK);
    if let Some(dir) = env::var_os(CHILD_DIR) {
        return stall_until_killed(dir.as_ref());
    }
    let dir = tempfile::tempdir().unwrap();
    let spec = Spec {
        name: "child".to_owned(),
        binary: env::current_exe().unwrap(),
        args: ["--ignored", "--nocapture", "killed_test_leaves_no_loop_device"].map(Into::into).into(),
        env: vec![(CHILD_DIR.into(), dir.path().into())],
        dir: dir.path().to_owned(),
    };
    let mut child = Process::start(&spec).unwrap();
    eventually_blocking("the disk stalls", || {
        child.check_alive().unwrap();
        dir.path().join("device").exists()
    });
    let [device, cgroups] =
        ["device", "cgroups"].map(|file| fs::read_to_string(dir.path().join(file)).unwrap());
    let sequence = fs::read(&device).unwrap();
    let has_cgroup = || cgroups.lines().any(|cgroup| Path::new(cgroup).exists());
    assert!(has_cgroup());

    // As when a temporary directory goes first.
    fs::remove_dir_all(dir.path().join("host/disk")).unwrap();
    child.kill().unwrap();
    eventually_blocking("the loop device is detached", || fs::read(&device).unwrap() != sequence);
    eventually_blocking("the control groups are gone", || !has_cgroup());
}
