//! `seawall region`: a client of a running operator.

use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use http::Method;
use seawall_operator::regions::{
    MemberStatus, Operation, Progress, RegionState, RegionStatus, Status, Step, name,
};
use seawall_policy::Wall;
use serde_json::{Value, json};

use crate::cmd::http::{ApiClient, ServerArgs, block_on, decode, encode_segment};
use crate::cmd::terminal::{escape, print_line, table};
use crate::config::ConfigSource;
use crate::exit::Failure;

const TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Polls without progress: three minutes, which is more than the operator gives a step.
const POLLS_MAX: usize = 720;

#[derive(Subcommand)]
pub(crate) enum Verb {
    /// Show each region, each database's primary and standbys, and the last failover
    Status(OperatorArgs),
    /// Move the databases and the traffic out of a region
    ///
    /// Without --approve nothing is lost: the region's primary is demoted first, and another is promoted once it has
    /// all of the WAL. That needs a reachable primary. The region stays drained until `seawall region failback`.
    #[command(
        after_help = "  seawall region failover us-east --to eu-west\n  seawall region failover us-east --approve"
    )]
    Failover {
        #[command(flatten)]
        operation: OperationArgs,
        /// The region that takes over (default: a synchronous one, or else the one with the most WAL)
        #[arg(long, value_name = "REGION")]
        to: Option<String>,
        /// Assert that the region's databases are stopped, and accept the loss of writes that were not replicated
        #[arg(long)]
        approve: bool,
    },
    /// Return a region's database and traffic to it, without losing a write
    Failback(OperationArgs),
}

#[derive(Args)]
pub(crate) struct OperatorArgs {
    #[command(flatten)]
    server: ServerArgs,
    #[command(flatten)]
    source: ConfigSource,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Args)]
pub(crate) struct OperationArgs {
    /// The region, as in regions.toml
    region: String,
    /// Return once the operation is recorded
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    operator: OperatorArgs,
}

pub(crate) fn run(verb: Verb) -> Result<ExitCode, Failure> {
    let (operator, request) = match &verb {
        Verb::Status(operator) => (operator, None),
        Verb::Failover { operation, to, approve } => {
            (&operation.operator, Some((operation, "failover", json!({ "to": to, "approve": approve }))))
        }
        Verb::Failback(operation) => (&operation.operator, Some((operation, "failback", json!({})))),
    };
    let server = operator.server.server(&operator.source, |config| config.operator.listener.listen)?;
    let token = operator.server.token()?;
    block_on(TIMEOUT, async |http| {
        let client = ApiClient::new(http, server, token, operator.json);
        let Some((args, verb, body)) = request else {
            let status: Status = client.get("/v1/regions").await?;
            return client.print(&status, || describe(&status));
        };
        let path = format!("/v1/regions/{}/{verb}", encode_segment(&args.region));
        let operation = start(&client, &path, &body, args.no_wait).await?;
        match args.no_wait {
            true => client.print(&operation, || headline(&operation)),
            false => follow(&client, operation).await,
        }
    })?;
    Ok(ExitCode::SUCCESS)
}

/// Waits for its turn if another operation is running.
async fn start(client: &ApiClient, path: &str, body: &Value, no_wait: bool) -> Result<Operation, Failure> {
    let mut polls = if no_wait { 0 } else { POLLS_MAX };
    loop {
        let body = Some(("application/json", body.to_string().into()));
        let response = client.send(Method::POST, path, None, body).await?;
        let problem: Value = serde_json::from_slice(response.body()).unwrap_or_default();
        match problem["error"]["code"].as_str() {
            Some("busy") if polls > 0 => polls -= 1,
            Some("needs_approval") => {
                let message = escape(problem["error"]["message"].as_str().unwrap_or_default());
                return Err(Failure::Failed(format!("{message} with `seawall region failover --approve`")));
            }
            _ => return decode(&response),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Prints each step until the operation ends. It goes on if this command is interrupted, or the operator restarts.
async fn follow(client: &ApiClient, mut operation: Operation) -> Result<(), Failure> {
    let (mut printed, mut polls) = (0, 0);
    loop {
        for Step { name: step, detail, .. } in operation.steps.iter().skip(printed) {
            if !client.json {
                print_line(&format!("{:19}  {}", name(step), escape(detail)))?;
            }
            (printed, polls) = (printed + 1, 0);
        }
        if operation.state != Progress::Running || polls == POLLS_MAX {
            break;
        }
        polls += 1;
        tokio::time::sleep(POLL_INTERVAL).await;
        let listed = client.get::<Status>("/v1/regions").await.map(|status| status.operations);
        operation = listed.into_iter().flatten().find(|found| found.is_same(&operation)).unwrap_or(operation);
    }
    if client.json || operation.state == Progress::Done {
        client.print(&operation, || headline(&operation))?;
    }
    match operation.state {
        Progress::Done => Ok(()),
        _ => Err(Failure::Failed(format!("{}; see `seawall region status`", headline(&operation)))),
    }
}

fn headline(operation: &Operation) -> String {
    let Operation { id, kind, region, mode, state, waiting, .. } = operation;
    let text = format!("operation {id}, {} {} of {region}: {}", name(mode), name(kind), name(state));
    escape(&if waiting.is_empty() { text } else { format!("{text} ({waiting})") })
}

fn describe(status: &Status) -> String {
    let region = |region: &RegionStatus| {
        let homes = status.databases.iter().filter(|database| database.region.as_ref() == Some(&region.name));
        let homes: Vec<_> = homes.map(|database| database.name.as_str()).collect();
        let mut dns = if region.failed_over || region.drained { "drained" } else { "in service" }.to_owned();
        if !region.pending_name_servers.is_empty() {
            dns += &format!(" (not yet on {})", region.pending_name_servers.join(", "));
        }
        [
            region.name.clone(),
            name(&region.state),
            if homes.is_empty() { "-".into() } else { homes.join(", ") },
            dns,
        ]
    };
    let member = |(database, member): (&str, &MemberStatus)| {
        let number = |number: Option<u64>| number.map_or("-".to_owned(), |number| number.to_string());
        let MemberStatus { host, region, role, state, timeline, lag_bytes, .. } = member.clone();
        let role = role.unwrap_or_else(|| "-".into());
        [database.to_owned(), host, region, role, state, number(timeline), number(lag_bytes)]
    };
    let members =
        status.databases.iter().flat_map(|all| all.members.iter().map(|one| (all.name.as_str(), one)));
    let mut parts = vec![
        table(["REGION", "STATE", "HOME OF", "GEODNS"], status.regions.iter().map(region)),
        table(
            ["DATABASE", "HOST", "REGION", "ROLE", "STATE", "TIMELINE", "BYTES BEHIND"],
            members.map(member),
        ),
    ];
    if let Some(last) = status.operations.first() {
        let row = |step: &Step| [Wall(step.at).to_string(), name(&step.name), step.detail.clone()];
        parts.push(format!(
            "Last {}\n{}",
            headline(last),
            table(["TIME", "STEP", "DETAIL"], last.steps.iter().map(row))
        ));
    }
    parts.extend(status.regions.iter().filter_map(|region| advice(region).map(|text| escape(&text))));
    parts.push(escape(&match (&status.error, &status.lease_holder) {
        (Some(error), _) => format!("This operator cannot act, and the above may be outdated: {error}"),
        (None, Some(holder)) => format!("The operator at {holder} holds the lease."),
        (None, None) => "No operator holds the lease, so none acts.".to_owned(),
    }));
    parts.join("\n\n")
}

fn advice(RegionStatus { name, state, failed_over, awaiting_approval, .. }: &RegionStatus) -> Option<String> {
    match awaiting_approval {
        Some(reason) => Some(format!(
            "A failover of {name} awaits approval: {reason}. Once its databases are stopped, run \
             `seawall region failover {name} --approve`."
        )),
        None => (*failed_over && *state == RegionState::Up).then(|| {
            format!("{name} responds. To return it to service, run `seawall region failback {name}`.")
        }),
    }
}
