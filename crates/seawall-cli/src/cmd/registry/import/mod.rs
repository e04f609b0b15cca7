//! `seawall registry import`: copies keys and services from a running Consul, or keys from `consul kv export`.

mod export;
mod keys;
mod report;
mod services;

use std::convert::Infallible;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use bytes::Bytes;
use clap::{ArgGroup, Args, ValueEnum};
use http::{HeaderValue, Response, StatusCode};
use seawall_cluster::registry::{RegistryApi, Request, index_of};
use serde_json::Value;

use super::client::{RegistryClient, decode};
use crate::cmd::backoff::RetryBackoff;
use crate::cmd::http::{Address, ApiClient, HttpClient, Server, bearer, bearer_from_file};
use crate::cmd::terminal::escape;
use crate::exit::Failure;
use crate::input::EncodingArg;
use report::Report;

/// For one response, which may hold the names of all keys or all instances of a service.
const RESPONSE_BYTES_MAX: usize = 512 << 20;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);
/// Consul's name for results that lack what the token may not read.
const FILTERED: &str = "x-consul-results-filtered-by-acls";

#[derive(Args)]
#[command(group(ArgGroup::new("origin").required(true).args(["from", "file"])))]
pub(super) struct ImportArgs {
    /// Consul's HTTP address, such as http://10.0.0.1:8500
    #[arg(long, value_name = "URL")]
    #[allow(rustdoc::bare_urls, reason = "help text")]
    from: Option<Address>,
    /// Output of `consul kv export`; `-` reads standard input
    #[arg(conflicts_with_all = ["from_token_file", "from_ca_file", "dc", "only"])]
    file: Option<PathBuf>,
    /// File containing Consul's token (default: CONSUL_HTTP_TOKEN_FILE, else CONSUL_HTTP_TOKEN)
    #[arg(long, value_name = "FILE")]
    from_token_file: Option<PathBuf>,
    /// PEM file with the CA of Consul's certificate (default: CONSUL_CACERT)
    #[arg(long, value_name = "FILE")]
    from_ca_file: Option<PathBuf>,
    /// Consul's datacenter to copy (default: that of --from)
    #[arg(long, value_name = "NAME")]
    dc: Option<String>,
    /// Copy only the keys with this prefix; services are not affected
    #[arg(long, default_value = "", hide_default_value = true, value_parser = prefix)]
    prefix: String,
    /// Copy only keys, or only services
    #[arg(long, value_name = "PART")]
    only: Option<Part>,
    /// Time after which the copied checks turn critical, unless the import is repeated or an agent takes over
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = super::positive_duration)]
    ttl: String,
    /// Replace keys and imported instances that differ
    #[arg(long)]
    overwrite: bool,
    /// Report what would happen, and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    encoding: EncodingArg,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Part {
    Keys,
    Services,
}

/// One run of the command.
struct Import<'a> {
    registry: RegistryClient,
    args: &'a ImportArgs,
    report: Report,
}

pub(super) async fn run(
    http: HttpClient,
    registry: &RegistryClient,
    args: &ImportArgs,
) -> Result<ExitCode, Failure> {
    let report = Report::new(registry.0.json, args.dry_run);
    let mut import =
        Import { registry: registry.with_limits(RESPONSE_TIMEOUT, RESPONSE_BYTES_MAX), args, report };
    let result = match (&args.file, &args.from) {
        (Some(file), _) => import.keys_from_file(file).await,
        (_, Some(address)) => import.all_from_consul(&Consul::new(http, address, args)?).await,
        _ => unreachable!("clap requires one of them"),
    };
    import.report.finish(result, &args.ttl)
}

impl Import<'_> {
    async fn all_from_consul(&mut self, consul: &Consul) -> Result<(), Failure> {
        if self.args.only != Some(Part::Services) {
            self.keys_from_consul(consul).await?;
        }
        if self.args.only != Some(Part::Keys) {
            self.services_from_consul(consul).await?;
        }
        Ok(())
    }
}

/// The source. It gets only its own token, never the registry's.
struct Consul {
    client: RegistryClient,
    datacenter: Option<String>,
}

impl Consul {
    fn new(http: HttpClient, address: &Address, args: &ImportArgs) -> Result<Consul, Failure> {
        let is_plain = address.to_string().starts_with("http://");
        let ca_file =
            args.from_ca_file.clone().or(variable("CONSUL_CACERT").filter(|_| !is_plain).map(PathBuf::from));
        if is_plain && ca_file.is_some() {
            return Err(Failure::Usage("--from-ca-file needs an https:// address".to_owned()));
        }
        let client =
            ApiClient::new(http, Server::at(address.clone(), ca_file.as_deref())?, token(args)?, false);
        Ok(Consul {
            client: RegistryClient(client.with_limits(RESPONSE_TIMEOUT, RESPONSE_BYTES_MAX)),
            datacenter: args.dc.clone(),
        })
    }

    async fn send(&self, request: Request) -> Result<Response<Bytes>, Failure> {
        let sent = send(&self.client, request.datacenter(self.datacenter.as_deref())).await;
        sent.map_err(|failure| {
            // The client's advice is about the registry.
            let message = failure.to_string().replace("is `seawall up` running?", "is Consul running?");
            let message = message.replace("--ca-file or SEAWALL_CA_FILE", "--from-ca-file");
            Failure::Failed(message.replace("--addr", "--from").replace("`seawall status`", "Consul"))
        })
    }

    /// Reads a list or a map. Consul responds to a prefix without keys with 404, which gives `null`.
    async fn get(&self, path: &str, report: &mut Report) -> Result<Value, Failure> {
        let response = self.send(Request::get(path)).await?;
        if response.headers().contains_key(FILTERED) {
            report.incomplete(path)?;
        }
        match response.status() {
            StatusCode::NOT_FOUND if index_of(&response).is_some() => Ok(Value::Null),
            StatusCode::OK => decode(&response),
            _ => Err(self.failure(&response)),
        }
    }

    fn failure(&self, response: &Response<Bytes>) -> Failure {
        let fix = match response.status() {
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => "pass Consul's token with --from-token-file",
            _ => "check --from and --dc",
        };
        self.client.0.server.failure(&refusal(response), fix)
    }
}

/// Drops leading slashes, as `consul kv export` does.
fn prefix(text: &str) -> Result<String, Infallible> {
    Ok(text.trim_start_matches('/').to_owned())
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn token(args: &ImportArgs) -> Result<Option<HeaderValue>, Failure> {
    match args.from_token_file.clone().or(variable("CONSUL_HTTP_TOKEN_FILE").map(PathBuf::from)) {
        Some(file) => bearer_from_file(&file).map(Some),
        None => variable("CONSUL_HTTP_TOKEN").map(|token| bearer(&token, "CONSUL_HTTP_TOKEN")).transpose(),
    }
}

/// Repeats a request that the server's rate limit refuses.
async fn send(client: &RegistryClient, request: Request) -> Result<Response<Bytes>, Failure> {
    let mut backoff = RetryBackoff::new(0);
    loop {
        let response = client.execute(request.clone()).await?;
        match (response.status(), backoff.next_delay()) {
            (StatusCode::TOO_MANY_REQUESTS, Some(delay)) => tokio::time::sleep(delay).await,
            _ => return Ok(response),
        }
    }
}

/// Whether the server refuses the contents of this request, and may accept others.
fn is_refused(response: &Response<Bytes>) -> bool {
    matches!(
        response.status(),
        StatusCode::BAD_REQUEST | StatusCode::CONFLICT | StatusCode::PAYLOAD_TOO_LARGE
    )
}

/// The server's reason: a transaction's first error, or the start of the body.
fn refusal(response: &Response<Bytes>) -> String {
    const CHARS_MAX: usize = 200;
    if response.status().is_redirection() {
        return format!("the request was redirected ({})", response.status().as_u16());
    }
    let body = String::from_utf8_lossy(response.body());
    let parsed: Value = serde_json::from_str(&body).unwrap_or_default();
    let reason: String =
        parsed["Errors"][0]["What"].as_str().unwrap_or(body.trim()).chars().take(CHARS_MAX).collect();
    format!("{} ({})", escape(&reason), response.status().as_u16())
}
