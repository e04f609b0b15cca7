//! Compares two HTTP servers under the same load, in alternating rounds.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http::header::{HOST, LOCATION};
use http::{Request, Response};
use http_body_util::Full;
use seawall_drill::Client;

use super::Options;
use super::cpu::{self, CpuTime};
use super::evaluation::Cost;
use super::wrk::{Summary, Wrk};
use crate::LabError;
use seawall_testkit::servers::program::Cores;
use seawall_testkit::servers::{Server, nginx};

/// How long a side may take to start responding correctly. The balancer, for example, discovers its backends
/// only after it reports ready.
pub(super) const VERIFY_TIMEOUT: Duration = Duration::from_secs(10);
/// The polling interval until then.
pub(super) const VERIFY_INTERVAL: Duration = Duration::from_millis(50);
/// Timeout for each verification request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Unmeasured load on each side before the first round, to fill caches and grow buffers.
pub(super) const WARM_UP_SECONDS: u32 = 1;

/// One side of a comparison: the server under load and its supporting processes.
#[derive(Debug)]
pub struct Side {
    pub name: &'static str,
    /// The address that receives the load.
    pub address: SocketAddr,
    /// The processes whose CPU time and memory count towards this side.
    pub servers: Vec<Server>,
}

impl Side {
    pub fn new(name: &'static str, server: Server) -> Side {
        Side { name, address: server.address(), servers: vec![server] }
    }

    /// Puts a proxy in front of this side and counts the proxy's resource usage towards it.
    pub(super) async fn add_proxy_hop(&mut self, cores: Cores) -> Result<(), LabError> {
        let hop = nginx::start(nginx::Role::Proxy { to: self.address }, cores.server).await?;
        self.address = hop.address();
        self.servers.push(hop);
        Ok(())
    }

    fn cpu_time(&self) -> Result<CpuTime, LabError> {
        self.servers.iter().map(|server| cpu::process_time(server.pid())).sum()
    }
}

/// A path and the response both sides must return for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExpectedResponse {
    pub path: String,
    pub status: u16,
    pub location: Option<String>,
    /// The expected body, if it is checked.
    pub body: Option<&'static str>,
}

/// One side's measurements for one round.
#[derive(Debug, Clone, Copy, Default)]
pub struct Round {
    pub load: Summary,
    /// CPU time the side's processes used during the round.
    pub cpu: CpuTime,
}

impl Round {
    pub fn cost(&self) -> Cost {
        Cost { operations: self.load.requests, cpu: self.cpu.total() }
    }
}

/// A benchmark that is ready to run.
#[derive(Debug)]
pub struct Comparison {
    pub name: &'static str,
    /// Describes one operation in the report.
    pub operation: String,
    /// Caveats printed with the results.
    pub notes: Vec<&'static str>,
    pub ours: Side,
    pub baseline: Side,
    /// The load, the same for both.
    pub load: Wrk,
    /// The `Host` of every request.
    pub host: &'static str,
    /// Responses verified on both sides before measuring.
    pub samples: Vec<ExpectedResponse>,
    /// Servers that both sides depend on. Their CPU time is not counted.
    pub shared_servers: Vec<Server>,
}

impl Comparison {
    /// Checks every sample on both sides, since the speed of wrong responses is meaningless.
    pub(super) async fn verify_responses(&self) -> Result<(), LabError> {
        for side in [&self.ours, &self.baseline] {
            let mut client = Client::new(side.address, RESPONSE_TIMEOUT);
            for sample in &self.samples {
                let poll = async {
                    loop {
                        let actual = fetch_summary(&mut client, self.host, sample).await;
                        if actual == sample.expected_summary() {
                            return;
                        }
                        tokio::time::sleep(VERIFY_INTERVAL).await;
                    }
                };
                if tokio::time::timeout(VERIFY_TIMEOUT, poll).await.is_err() {
                    let actual = fetch_summary(&mut client, self.host, sample).await;
                    let expected = sample.expected_summary();
                    return Err(LabError::wrong_response(side.name, &sample.path, actual, &expected));
                }
            }
        }
        Ok(())
    }

    /// Runs the rounds and returns an (ours, baseline) pair for each.
    pub(super) async fn run_rounds(&mut self, options: &Options) -> Result<Vec<(Round, Round)>, LabError> {
        if options.full {
            run_round(&mut self.load, &self.ours, WARM_UP_SECONDS).await?;
            run_round(&mut self.load, &self.baseline, WARM_UP_SECONDS).await?;
        }
        let mut rounds = Vec::new();
        for _ in 0..options.rounds {
            let ours = run_round(&mut self.load, &self.ours, options.seconds).await?;
            let baseline = run_round(&mut self.load, &self.baseline, options.seconds).await?;
            rounds.push((ours, baseline));
        }
        Ok(rounds)
    }
}

async fn run_round(load: &mut Wrk, side: &Side, seconds: u32) -> Result<Round, LabError> {
    measure_round(side, load.run(side.address, seconds)).await
}

/// Measures the CPU time that `side` uses while `load` runs. Fails if any request does.
pub(super) async fn measure_round(
    side: &Side,
    load: impl Future<Output = Result<Summary, LabError>>,
) -> Result<Round, LabError> {
    let before = side.cpu_time()?;
    let summary = load.await?;
    let cpu = side.cpu_time()? - before;
    let errors = summary.errors;
    if errors.total() > 0 || summary.requests == 0 {
        let detail = format!("{errors:?} of {} responses", summary.requests);
        return Err(LabError::requests_failed(side.name, errors.total(), detail));
    }
    Ok(Round { load: summary, cpu })
}

impl ExpectedResponse {
    fn expected_summary(&self) -> String {
        summarize(self.status, self.location.as_deref(), self.body)
    }
}

fn summarize(status: u16, location: Option<&str>, body: Option<&str>) -> String {
    let mut text = status.to_string();
    if let Some(location) = location {
        text.push_str(&format!(" to {location}"));
    }
    if let Some(body) = body {
        text.push_str(&format!(" {body:?}"));
    }
    text
}

async fn fetch_summary(client: &mut Client, host: &str, sample: &ExpectedResponse) -> String {
    let request = Request::get(&sample.path).header(HOST, host).body(Full::<Bytes>::default());
    let Ok(request) = request else { return "cannot build the request".to_owned() };
    match client.send(request, RESPONSE_TIMEOUT).await {
        Ok(response) => summarize_response(&response, sample.body.is_some()),
        Err(error) => error.to_string(),
    }
}

fn summarize_response(response: &Response<Bytes>, with_body: bool) -> String {
    let location = response.headers().get(LOCATION).map(|value| String::from_utf8_lossy(value.as_bytes()));
    let body = String::from_utf8_lossy(response.body());
    summarize(response.status().as_u16(), location.as_deref(), with_body.then_some(&body))
}
