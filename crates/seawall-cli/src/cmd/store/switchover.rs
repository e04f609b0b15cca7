//! `seawall store switchover`: asks Patroni to promote the synchronous standby.
//!
//! Running processes need no notice. They hold their calls when the primary announces its shutdown.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use clap::Args;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{HeaderValue, Request, Response, StatusCode};
use seawall_deploy::patroni::Api as PatroniApi;
use serde::Deserialize;
use serde_json::json;

use crate::cmd::http::{Address, HttpClient, Server, block_on};
use crate::cmd::peers::success;
use crate::cmd::terminal::{self, escape, print_line};
use crate::exit::Failure;

/// Patroni responds to a switchover within 20 s, or twice its `loop_wait` if that is longer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(90);
/// Time for one member to list the cluster, before the next is asked.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for the new primary to accept commits again.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Args)]
pub(crate) struct SwitchoverArgs {
    /// The member to promote; in synchronous mode it must be a synchronous standby (default: Patroni's choice)
    #[arg(long, value_name = "MEMBER")]
    to: Option<String>,
    /// The directory that `seawall cluster init --patroni` wrote
    #[arg(long, value_name = "DIR", default_value = ".", conflicts_with = "addr")]
    dir: PathBuf,
    /// The REST API of a member, for a Patroni that was set up in another way
    #[arg(long, value_name = "ADDR")]
    addr: Option<Address>,
    /// PEM file with the CA of that API's certificate
    #[arg(long, value_name = "FILE", requires = "addr")]
    ca_file: Option<PathBuf>,
    /// File with USER:PASSWORD for that API
    #[arg(long, value_name = "FILE", requires = "addr")]
    credentials_file: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// The response to `GET /cluster`.
#[derive(Deserialize)]
struct Cluster {
    members: Vec<Member>,
}

#[derive(Deserialize)]
struct Member {
    name: String,
    role: String,
    state: String,
}

impl Cluster {
    fn leader(&self) -> Option<&Member> {
        self.members.iter().find(|member| member.role == "leader")
    }

    fn sync_standbys(&self) -> Vec<&str> {
        let standbys = self.members.iter().filter(|member| member.role == "sync_standby");
        standbys.map(|member| member.name.as_str()).collect()
    }

    /// Explains the refusals for which Patroni's message does not say what to do.
    fn check_candidate(&self, leader: &str, to: &str) -> Result<(), Failure> {
        let (names, sync) =
            (self.members.iter().map(|m| m.name.as_str()).collect::<Vec<_>>(), self.sync_standbys());
        let problem = if !names.contains(&to) {
            format!("{to} is not a member; the cluster has {}", names.join(", "))
        } else if to == leader {
            format!("{to} is already the primary")
        } else if !sync.is_empty() && !sync.contains(&to) {
            format!("{to} is an asynchronous standby; Patroni promotes only {}", sync.join(" or "))
        } else {
            return Ok(());
        };
        Err(Failure::Failed(escape(&problem)))
    }
}

pub(super) fn run(args: &SwitchoverArgs) -> Result<ExitCode, Failure> {
    let (servers, credentials_file) = match &args.addr {
        Some(addr) => {
            (vec![Server::at(addr.clone(), args.ca_file.as_deref())?], args.credentials_file.clone())
        }
        None => {
            let api = PatroniApi::of_cluster(&args.dir)?;
            let server =
                |url: &String| Server::at(url.parse().map_err(Failure::internal)?, Some(&api.ca_file));
            (api.urls.iter().map(server).collect::<Result<_, _>>()?, Some(api.credentials_file))
        }
    };
    let credentials = credentials_file.as_deref().map(basic_auth).transpose()?;
    let (from, to) = block_on(REQUEST_TIMEOUT, async |http| {
        switch_over(&http, &servers, credentials, args.to.as_deref()).await
    })?;
    print_line(&match args.json {
        true => terminal::json(&json!({ "from": from, "to": to })),
        false => escape(&format!("The primary moved from {from} to {to}.")),
    })?;
    Ok(ExitCode::SUCCESS)
}

fn basic_auth(file: &Path) -> Result<HeaderValue, Failure> {
    let text = crate::input::read_to_string(file).map_err(|error| Failure::cannot_read(file, error))?;
    if !text.contains(':') {
        return Err(Failure::cannot_read(file, "it must contain USER:PASSWORD"));
    }
    let mut value = HeaderValue::try_from(format!("Basic {}", STANDARD.encode(text.trim())))
        .map_err(Failure::internal)?;
    value.set_sensitive(true);
    Ok(value)
}

/// Returns the old and the new primary.
async fn switch_over(
    http: &HttpClient,
    servers: &[Server],
    credentials: Option<HeaderValue>,
    to: Option<&str>,
) -> Result<(String, String), Failure> {
    let (server, before) = first_listing(http, servers).await?;
    let no_leader = || Failure::Failed("the cluster has no primary; see `patronictl list`".to_owned());
    let from = &before.leader().ok_or_else(no_leader)?.name;
    to.map(|to| before.check_candidate(from, to)).transpose()?;

    let mut request = Request::post("/switchover").header(CONTENT_TYPE, "application/json");
    if let Some(credentials) = credentials {
        request = request.header(AUTHORIZATION, credentials);
    }
    let body = json!({ "leader": from, "candidate": to }).to_string();
    let response = http.call(server, request.body(body.into()).map_err(Failure::internal)?).await?;
    let fix = match response.status() {
        StatusCode::UNAUTHORIZED => "pass the REST API's user and password in --credentials-file",
        _ => "see `patronictl list` and Patroni's log",
    };
    body_of(server, response, fix)?;

    // Patroni responds once the leader key has changed hands, which precedes the promotion.
    let settled = async {
        loop {
            if let Ok(now) = list(http, server).await
                && let Some(leader) =
                    now.leader().filter(|leader| leader.name != *from && leader.state == "running")
                && (before.sync_standbys().is_empty() || !now.sync_standbys().is_empty())
            {
                return leader.name.clone();
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let leader = tokio::time::timeout(SETTLE_TIMEOUT, settled).await.map_err(|_| {
        server.failure(&format!("no new primary with a synchronous standby after {SETTLE_TIMEOUT:?}"), fix)
    })?;
    match to {
        Some(to) if to != leader => {
            Err(server.failure(&format!("{leader} was promoted instead of {to}"), fix))
        }
        _ => Ok((from.clone(), leader)),
    }
}

/// The cluster as the first member that responds sees it.
async fn first_listing<'a>(
    http: &HttpClient,
    servers: &'a [Server],
) -> Result<(&'a Server, Cluster), Failure> {
    let mut first_failure = None;
    for server in servers {
        match list(http, server).await {
            Ok(cluster) => return Ok((server, cluster)),
            Err(failure) => first_failure = first_failure.or(Some(failure)),
        }
    }
    Err(first_failure.unwrap_or_else(|| Failure::internal("the cluster has no members")))
}

async fn list(http: &HttpClient, server: &Server) -> Result<Cluster, Failure> {
    const FIX: &str = "is Patroni running there?";
    let request = Request::get("/cluster").body(Bytes::new()).map_err(Failure::internal)?;
    let response = tokio::time::timeout(LIST_TIMEOUT, http.call(server, request)).await;
    let response =
        response.map_err(|_| server.failure("timed out", FIX))?.map_err(|failure| match failure {
            // The shared client's advice is about Seawall's own ports.
            Failure::Failed(text) => Failure::Failed(text.replace("is `seawall up` running?", FIX)),
            other => other,
        })?;
    serde_json::from_slice(&body_of(server, response, FIX)?)
        .map_err(|_| server.failure("the response is not a list of members", FIX))
}

fn body_of(server: &Server, response: Response<Bytes>, fix: &str) -> Result<Bytes, Failure> {
    success(response).map_err(|message| server.failure(&message, fix))
}
