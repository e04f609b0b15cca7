//! Runs `nft`, which applies a script as one transaction.

use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::time::timeout;

use crate::config::{Forwarding, KernelL4};

const TIMEOUT: Duration = Duration::from_secs(10);
/// An ordinary user's `PATH` lacks it.
const USUAL_PATH: &str = "/usr/sbin/nft";

pub(super) async fn apply(script: &str) -> Result<(), String> {
    run(&["-f", "-"], script).await.map(drop)
}

/// Whether the kernel would accept `script`.
pub(super) async fn check(script: &str) -> Result<(), String> {
    run(&["--check", "-f", "-"], script).await.map(drop)
}

/// Whether `table` exists with this version. Listing a chain or a table would read every flow.
pub(super) async fn has_version(table: &str, version: u32) -> bool {
    run(&[&format!("list set {table} version")], "")
        .await
        .is_ok_and(|set| set.contains(&format!("{version:#010x}")))
}

/// Removes `table`, if it exists.
pub(super) async fn delete(table: &str) -> Result<(), String> {
    apply(&format!("add table {table}\ndelete table {table}\n")).await
}

/// NAT needs the kernel to route. Seawall leaves that setting alone, because it affects all traffic.
pub(super) fn check_forwarding(service: &KernelL4) -> Result<(), String> {
    let family = if service.listen.is_ipv4() { "ipv4" } else { "ipv6" };
    let mut interfaces = fs::read_dir(format!("/proc/sys/net/{family}/conf")).into_iter().flatten().flatten();
    let forwards = |dir: fs::DirEntry| fs::read(dir.path().join("forwarding")).is_ok_and(|on| on != b"0\n");
    (service.mode == Forwarding::Dsr || interfaces.any(forwards))
        .then_some(())
        .ok_or_else(|| format!("NAT needs forwarding; set the sysctl net.{family}.conf.all.forwarding = 1"))
}

async fn run(args: &[&str], input: &str) -> Result<String, String> {
    let mut command = Command::new(if Path::new(USUAL_PATH).exists() { USUAL_PATH } else { "nft" });
    command.args(args).env("LC_ALL", "C").kill_on_drop(true);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(|error| format!("cannot run nft: {error}; install nftables"))?;
    let stdin = child.stdin.take();
    let write = async {
        // If nft exits early, its own error says why.
        if let Some(mut stdin) = stdin {
            drop(stdin.write_all(input.as_bytes()).await);
        }
    };
    let finished = timeout(TIMEOUT, async { tokio::join!(write, child.wait_with_output()).1 }).await;
    let output = finished.map_err(|_| format!("nft did not finish within {TIMEOUT:?}"))?;
    let output = output.map_err(|error| format!("cannot wait for nft: {error}"))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    // The first error, and the command that caused it.
    let stderr = String::from_utf8_lossy(&output.stderr);
    let error = stderr.lines().take(2).collect::<Vec<_>>().join(": ");
    let fix = if stderr.contains("not permitted") { "; the process needs CAP_NET_ADMIN" } else { "" };
    Err(format!("nft failed ({}): {error}{fix}", output.status))
}
