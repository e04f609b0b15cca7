//! `seawall links review ls|approve|block`.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use http::Method;
use seawall_links::abuse::ReviewRequest;
use seawall_links::api::Link;
use seawall_links::link::Verdict;

use super::client::{Call, Failures};
use super::edit::Selection;
use super::list::{self, Filter, Limit};
use super::name::LinkName;
use super::show::{print_link, with_state};
use crate::cmd::http::ApiClient;
use crate::cmd::terminal;
use crate::exit::Failure;

#[derive(Subcommand)]
pub(super) enum Verb {
    /// List the links that are held for review, newest first
    Ls {
        /// List blocked links instead
        #[arg(long)]
        blocked: bool,
        #[command(flatten)]
        limit: Limit,
    },
    /// Let held or blocked links redirect
    #[command(after_help = "  seawall links review approve aB7x3Kq --if-version 0")]
    Approve(Decision),
    /// Take links down; their owners cannot undo it
    #[command(after_help = "  seawall links review block https://sho.rt/aB7x3Kq --reason phishing")]
    Block(Decision),
}

#[derive(Args)]
pub(super) struct Decision {
    #[command(flatten)]
    selection: Selection,
    /// Reason, which the link's owner can read
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

pub(super) async fn run(links: &ApiClient, verb: &Verb) -> Result<ExitCode, Failure> {
    match verb {
        Verb::Ls { blocked, limit } => {
            let filter = Filter::in_state(if *blocked { "blocked" } else { "held" });
            list::print_pages(
                links,
                &filter,
                limit.get(),
                if links.json { &list::json_lines } else { &table },
            )
            .await
        }
        Verb::Approve(decision) => decide(links, decision, Verdict::Approved).await,
        Verb::Block(decision) => decide(links, decision, Verdict::Blocked).await,
    }
}

/// Shows every URL that a link leads to, including those of its rules.
fn table(page: &[Link]) -> Result<Vec<String>, Failure> {
    let row = |link: &Link| {
        let urls: Vec<&str> =
            [link.url.as_str()].into_iter().chain(link.rules.iter().map(|rule| rule.url.as_str())).collect();
        [
            LinkName::of(link).to_string(),
            link.version.to_string(),
            link.owner.clone().unwrap_or_else(|| "-".to_owned()),
            link.review.as_ref().map(|review| review.reason.clone()).unwrap_or_default(),
            urls.join(" "),
        ]
    };
    Ok(vec![terminal::table(["#LINK", "VERSION", "OWNER", "REASON", "URLS"], page.iter().map(row))])
}

async fn decide(links: &ApiClient, decision: &Decision, verdict: Verdict) -> Result<ExitCode, Failure> {
    let Decision { selection, reason } = decision;
    let request =
        ReviewRequest { verdict, reason: reason.clone().unwrap_or_default(), version: selection.if_version };
    let mut failures = Failures::default();
    for name in selection.names.read()? {
        let response = Call::new(Method::PUT, &name.path("/review")).json(&request)?.send(links).await?;
        if let Some(link) = failures.link(&name, &response)? {
            print_link(links, &link, || with_state(&link))?;
        }
    }
    Ok(failures.exit_code())
}
