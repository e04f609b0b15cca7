//! Load over TLS from nghttp2's `h2load`, which unlike wrk can fix the TLS parameters and reports them.

use std::fs;
use std::time::Duration;

use seawall_rig::fault::process::{Process, Spec};
use seawall_testkit::servers::program::{H2LOAD, pinned};

use super::{HOST, PATH};
use crate::LabError;
use crate::bench::comparison::Side;
use crate::bench::wrk::{CONNECTIONS, EXIT_TIMEOUT, Errors, Summary};

const CIPHER: &str = "TLS_AES_128_GCM_SHA256";
/// Concurrent streams per HTTP/2 connection. There are fewer connections, for as many requests in flight.
const STREAMS: u32 = 8;

#[derive(Debug, Clone, Copy)]
pub(super) enum Version {
    Http1,
    Http2,
}

/// Loads `side` for `duration`. The summary counts only body bytes and has no percentiles.
pub(super) async fn run(
    version: Version,
    side: &Side,
    duration: Duration,
    core: Option<u32>,
) -> Result<Summary, LabError> {
    let (alpn, streams) = match version {
        Version::Http1 => ("http/1.1", 1),
        Version::Http2 => ("h2", STREAMS),
    };
    let args = [
        format!("--clients={}", CONNECTIONS / streams),
        format!("--max-concurrent-streams={streams}"),
        format!("--duration={}ms", duration.as_millis()),
        format!("--npn-list={alpn}"),
        format!("--tls13-ciphers={CIPHER}"),
        "--groups=X25519".to_owned(),
        format!("--connect-to={}", side.address),
        format!("https://{HOST}{PATH}"),
    ];
    let dir = tempfile::tempdir().map_err(LabError::io("create a temporary directory"))?;
    let (binary, args) = pinned(&H2LOAD.find()?, args.map(Into::into).to_vec(), core);
    let name = "h2load".to_owned();
    let spec = Spec { name: name.clone(), binary, args, env: Vec::new(), dir: dir.path().to_owned() };
    let mut process = Process::start(&spec)?;
    tokio::time::sleep(duration).await;
    let status = process.wait_exit(EXIT_TIMEOUT).await?;
    let read = |file| fs::read_to_string(dir.path().join(file)).map_err(LabError::io("read h2load's output"));
    let output = read("h2load.stdout")? + &read("h2load.stderr")?;
    if !status.success() {
        return Err(LabError::ProcessFailed { name, status, output });
    }
    for line in [
        "TLS Protocol: TLSv1.3",
        &format!("Cipher: {CIPHER}"),
        "Server Temp Key: X25519",
        &format!("Application protocol: {alpn}"),
    ] {
        if !output.contains(line) {
            return Err(LabError::wrong_response(side.name, "h2load's handshake", output, line));
        }
    }
    parse(&output, duration).ok_or(LabError::Parse { subject: "h2load's summary", actual: output })
}

fn parse(text: &str, elapsed: Duration) -> Option<Summary> {
    // The number before `label`, in the line that starts with `prefix`.
    let number = |prefix: &str, label: &str| {
        let (before, _) = text.lines().find(|line| line.starts_with(prefix))?.split_once(label)?;
        before.split_whitespace().next_back()?.trim_matches(['(', ')']).parse::<u64>().ok()
    };
    let statuses = ["3xx", "4xx", "5xx"].map(|class| number("status codes:", class));
    let errors = Errors {
        read: number("requests:", "errored")?,
        status: statuses.into_iter().sum::<Option<u64>>()?.max(number("requests:", "failed")?),
        timeout: number("requests:", "timeout")?,
        ..Errors::default()
    };
    let (requests, bytes) = (number("requests:", "succeeded")?, number("traffic:", "data")?);
    Some(Summary { requests, bytes, elapsed, errors, ..Summary::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    const OUTPUT: &str = "\
requests: 900 total, 964 started, 900 done, 900 succeeded, 0 failed, 0 errored, 0 timeout
status codes: 900 2xx, 0 3xx, 0 4xx, 0 5xx
traffic: 87.89KB (90000) total, 52.73KB (54000) headers (space savings 38.00%), 14.06KB (14400) data
";

    #[test]
    fn parses_successes_and_every_kind_of_failure() {
        let parse = |text: &str| parse(text, Duration::ZERO);
        let summary = parse(OUTPUT).unwrap();
        assert_eq!((summary.requests, summary.bytes, summary.errors.total()), (900, 14_400, 0));
        for label in ["failed", "errored", "timeout", "3xx", "4xx", "5xx"] {
            let text = OUTPUT.replace(&format!("0 {label}"), &format!("3 {label}"));
            assert_eq!(parse(&text).unwrap().errors.total(), 3, "{label}");
        }
        assert_eq!(parse(&OUTPUT.replace("traffic", "")), None);
    }
}
