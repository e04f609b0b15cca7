//! `seawall scale status|decisions|approve|reject`: clients of a running operator.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use http::Method;
use seawall_operator::scaling::{Advice, Approval, Decision, GroupStatus};
use seawall_policy::Wall;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::cmd::http::{ApiClient, ServerArgs, block_on, encode_segment};
use crate::cmd::terminal::{escape, table};
use crate::config::ConfigSource;
use crate::exit::Failure;

const TIMEOUT: Duration = Duration::from_secs(20);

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
pub(crate) struct ProposalArgs {
    /// The proposal, as `seawall scale approvals` lists it
    id: String,
    #[command(flatten)]
    operator: OperatorArgs,
}

impl OperatorArgs {
    fn call(
        &self,
        method: Method,
        path: &str,
        text: fn(&Value) -> Result<String, Failure>,
    ) -> Result<ExitCode, Failure> {
        let server = self.server.server(&self.source, |config| config.operator.listener.listen)?;
        let token = self.server.token()?;
        block_on(TIMEOUT, async |http| {
            let client = ApiClient::new(http, server, token, self.json);
            let response: Value =
                client.call(method, &format!("/v1/scaling{path}"), None, None::<&()>).await?;
            let text = text(&response)?;
            client.print(&response, || text).map(|()| ExitCode::SUCCESS)
        })
    }
}

fn parse<T: DeserializeOwned>(value: &Value) -> Result<T, Failure> {
    T::deserialize(value).map_err(|error| Failure::Failed(format!("invalid response: {error}")))
}

pub(super) fn status(args: &OperatorArgs) -> Result<ExitCode, Failure> {
    args.call(Method::GET, "", |response| {
        let count = |count: Option<u32>| count.map_or("unknown".to_owned(), |count| count.to_string());
        let groups: Vec<GroupStatus> = parse(&response["groups"])?;
        let mut text = if groups.is_empty() {
            "No group is configured. Add one as [operator.scaling.group.NAME].".to_owned()
        } else {
            let row = |group: GroupStatus| {
                let range = format!("{}-{}", group.min, group.max);
                [group.name, group.driver, range, count(group.actual), count(group.desired), group.reason]
            };
            table(["GROUP", "DRIVER", "RANGE", "ACTUAL", "DESIRED", "REASON"], groups.into_iter().map(row))
        };
        if let Some(holder) = response["lease_holder"].as_str() {
            text += &format!("\n\nThe operator at {} holds the lease.", escape(holder));
        }
        let row = |Advice { name, state, reason, action }| {
            let is_firing = state == seawall_operator::scaling::AdviceState::Firing;
            [name, state.name().to_owned(), if is_firing { format!("{reason}: {action}") } else { reason }]
        };
        let advice = parse::<Vec<Advice>>(&response["advice"])?.into_iter().map(row);
        Ok(format!("{text}\n\n{}", table(["TRIGGER", "STATE", "REASON"], advice)))
    })
}

pub(super) fn decisions(args: &OperatorArgs) -> Result<ExitCode, Failure> {
    args.call(Method::GET, "/decisions", |response| {
        let row = |Decision { at, group, from, to, reason, outcome, error, .. }| {
            let reason = if error.is_empty() { reason } else { format!("{reason} (error: {error})") };
            [Wall(at).to_string(), group, format!("{from} -> {to}"), outcome.name().to_owned(), reason]
        };
        let rows = parse::<Vec<Decision>>(&response["decisions"])?.into_iter().map(row);
        Ok(table(["TIME", "GROUP", "CHANGE", "OUTCOME", "REASON"], rows))
    })
}

pub(super) fn approvals(args: &OperatorArgs) -> Result<ExitCode, Failure> {
    args.call(Method::GET, "/approvals", |response| Ok(approvals_table(parse(&response["approvals"])?)))
}

/// `verb` is `approve` or `reject`.
pub(super) fn resolve(ProposalArgs { id, operator }: &ProposalArgs, verb: &str) -> Result<ExitCode, Failure> {
    let path = format!("/approvals/{}/{verb}", encode_segment(id));
    operator.call(Method::POST, &path, |response| Ok(approvals_table(vec![parse(response)?])))
}

fn approvals_table(approvals: Vec<Approval>) -> String {
    let row = |Approval { id, state, expires_at, action, reason, result, .. }| {
        let detail = if result.is_empty() { reason } else { result };
        [id, state.name().to_owned(), Wall(expires_at).to_string(), action, detail]
    };
    table(["ID", "STATE", "EXPIRES", "ACTION", "DETAIL"], approvals.into_iter().map(row))
}
