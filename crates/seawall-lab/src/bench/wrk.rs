//! HTTP load generator: Debian's `wrk` with one thread and a fixed number of keep-alive connections in a
//! closed loop.
//!
//! wrk is independent of Seawall, which is why it is used. A Lua script prints its summary as one
//! machine-readable line and, given several paths, picks one at random. The sequence is the same for every
//! side.

use std::collections::HashMap;
use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use seawall_rig::fault::process::{Process, Spec};
use tempfile::TempDir;

use super::cpu;
use super::transport::poll_until;
use crate::LabError;
use seawall_testkit::servers::program::{WRK, pinned};

/// Connections kept open, each with one request at a time.
pub const CONNECTIONS: u32 = 64;

/// How long wrk may run past its duration; only guards against hangs.
pub(super) const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Prefix of the machine-readable summary line.
const SUMMARY_PREFIX: &str = "seawall-lab ";

const SUMMARY_SCRIPT: &str = r#"
function done(summary, latency)
  local e = summary.errors
  io.write(string.format(
    "seawall-lab requests=%d bytes=%d micros=%d p50=%d p99=%d connect=%d read=%d write=%d status=%d timeout=%d\n",
    summary.requests, summary.bytes, summary.duration, latency:percentile(50), latency:percentile(99),
    e.connect, e.read, e.write, e.status, e.timeout))
end
"#;

/// Builds all requests up front, so that picking one costs a single random number.
const RANDOM_PATH_SCRIPT: &str = r#"
local requests = {}
function init(args)
  for line in io.lines(args[1]) do
    local path, host = line:match("(%S+) ?(%S*)")
    requests[#requests + 1] = wrk.format("GET", path, host ~= "" and { Host = host } or nil)
  end
  math.randomseed(tonumber(args[2]))
end
function request() return requests[math.random(#requests)] end
"#;

/// Like [`RANDOM_PATH_SCRIPT`], but adds one entry of each of two lists of headers. Each run has its own sequence, so
/// that short runs together reach every path.
const RANDOM_HEADERS_SCRIPT: &str = r#"
local lists = {}
function init(args)
  for list in io.open(args[1]):read("*a"):gmatch("[^\f]+") do
    local entries = {}
    for entry in list:gmatch("[^\v]+") do entries[#entries + 1] = entry end
    lists[#lists + 1] = entries
  end
  math.randomseed(tonumber(args[2]))
end
local function pick(list) return list[math.random(#list)] end
function request() return pick(lists[1]) .. pick(lists[2]) .. pick(lists[3]) end
"#;

/// wrk with its script, ready to run any number of times.
#[derive(Debug)]
pub struct Wrk {
    binary: PathBuf,
    host: String,
    /// Used unless the script builds the requests.
    path: String,
    core: Option<u32>,
    dir: TempDir,
    runs: u32,
}

/// A load generator's summary of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Summary {
    /// Responses received.
    pub requests: u64,
    /// Bytes received, including headers.
    pub bytes: u64,
    pub elapsed: Duration,
    /// Zero, like `p99`, if the generator reports no percentiles.
    pub p50: Duration,
    pub p99: Duration,
    pub errors: Errors,
}

/// Requests that failed, by kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Errors {
    /// Failed connection attempts.
    pub connect: u64,
    /// Connections broken while reading.
    pub read: u64,
    /// Connections broken while writing.
    pub write: u64,
    /// Responses with a status above 399.
    pub status: u64,
    /// Responses slower than wrk's two-second timeout.
    pub timeout: u64,
}

impl Errors {
    pub fn total(self) -> u64 {
        let Errors { connect, read, write, status, timeout } = self;
        connect + read + write + status + timeout
    }
}

impl Wrk {
    /// Prepares to request `paths` from `host`, in random order if there are several. Each of several may
    /// be followed by a space and its own host.
    ///
    /// # Errors
    /// If wrk is not installed or its script cannot be written.
    pub fn new(host: &str, paths: &[String], core: Option<u32>) -> Result<Wrk, LabError> {
        match paths {
            [path] => Ok(Wrk { path: path.clone(), ..Wrk::with_script(host, "", "", core)? }),
            _ => Wrk::with_script(host, RANDOM_PATH_SCRIPT, &paths.join("\n"), core),
        }
    }

    /// Like [`Wrk::new`], but each request also has a random entry of both lists of `headers`. An entry is one
    /// or more lines, without the last line's end.
    ///
    /// # Errors
    /// See [`Wrk::new`].
    pub fn with_headers(
        host: &str,
        paths: &[String],
        [first, second]: &[Vec<String>; 2],
        core: Option<u32>,
    ) -> Result<Wrk, LabError> {
        let list = |entries: &[String], start: &str, end: &str| -> String {
            entries.iter().map(|entry| format!("{start}{entry}{end}\x0b")).collect()
        };
        let version = format!(" HTTP/1.1\r\nHost: {host}\r\n");
        let lists = [list(paths, "GET ", &version), list(first, "", "\r\n"), list(second, "", "\r\n\r\n")];
        Wrk::with_script(host, RANDOM_HEADERS_SCRIPT, &lists.join("\x0c"), core)
    }

    /// `script` gets the name of a file with `data`, and the number of the run.
    fn with_script(host: &str, script: &str, data: &str, core: Option<u32>) -> Result<Wrk, LabError> {
        let binary = WRK.find()?;
        let dir = tempfile::Builder::new()
            .prefix("seawall-wrk-")
            .tempdir()
            .map_err(LabError::io("create a temporary directory"))?;
        let write = |name: &str, text: &str| {
            fs::write(dir.path().join(name), text).map_err(LabError::io(format!("write wrk's {name}")))
        };
        write("script.lua", &format!("{script}{SUMMARY_SCRIPT}"))?;
        write("data", data)?;
        Ok(Wrk { binary, host: host.to_owned(), path: "/".to_owned(), core, dir, runs: 0 })
    }

    /// Sends load to `address` for `duration`, and up to 100 ms more.
    ///
    /// # Errors
    /// If wrk fails or its output cannot be parsed.
    pub async fn run(&mut self, address: SocketAddr, duration: Duration) -> Result<Summary, LabError> {
        let name = format!("run-{}", self.runs);
        self.runs += 1;
        let args = vec![
            "--threads=1".into(),
            format!("--connections={CONNECTIONS}").into(),
            format!("--duration={}s", (duration + EXIT_TIMEOUT).as_secs()).into(),
            "--latency".into(),
            format!("--header=Host: {}", self.host).into(),
            "--script".into(),
            self.dir.path().join("script.lua").into(),
            format!("http://{address}{}", self.path).into(),
            "--".into(),
            self.dir.path().join("data").into(),
            self.runs.to_string().into(),
        ];
        let (binary, args) = pinned(&self.binary, args, self.core);
        let dir = self.dir.path().to_owned();
        let spec = Spec { name: name.clone(), binary, args, env: Vec::new(), dir };
        let mut process = Process::start(&spec)?;

        // wrk takes only whole seconds, but also reports when interrupted. It handles the signal once its load has begun.
        let has_started = async || {
            process.check_alive()?;
            cpu::handles_interrupt(process.pid())
        };
        poll_until("wrk has started", has_started).await?;
        tokio::time::sleep(duration).await;
        process.interrupt()?;
        let status = process.wait_exit(EXIT_TIMEOUT).await?;
        let read_output = |kind: &str| {
            let path = self.dir.path().join(format!("{name}.{kind}"));
            fs::read_to_string(&path).map_err(LabError::io(format!("read {}", path.display())))
        };
        let stdout = read_output("stdout")?;
        if !status.success() {
            let output = stdout + &read_output("stderr")?;
            return Err(LabError::ProcessFailed { name: "wrk".to_owned(), status, output });
        }
        parse(&stdout).ok_or(LabError::Parse { subject: "wrk's summary", actual: stdout })
    }
}

fn parse(text: &str) -> Option<Summary> {
    let line = text.lines().find_map(|line| line.strip_prefix(SUMMARY_PREFIX))?;
    let fields: HashMap<&str, u64> = line
        .split_whitespace()
        .filter_map(|field| field.split_once('='))
        .filter_map(|(name, value)| Some((name, value.parse().ok()?)))
        .collect();
    let number = |name: &str| fields.get(name).copied();
    let micros = |name: &str| number(name).map(Duration::from_micros);
    Some(Summary {
        requests: number("requests")?,
        bytes: number("bytes")?,
        elapsed: micros("micros")?,
        p50: micros("p50")?,
        p99: micros("p99")?,
        errors: Errors {
            connect: number("connect")?,
            read: number("read")?,
            write: number("write")?,
            status: number("status")?,
            timeout: number("timeout")?,
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As wrk 4.1.0 prints it.
    const OUTPUT: &str = "Running 1s test @ http://127.0.0.1:18123/
  1 threads and 64 connections
  Thread Stats   Avg      Stdev     Max   +/- Stdev
    Latency     1.73ms    2.64ms  15.37ms   86.87%
    Req/Sec    74.85k    14.99k   94.21k    54.55%
  81936 requests in 1.10s, 12.82MB read
Requests/sec:  74460.33
Transfer/sec:     11.65MB
seawall-lab requests=81936 bytes=13437504 micros=1100398 p50=327 p99=11887 connect=0 read=3 write=0 status=4 timeout=0
";

    #[test]
    fn parses_summary_line() {
        let summary = parse(OUTPUT).unwrap();
        assert_eq!((summary.requests, summary.bytes), (81_936, 13_437_504));
        assert_eq!(summary.elapsed, Duration::from_micros(1_100_398));
        assert_eq!((summary.p50.as_micros(), summary.p99.as_micros()), (327, 11_887));
        assert_eq!(summary.errors.total(), 7);
    }

    #[test]
    fn rejects_incomplete_summary() {
        assert_eq!(parse(""), None);
        assert_eq!(parse(&OUTPUT.replace(SUMMARY_PREFIX, "")), None);
        assert_eq!(parse(&OUTPUT.replace(" status=4", "")), None);
        assert_eq!(parse(&OUTPUT.replace("bytes=1", "bytes=many")), None);
    }
}
