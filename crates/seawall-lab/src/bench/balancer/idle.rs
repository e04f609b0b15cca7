//! Memory per idle connection: the growth of a side's resident set while keep-alive connections accumulate.

use std::io::{self, Read};
use std::time::Duration;

use seawall_testkit::servers::nginx::ORIGIN_BODY;
use seawall_testkit::servers::proxies::CONNECTIONS_MAX;

use super::report::Finding;
use super::{HOST, PATH, Workload, client};
use crate::LabError;
use crate::bench::comparison::Side;
use crate::bench::evaluation::Verdict;
use crate::bench::targets::CountTarget;
use crate::bench::{Options, Print, cpu};

const CONNECTIONS: usize = 5000;
const SMOKE_CONNECTIONS: usize = 200;
/// Opened before the first reading, so that code pages and one-time allocations do not count.
const WARM_UP_CONNECTIONS: usize = 100;
const _: () = assert!(CONNECTIONS + WARM_UP_CONNECTIONS < CONNECTIONS_MAX);
/// Time for a proxy to finish its last request before a reading.
const SETTLE: Duration = Duration::from_millis(100);
/// For opening all connections; only guards against hangs.
const OPEN_TIMEOUT: Duration = Duration::from_secs(50);

pub(super) async fn compare(
    target: &CountTarget,
    sides: &[Side],
    options: &Options,
    print: Print<'_>,
) -> Result<Finding, LabError> {
    let count = if options.full { CONNECTIONS } else { SMOKE_CONNECTIONS };
    print(&format!(
        "  {:<18}{:>12}{:>12}{:>12}{:>18}",
        "", "connections", "KiB before", "KiB after", "bytes/connection"
    ));
    let mut results = Vec::new();
    for side in sides {
        let (before, after) = measure(side, count).await?;
        let each = after.saturating_sub(before).div_ceil(count as u64);
        print(&format!("  {:<18}{count:>12}{:>12}{:>12}{each:>18}", side.name, before / 1024, after / 1024));
        options.figures.plain(&format!("idle/{}", side.name), "bytes", [each as f64]);
        results.push((side.name, each));
    }
    let (_, ours) = results[0];
    let verdict = Verdict::of(ours <= target.at_most, options.full);
    options.figures.limited("idle", "bytes", &[ours as f64], target.at_most as f64, verdict);
    let peers: String = results[1..].iter().map(|(name, bytes)| format!("; {name} {bytes}")).collect();
    let text = format!("{ours} bytes per connection, target ≤ {}{peers}", target.at_most);
    Ok(Finding { workload: Workload::Idle, verdict, text })
}

/// The side's resident bytes before and after opening `count` connections.
async fn measure(side: &Side, count: usize) -> Result<(u64, u64), LabError> {
    let failed = |error: io::Error| LabError::requests_failed(side.name, 1, error.to_string());
    let _warm_up = open(side, WARM_UP_CONNECTIONS).await.map_err(failed)?;
    let before = cpu::total_resident_bytes(&side.servers)?;
    let connections = open(side, count).await.map_err(failed)?;
    let after = cpu::total_resident_bytes(&side.servers)?;
    // A proxy that closed them would appear to need no memory.
    let is_open = |mut stream: &std::net::TcpStream| {
        stream.read(&mut [0]).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    };
    match connections.iter().filter(|stream| !is_open(stream)).count() {
        0 => Ok((before, after)),
        closed => Err(LabError::requests_failed(side.name, closed as u64, "idle connections were closed")),
    }
}

/// Opens non-blocking connections one after the other, each with one request.
async fn open(side: &Side, count: usize) -> io::Result<Vec<std::net::TcpStream>> {
    let opening = async {
        let mut connections = Vec::with_capacity(count);
        for _ in 0..count {
            let mut stream = client::connect(side.address).await?;
            client::get(&mut stream, HOST, PATH, ORIGIN_BODY.as_bytes()).await?;
            connections.push(stream.into_std()?);
        }
        tokio::time::sleep(SETTLE).await;
        Ok(connections)
    };
    tokio::time::timeout(OPEN_TIMEOUT, opening).await?
}
