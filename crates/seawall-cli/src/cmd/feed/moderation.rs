//! The operator's feed commands for reports, removals, suspensions and moderators.

use clap::{Args, Subcommand};
use http::Method;
use seawall_feed::id::Id;
use seawall_feed::model::Author;
use seawall_feed::report::{Report, Resolution};
use serde_json::json;

use super::client::{Auth, FeedClient};
use crate::cmd::confirm::Confirm;
use crate::cmd::http::encode_segment;
use crate::cmd::terminal::escape;
use crate::exit::Failure;

#[derive(Subcommand)]
pub(super) enum ReportVerb {
    /// List the open reports, newest first
    List {
        /// List the closed ones instead
        #[arg(long)]
        closed: bool,
    },
    /// Close a report without acting on it
    Dismiss {
        /// The report's id
        report: Id,
    },
}

#[derive(Subcommand)]
pub(super) enum ModeratorVerb {
    /// List the moderators
    List,
    /// Make a user a moderator
    Add {
        /// Handle or id
        user: String,
    },
    /// Make a moderator an ordinary user
    Remove {
        /// Handle or id
        user: String,
    },
}

#[derive(Args)]
pub(super) struct RemoveArgs {
    /// The post's id
    post: Id,
    /// Remove only this comment on it
    #[arg(long, value_name = "ID")]
    comment: Option<Id>,
    #[command(flatten)]
    confirm: Confirm,
}

pub(super) async fn report(feed: &FeedClient, verb: ReportVerb) -> Result<(), Failure> {
    match verb {
        ReportVerb::List { closed } => {
            let reports: Vec<Report> = feed.list(&format!("/operator/reports?closed={closed}")).await?;
            reports.iter().try_for_each(|report| feed.api.print(report, || format_report(report)))
        }
        ReportVerb::Dismiss { report } => {
            feed.execute(Auth::Operator, Method::POST, &format!("/operator/reports/{report}/dismiss"))
                .await?;
            feed.api
                .print(&json!({"report": report, "closed": true}), || format!("report {report} is closed"))
        }
    }
}

fn format_report(report: &Report) -> String {
    let mut text = format!(
        "{}  {}  {}  @{} reported @{}",
        report.id,
        report.resolution.map_or("open", Resolution::name),
        report.category.name(),
        escape(&report.reporter.handle),
        escape(&report.user.handle)
    );

    let id = |id: Option<Id>| id.map(|id| id.to_string()).unwrap_or_default();
    for (label, value) in [
        ("post", id(report.post)),
        ("comment", id(report.comment)),
        ("text", escape(&report.text)),
        ("note", escape(&report.note)),
    ] {
        if !value.is_empty() {
            text.push_str(&format!("\n  {label:<8}{value}"));
        }
    }
    text
}

pub(super) async fn remove(feed: &FeedClient, args: &RemoveArgs) -> Result<(), Failure> {
    let post = args.post;
    let (path, what) = match args.comment {
        Some(comment) => (format!("/operator/posts/{post}/comments/{comment}"), format!("comment {comment}")),
        None => (format!("/operator/posts/{post}"), format!("post {post}")),
    };
    args.confirm.ask(&format!("remove {what}"))?;

    feed.execute(Auth::Operator, Method::DELETE, &path).await?;
    feed.api.print(&json!({"removed": args.comment.unwrap_or(post)}), || format!("{what} is removed"))
}

pub(super) async fn remove_avatar(feed: &FeedClient, user: &str) -> Result<(), Failure> {
    let path = format!("/operator/users/{}/avatar", encode_segment(user));
    feed.execute(Auth::Operator, Method::DELETE, &path).await?;
    feed.api.print(&json!({"who": user, "avatar": false}), || format!("{} now has no avatar", escape(user)))
}

pub(super) async fn set_suspended(feed: &FeedClient, user: &str, is_suspended: bool) -> Result<(), Failure> {
    set_listed(feed, "suspensions", user, is_suspended).await?;
    let state = if is_suspended { "suspended" } else { "not suspended" };
    feed.api
        .print(&json!({"who": user, "suspended": is_suspended}), || format!("{} is {state}", escape(user)))
}

pub(super) async fn moderator(feed: &FeedClient, verb: ModeratorVerb) -> Result<(), Failure> {
    let (user, is_moderator) = match verb {
        ModeratorVerb::Add { user } => (user, true),
        ModeratorVerb::Remove { user } => (user, false),
        ModeratorVerb::List => {
            for user in feed.list::<Author>("/operator/moderators").await? {
                feed.api.print(&user, || {
                    format!("{}  @{}  {}", user.id, escape(&user.handle), escape(&user.name))
                })?;
            }
            return Ok(());
        }
    };

    set_listed(feed, "moderators", &user, is_moderator).await?;
    let role = if is_moderator { "a moderator" } else { "not a moderator" };
    feed.api
        .print(&json!({"who": user, "moderator": is_moderator}), || format!("{} is {role}", escape(&user)))
}

async fn set_listed(feed: &FeedClient, list: &str, user: &str, is_listed: bool) -> Result<(), Failure> {
    let method = if is_listed { Method::PUT } else { Method::DELETE };
    feed.execute(Auth::Operator, method, &format!("/operator/{list}/{}", encode_segment(user))).await
}
