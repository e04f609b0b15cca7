//! `seawall load`: an open-loop load generator. The request rate does not depend on response times.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use http::header::HOST;
use http::{HeaderName, HeaderValue, Method, Uri};
use seawall_drill::load::http::{RepeatedRequest, measure};
use seawall_drill::load::{Report, Schedule};
use seawall_net::clock::SystemClock;
use seawall_net::host::chain;
use seawall_policy::duration;

use crate::cmd::http::{Server, block_on};
use crate::exit::Failure;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Args)]
pub(crate) struct LoadArgs {
    /// Target URL, such as http://127.0.0.1:8080/path
    url: String,
    /// PEM file with the CAs to trust for an https URL (default: SEAWALL_CA_FILE, else the system's roots)
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// Requests per second
    #[arg(long, default_value_t = 100.0, conflicts_with = "trace")]
    rate: f64,
    /// Duration of the run
    #[arg(long = "for", value_name = "TIME", default_value = "10s", value_parser = duration::parse, conflicts_with = "trace")]
    run_time: Duration,
    /// Read rates from a file with lines of `seconds,requests_per_second`
    #[arg(long, value_name = "FILE")]
    trace: Option<PathBuf>,
    /// HTTP method
    #[arg(long, short = 'X', default_value_t = Method::GET)]
    method: Method,
    /// Host header, if different from the URL's host
    #[arg(long)]
    host: Option<String>,
    /// Add a header, as `Name: value`
    #[arg(long, short = 'H')]
    header: Vec<String>,
    /// Request body
    #[arg(long, short = 'd')]
    body: Option<String>,
    /// Maximum requests in flight; further arrivals are counted as unsent
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u32).range(1..=9000))]
    in_flight: u32,
    /// Random seed for arrival times
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Print the report as JSON
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(args: LoadArgs) -> Result<ExitCode, Failure> {
    let schedule = match &args.trace {
        Some(file) => Schedule::parse(&crate::input::read_text(file)?, args.seed),
        None => Schedule::constant(args.rate, args.run_time, args.seed),
    };
    let schedule = schedule.map_err(|e| Failure::Usage(chain(&e)))?;
    let mut headers = args.header.iter().map(|h| parse_header(h)).collect::<Result<Vec<_>, _>>()?;
    let (server, path) = parse_url(&args.url, args.ca_file.as_deref())?;
    headers.insert(0, (HOST, server.address.authority().try_into().map_err(Failure::internal)?));
    if let Some(host) = &args.host {
        let invalid = |_| Failure::Usage(format!("--host {host}: invalid host"));
        headers.push((HOST, HeaderValue::from_str(host).map_err(invalid)?));
    }
    let body = Bytes::from(args.body.unwrap_or_default());
    if server.is_tls() {
        // The report would count a refused certificate as failed connections, without the cause.
        block_on(REQUEST_TIMEOUT, async |_| server.connect().await.map(drop))?;
    }
    let url = format!("http://{}{path}", server.address.host_and_port());
    let mut request = RepeatedRequest::new(args.method, &url, headers, body, REQUEST_TIMEOUT)
        .map_err(|e| Failure::Usage(chain(&e)))?;
    request.connector = server.connector;
    let report: Report = measure(request, schedule, args.in_flight as usize, Arc::new(SystemClock::new()))
        .map_err(|e| Failure::Failed(format!("cannot start a runtime: {e}")))?;
    if args.json {
        println!("{}", serde_json::to_string(&report).map_err(Failure::internal)?);
    } else {
        print!("{}", report.table());
    }
    Ok(ExitCode::SUCCESS)
}

/// Splits a URL into its server, and its path with the query.
fn parse_url(url: &str, ca_file: Option<&Path>) -> Result<(Server, String), Failure> {
    let invalid = || Failure::Usage(format!("{url:?} is not an http:// or https:// address"));
    let uri: Uri = url.parse().map_err(|_| invalid())?;
    let (scheme, authority) = uri.scheme().zip(uri.authority()).ok_or_else(invalid)?;
    let address = format!("{scheme}://{authority}").parse().map_err(|_| invalid())?;
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    Ok((Server::at(address, ca_file)?, format!("{}{query}", uri.path())))
}

fn parse_header(text: &str) -> Result<(HeaderName, HeaderValue), Failure> {
    let invalid = || Failure::Usage(format!("--header {text:?}: expected `Name: value`"));
    let (name, value) = text.split_once(':').ok_or_else(invalid)?;
    Ok((
        name.trim().parse().map_err(|_| invalid())?,
        value.trim().as_bytes().try_into().map_err(|_| invalid())?,
    ))
}
