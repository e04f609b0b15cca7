//! Child process control, with the shell and `sleep` in place of servers.

use std::collections::HashSet;
use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::time::Duration;

use seawall_rig::fault::process::{Process, ProcessError, Spec, free_ports};
use seawall_testkit::http::mock::{Server, mock_response};
use seawall_testkit::wait::{HANG, eventually};

fn shell(dir: &Path, script: &str) -> Process {
    let args = ["-c", script].map(Into::into).to_vec();
    let spec = Spec {
        name: "child".to_owned(),
        binary: "/bin/sh".into(),
        args,
        env: vec![("WORD".into(), "boom".into())],
        dir: dir.to_owned(),
    };
    Process::start(&spec).unwrap()
}

/// The kernel's state letter for a process: S is sleeping, T is stopped.
fn state(pid: u32) -> Option<char> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    stat.rsplit(')').next()?.trim().chars().next()
}

#[tokio::test]
async fn signals_pause_resume_terminate_and_kill() {
    let dir = tempfile::tempdir().unwrap();
    let mut child = shell(dir.path(), "exec sleep 600");
    child.pause().unwrap();
    assert_eq!(state(child.pid()), Some('T'));
    child.resume().unwrap();
    eventually("the child runs", async || matches!(state(child.pid()), Some('S' | 'R'))).await;
    child.terminate().unwrap();
    assert_eq!(child.wait_exit(HANG).await.unwrap().signal(), Some(15));

    let mut child = shell(dir.path(), "exec sleep 600");
    child.kill().unwrap();
    assert_eq!(child.wait_exit(HANG).await.unwrap().signal(), Some(9));
    assert!(
        matches!(child.kill(), Err(ProcessError::Exited { .. })),
        "an exited process must not be signalled"
    );
}

#[tokio::test]
async fn wait_ready_follows_the_readiness_endpoint() {
    let server = Server::start(|head| async move {
        if head.starts_with("GET /-/ready ") {
            mock_response("200 OK", "")
        } else {
            mock_response("404 Not Found", "")
        }
    })
    .await;
    let dir = tempfile::tempdir().unwrap();
    shell(dir.path(), "exec sleep 600").wait_ready(server.address, HANG).await.unwrap();

    let starting = Server::start(|_| async { mock_response("503 Service Unavailable", "") }).await;
    let result =
        shell(dir.path(), "exec sleep 600").wait_ready(starting.address, Duration::from_millis(200)).await;
    assert!(matches!(result, Err(ProcessError::Timeout { .. })), "{result:?}");
}

#[tokio::test]
async fn early_exit_error_quotes_stderr() {
    let dir = tempfile::tempdir().unwrap();
    let mut child = shell(dir.path(), "echo port taken: $WORD >&2; exit 3");
    let starting = Server::start(|_| async { mock_response("503 Service Unavailable", "") }).await;
    let error = child.wait_ready(starting.address, HANG).await.unwrap_err().to_string();
    assert!(error.contains("port taken: boom") && error.contains('3'), "{error}");
}

#[test]
fn dropped_process_is_killed_and_reaped() {
    let dir = tempfile::tempdir().unwrap();
    let child = shell(dir.path(), "exec sleep 600");
    let pid = child.pid();
    assert!(state(pid).is_some());
    drop(child);
    assert_eq!(state(pid), None);
}

#[test]
fn free_ports_are_distinct_and_bindable() {
    let ports = free_ports(20).unwrap();
    assert_eq!(ports.iter().collect::<HashSet<_>>().len(), 20);
    assert_ne!(ports, free_ports(20).unwrap(), "a port released is not handed out again at once");
    for port in ports {
        std::net::TcpListener::bind(("127.0.0.1", port)).unwrap();
    }
}

#[test]
fn reserved_port_is_not_returned_twice() {
    // Without reservations, two rounds of 125 from about 23,000 ports collide half of the time.
    for _ in 0..20 {
        let first: HashSet<u16> = free_ports(125).unwrap().into_iter().collect();
        let second = free_ports(125).unwrap();
        assert_eq!(second.iter().find(|port| first.contains(port)), None);
    }
}
