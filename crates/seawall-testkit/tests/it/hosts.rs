//! The private network: silence is silent, and nothing outlives a test.

use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::{env, fs};

use seawall_testkit::hosts::{Host, network};
use seawall_testkit::needs;
use seawall_testkit::wait::{HANG, eventually_blocking};

/// curl's exit codes. The first is for any error from `connect`, including "no route to host".
const REFUSED: i32 = 7;
const TIMED_OUT: i32 = 28;
/// In seconds. ARP gives up after 3.
const CONNECT_TIMEOUT: &str = "5";

/// Set in the copy of a test that is to be killed.
const VICTIM: &str = "SEAWALL_HOSTS_VICTIM";

/// Connects to a closed port, so a refusal shows that packets pass both ways.
fn connect(from: &Host, to: &Host) -> i32 {
    let mut curl = from.command("curl");
    curl.args(["--noproxy", "*", "--connect-timeout", CONNECT_TIMEOUT, &to.ip().to_string()]);
    curl.output().unwrap().status.code().unwrap()
}

#[test]
fn silent_host_causes_timeouts_and_no_errors_until_restored() {
    needs!(CURL, HOSTS);
    let [a, b, silent] = &network(["a", "b", "silent"]);
    silent.silence().unwrap();
    std::thread::scope(|scope| {
        let cases =
            [(a, silent, TIMED_OUT), (silent, a, TIMED_OUT), (a, b, REFUSED), (silent, silent, REFUSED)];
        for (from, to, code) in cases {
            scope.spawn(move || assert_eq!(connect(from, to), code, "{} to {}", from.name(), to.name()));
        }
    });
    silent.restore().unwrap();
    assert_eq!([connect(a, silent), connect(silent, a)], [REFUSED; 2]);
}

/// The children of all threads of a process.
fn children(pid: u32) -> Vec<PathBuf> {
    let processes = fs::read_dir("/proc").unwrap().map(|entry| entry.unwrap().path());
    let parent = format!("\nPPid:\t{pid}\n");
    processes
        .filter(|dir| fs::read_to_string(dir.join("status")).is_ok_and(|s| s.contains(&parent)))
        .collect()
}

#[test]
fn killed_test_leaves_no_process_or_namespace() {
    needs!(HOSTS);
    let [host] = network(["host"]);
    if env::var_os(VICTIM).is_some() {
        let mut server = host.command("sh");
        server.args(["-c", &format!("echo started; exec sleep {}", 2 * HANG.as_secs())]).status().unwrap();
        return;
    }
    let mut victim = Command::new(env::current_exe().unwrap());
    victim.args(["--exact", std::thread::current().name().unwrap()]).env(VICTIM, "1");
    let mut victim = victim.env("TMPDIR", host.dir()).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(victim.stdout.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().ends_with("started")));
    let processes = children(victim.id());
    assert_eq!(processes.len(), 3, "the bridge, the host and the server");
    victim.kill().unwrap();
    victim.wait().unwrap();
    eventually_blocking("no process holds a namespace", || {
        processes.iter().all(|dir| dir.join("ns/net").read_link().is_err())
    });
}
