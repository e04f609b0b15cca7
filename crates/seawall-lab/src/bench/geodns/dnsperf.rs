//! Load from dnsperf.

use std::fs;
use std::process::Command;
use std::time::Duration;

use seawall_policy::Rng;
use seawall_testkit::servers::program::{DNSPERF, pinned};

use super::sides::{NAMES, NETWORKS, ZONE, network};
use crate::LabError;
use crate::bench::comparison::Side;
use crate::bench::wrk::{Errors, Summary};

/// Different queries, which dnsperf repeats.
const QUERIES: usize = 100_000;
/// Few enough for gdnsd's default receive buffer, so that none is lost.
const OUTSTANDING: &str = "64";
const SOCKETS: &str = "8";

/// Loads `side` for `duration`, and blocks meanwhile. The summary has no percentiles.
pub(super) fn run(side: &Side, duration: Duration, core: Option<u32>) -> Result<Summary, LabError> {
    let file = tempfile::NamedTempFile::new().map_err(LabError::io("create a temporary file"))?;
    fs::write(&file, queries()).map_err(LabError::io("write dnsperf's queries"))?;
    let (ip, port, seconds) =
        (side.address.ip().to_string(), side.address.port().to_string(), duration.as_secs_f64().to_string());
    let path = file.path().to_string_lossy();
    let args = ["-s", &ip, "-p", &port, "-B", "-d", &path, "-l", &seconds, "-c", SOCKETS, "-q", OUTSTANDING];
    let (binary, args) = pinned(&DNSPERF.find()?, args.map(Into::into).to_vec(), core);
    let result = Command::new(binary).args(args).output().map_err(LabError::io("run dnsperf"))?;
    let output = String::from_utf8_lossy(&[result.stdout, result.stderr].concat()).into_owned();
    if !result.status.success() {
        return Err(LabError::ProcessFailed { name: "dnsperf".to_owned(), status: result.status, output });
    }
    parse(&output).ok_or(LabError::Parse { subject: "dnsperf's statistics", actual: output })
}

/// A queries for random names from random networks, each after its length. Only this format lets every query have a
/// subnet of its own.
fn queries() -> Vec<u8> {
    let (mut rng, mut file) = (Rng::new(1), Vec::new());
    for _ in 0..QUERIES {
        let mut query = b"\0\0\0\0\0\x01\0\0\0\0\0\x01".to_vec();
        for label in format!("www{}.{ZONE}.", rng.below(NAMES.into())).split('.') {
            query.push(label.len() as u8);
            query.extend(label.bytes());
        }
        // Type and class; the OPT record; its option for an IPv4 /24.
        query.extend(
            [&b"\0\x01\0\x01"[..], b"\0\0\x29\x04\xd0\0\0\0\0\0\x0b", b"\0\x08\0\x07\0\x01\x18\0"].concat(),
        );
        query.extend(&network(rng.below(NETWORKS.into()) as u32).octets()[..3]);
        file.extend((query.len() as u16).to_be_bytes());
        file.extend(query);
    }
    file
}

fn parse(output: &str) -> Option<Summary> {
    let number = |label: &str| output.split_once(label)?.1.split_whitespace().next()?.parse::<f64>().ok();
    let (requests, succeeded) =
        (number("Queries completed:")? as u64, number("NOERROR").unwrap_or(0.0) as u64);
    Some(Summary {
        requests,
        bytes: requests * number(", response")? as u64,
        elapsed: Duration::try_from_secs_f64(number("Run time (s):")?).ok()?,
        errors: Errors {
            read: number("Queries lost:")? as u64,
            status: requests - succeeded,
            ..Errors::default()
        },
        ..Summary::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_and_refused_queries_are_errors() {
        let output = "Queries completed:    90 (90.00%)\n  Queries lost:         10 (10.00%)\n\n  \
            Response codes:       NOERROR 85 (94.44%), REFUSED 5 (5.56%)\n  \
            Average packet size:  request 56, response 72\n  Run time (s):         2.000512\n";
        let Summary { requests, bytes, errors, .. } = parse(output).unwrap();
        assert_eq!((requests, bytes, errors.read, errors.status), (90, 90 * 72, 10, 5));
    }
}
