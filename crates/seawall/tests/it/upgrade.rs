//! Replacing a running balancer: the binary upgrade on SIGUSR2, and a restart.

use std::fs;
use std::io::{Read, Write};
use std::net::SocketAddr;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use rustix::process::{Pid, Signal, kill_process};
use seawall_rig::fault::process::{Process, Spec};
use seawall_testkit::http::blocking::Connection;
use seawall_testkit::needs;

use crate::balancer_up::backend;
use crate::harness::{HANG, Site, UpProcess, assert_contains, binary, eventually, http_get, stdout_of};

/// `seawall up balancer`, started through a symbolic link and with a mock of systemd's socket.
struct Deployment {
    up: UpProcess,
    link: PathBuf,
    systemd: UnixDatagram,
}

impl Deployment {
    fn start(set: &[&str]) -> Deployment {
        let site = Site::temporary();
        let [link, notify, data, config] =
            ["seawall", "notify", "data", "a.toml"].map(|name| site.dir.join(name));
        symlink(binary(), &link).unwrap();
        fs::write(&config, set.join("\n")).unwrap();
        let systemd = UnixDatagram::bind(&notify).unwrap();
        systemd.set_read_timeout(Some(HANG)).unwrap();
        let mut args = vec!["up".into(), "--json".into(), "--to".into(), backend().to_string().into()];
        args.extend(["--data".into(), data.into_os_string(), "--config".into(), config.into_os_string()]);
        args.extend(site.settings().into_iter().map(Into::into));
        let env = vec![("NOTIFY_SOCKET".into(), notify.into_os_string())];
        let spec = Spec { name: "up".into(), binary: link.clone(), args, env, dir: site.dir.clone() };
        let up = UpProcess { process: Process::start(&spec).unwrap(), site };
        let deployment = Deployment { up, link, systemd };
        assert_eq!(deployment.next_main_pid(), deployment.up.process.pid());
        deployment
    }

    fn pid(&self) -> Option<u32> {
        fs::read_to_string(self.up.site.dir.join("data/seawall.pid")).ok()?.trim().parse().ok()
    }

    /// Waits for a notification, which must agree with the pid file.
    fn next_main_pid(&self) -> u32 {
        let mut message = [0; 64];
        let len = self.systemd.recv(&mut message).unwrap_or_else(|e| panic!("{e}: {}", self.up.log()));
        let pid = self.pid().unwrap();
        assert_eq!(String::from_utf8_lossy(&message[..len]), format!("MAINPID={pid}\nREADY=1\n"));
        pid
    }

    fn upgrade(&self) -> u32 {
        signal(self.pid().unwrap(), Signal::USR2);
        self.next_main_pid()
    }

    fn install_script(&self, body: &str) {
        let script = self.link.with_extension("new");
        fs::write(&script, format!("#!/bin/sh\n{body}\n")).unwrap();
        fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
        fs::rename(&script, &self.link).unwrap();
    }
}

impl Drop for Deployment {
    /// A successor is not the test's child, so nothing else ends it.
    fn drop(&mut self) {
        if let Some(pid) = self.pid().and_then(|pid| Pid::from_raw(pid.cast_signed())) {
            kill_process(pid, Signal::KILL).ok();
        }
    }
}

fn signal(pid: u32, signal: Signal) {
    kill_process(Pid::from_raw(pid.cast_signed()).unwrap(), signal).unwrap();
}

fn open_tunnel(addr: SocketAddr) -> Connection {
    let mut tunnel = Connection::open(addr).unwrap();
    let response = tunnel.call("GET", "/echo", "Connection: upgrade\r\nUpgrade: websocket\r\n", b"");
    assert_eq!(response.unwrap().status, 101);
    tunnel
}

fn echoes(tunnel: &mut Connection) -> bool {
    tunnel.stream.get_mut().write_all(b"x").and_then(|()| tunnel.stream.read_exact(&mut [0])).is_ok()
}

/// Sends requests until `done`, on one connection for as long as the server allows if `keeps_alive`.
fn send_load((addr, path, keeps_alive): (SocketAddr, &str, bool), sent: &AtomicUsize, done: &AtomicBool) {
    let mut kept = None;
    while !done.load(Ordering::Relaxed) {
        let mut connection = kept.take().unwrap_or_else(|| Connection::open(addr).unwrap());
        let response = connection.get(path).unwrap();
        assert_eq!(response.status, 200, "{path}: {}", response.text());
        kept = (keeps_alive && response.header("connection") != Some("close")).then_some(connection);
        sent.fetch_add(1, Ordering::Relaxed);
        std::thread::sleep(std::time::Duration::from_millis(1));
    }
}

#[test]
fn geodns_keeps_its_ports_and_drained_regions_across_an_upgrade() {
    needs!(DIG);
    let dns = seawall_testkit::free_address().unwrap();
    let deployment = Deployment::start(&[
        &format!("balancer.pool.p.backends = ['{}']\n[balancer.geodns]\nlisten = ['{dns}']", backend()),
        "zone = [{ name = 'z.test', nameservers = ['ns.other.test'], geo_names = ['z.test'] }]",
        "[[balancer.geodns.region]]\nname = 'a'\npool = 'p'\naddresses = ['192.0.2.1']",
        "[[balancer.geodns.region]]\nname = 'b'\npool = 'p'\naddresses = ['192.0.2.2']\nweight = 0",
    ]);
    let geodns =
        |args: &[&str]| stdout_of(&deployment.up.site.run(&[&["balancer", "geodns"], args].concat()));
    let dig = |transport| {
        let args = ["-r", "@127.0.0.1", "-p", &dns.port().to_string(), "+short", "z.test", transport];
        stdout_of(&needs::command("dig").args(args).output().unwrap())
    };
    assert_contains(&geodns(&["drain", "a"]), &["drained", "only to the balancer"]);
    deployment.upgrade();
    eventually("the old process stops", || deployment.up.log().contains("stopped"));
    assert_eq!(["+notcp", "+tcp"].map(dig), ["192.0.2.2\n"; 2]);
    assert_contains(&geodns(&["status"]), &["drained", "192.0.2.1"]);
    assert!(!geodns(&["drain", "a", "--undo"]).contains("drained"));
    assert_eq!(dig("+notcp"), "192.0.2.1\n");
}

#[test]
fn traffic_report_is_partial_until_every_previous_process_has_drained() {
    let deployment = Deployment::start(&[]);
    let is_partial = || http_get(deployment.up.site.admin, "/traffic?service=shop").json()["partial"] == true;
    let tunnel = open_tunnel(deployment.up.site.balancer);
    assert!(!is_partial());

    deployment.upgrade();
    deployment.upgrade();
    eventually("the second process stops", || deployment.up.log().contains("stopped"));
    assert!(is_partial());

    drop(tunnel);
    eventually("the first process has drained", || !is_partial());
}

#[test]
fn upgrades_under_load_fail_no_request_and_keep_tunnels() {
    let mut deployment = Deployment::start(&["up.drain = '1ms'"]);
    let Site { balancer, admin, .. } = deployment.up.site;
    let mut tunnel = open_tunnel(balancer);
    let (sent, done) = (&AtomicUsize::new(0), &AtomicBool::new(false));
    let more_requests = || {
        let before = sent.load(Ordering::Relaxed);
        eventually("requests are served", || sent.load(Ordering::Relaxed) > before + 200);
    };
    std::thread::scope(|scope| {
        for (addr, path) in [(balancer, "/"), (admin, "/-/ready"), (admin, "/backends")] {
            for keeps_alive in [false, true] {
                scope.spawn(move || send_load((addr, path, keeps_alive), sent, done));
            }
        }
        let upgrades = scope.spawn(|| {
            for _ in 0..3 {
                more_requests();
                let pid = deployment.upgrade();
                eventually("the pid is logged", || deployment.up.log().contains(&format!("pid={pid}")));
            }
            more_requests();
        });
        let result = upgrades.join();
        done.store(true, Ordering::Relaxed);
        result.unwrap();
    });
    assert_eq!(deployment.up.output().lines().count(), 4, "each process prints the ready table");
    assert!(echoes(&mut tunnel) && deployment.up.process.check_alive().is_ok());
    drop(tunnel);
    assert_eq!(deployment.up.wait_exit(), Some(0), "{}", deployment.up.log());
    signal(deployment.pid().unwrap(), Signal::TERM);
    eventually("the pid file is removed", || deployment.pid().is_none());
}

#[test]
fn failed_upgrade_leaves_the_old_process_serving() {
    let fails_with = |deployment: &Deployment, parts: &[&str]| {
        let up = &deployment.up;
        let pid = up.process.pid();
        let seen = up.log().len();
        signal(pid, Signal::USR2);
        eventually("the failure is logged", || up.log()[seen..].contains("upgrade failed"));
        assert_contains(&up.log()[seen..], parts);
        assert_eq!((http_get(up.site.balancer, "/").status, deployment.pid()), (200, Some(pid)));
    };
    let deployment = Deployment::start(&[]);
    fs::write(deployment.up.site.dir.join("a.toml"), "colour = 1").unwrap();
    fails_with(&deployment, &["colour", "exit status: 78"]);
    fs::remove_file(&deployment.link).unwrap();
    fails_with(&deployment, &["cannot start"]);

    // Only this case has a short timeout, which the others would have to beat.
    let deployment = Deployment::start(&["up.upgrade_timeout = '1s'"]);
    deployment.install_script("exec sleep 120");
    fails_with(&deployment, &["up.upgrade_timeout"]);
    let log = deployment.up.log();
    let hung = log.rsplit("successor=").next().unwrap().lines().next().unwrap();
    eventually("the hung process is gone", || !Path::new("/proc").join(hung).exists());
}

#[test]
fn tunnel_ends_with_upgrade_drain_or_after_sigterm() {
    for (setting, terminates) in [("up.upgrade_drain = '100ms'", false), ("up.drain = '100ms'", true)] {
        let mut deployment = Deployment::start(&[setting]);
        let mut tunnel = open_tunnel(deployment.up.site.balancer);
        deployment.upgrade();
        if terminates {
            deployment.up.process.terminate().unwrap();
        }
        assert_eq!(deployment.up.wait_exit(), Some(0), "{}", deployment.up.log());
        assert!(!echoes(&mut tunnel) && deployment.pid().is_some());
        assert_eq!(http_get(deployment.up.site.balancer, "/").status, 200);
    }
}

#[test]
fn upgrade_is_refused_beside_a_system_that_stores_data() {
    let site = Site::temporary();
    let up = site.start(&["registry", "balancer"]);
    signal(up.process.pid(), Signal::USR2);
    eventually("the refusal is logged", || up.log().contains("run the balancer in its own process"));
    assert_eq!(http_get(site.admin, "/-/ready").status, 200);
}

#[test]
fn restart_serves_while_the_old_process_still_drains() {
    let (site, to) = (Site::temporary(), backend().to_string());
    let args = ["balancer", "--to", &to, "--set", "up.drain=10m"];
    let mut old = site.start(&args);
    let mut tunnel = open_tunnel(site.balancer);
    old.process.terminate().unwrap();
    let new = site.in_subdirectory("new").up(&args);
    eventually("the new process is ready", || !new.output().is_empty());
    assert_eq!(http_get(site.balancer, "/").text(), "hello");
    assert_eq!(http_get(site.admin, "/-/ready").status, 200);
    assert!(echoes(&mut tunnel));
    drop(tunnel);
    assert_eq!(old.wait_exit(), Some(0), "{}", old.log());
}
