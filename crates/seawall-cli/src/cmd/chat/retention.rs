//! Chat commands for retention policies and for deleting accounts.

use std::time::Duration;

use clap::Args;
use http::Method;
use serde_json::{Value, json};

use super::client::{ChatClient, as_list, text};
use super::operator::resolve_user;
use crate::cmd::confirm::Confirm;
use crate::cmd::terminal::escape;
use crate::exit::Failure;

/// Names the authenticated user. No username contains `@`.
const ME: &str = "@me";
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Args)]
pub(super) struct PeriodArgs {
    /// Delete messages once they are this many days old, including existing ones
    #[arg(long, value_name = "N", conflicts_with = "forever", value_parser = clap::value_parser!(u32).range(1..=36_500))]
    days: Option<u32>,
    /// Remove the limit
    #[arg(long)]
    forever: bool,
    #[command(flatten)]
    confirm: Confirm,
}

#[derive(Args)]
pub(super) struct DeleteArgs {
    /// Username or id; `@me` is the authenticated user, and needs no operator
    name: String,
    /// Pass each guild that the account owns to its highest-ranking member, or delete it if it has none (operator)
    #[arg(long)]
    transfer_guilds: bool,
    /// Wait until the account's data is erased (operator)
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    confirm: Confirm,
}

pub(super) async fn guild(
    chat: &ChatClient,
    guild: &str,
    period: &PeriodArgs,
    as_operator: bool,
) -> Result<(), Failure> {
    let messages = format!("all messages in guild {guild}");
    policy(chat, &format!("/guilds/{guild}/retention"), as_operator, period, &messages).await
}

pub(super) async fn account(chat: &ChatClient, name: &str, period: &PeriodArgs) -> Result<(), Failure> {
    let user = if name == ME { ME.to_owned() } else { resolve_user(chat, name).await? };
    let messages = format!("the messages of {}", escape(name));
    policy(chat, &format!("/users/{user}/retention"), name != ME, period, &messages).await
}

async fn policy(
    chat: &ChatClient,
    path: &str,
    as_operator: bool,
    period: &PeriodArgs,
    messages: &str,
) -> Result<(), Failure> {
    if let Some(days) = period.days {
        period.confirm.ask(&format!("delete {messages} once they are {} old", in_days(days.into())))?;
    }
    let body = (period.days.is_some() || period.forever).then(|| json!({ "days": period.days }));
    let method = if body.is_some() { Method::PUT } else { Method::GET };
    let policy = if as_operator {
        chat.operator(method, path, body.as_ref()).await?
    } else {
        chat.user(method, path, body.as_ref()).await?
    };
    chat.print(&policy, || policy["days"].as_u64().map_or("forever".to_owned(), in_days))
}

fn in_days(days: u64) -> String {
    if days == 1 { "1 day".to_owned() } else { format!("{days} days") }
}

pub(super) async fn delete(chat: &ChatClient, args: &DeleteArgs) -> Result<(), Failure> {
    let ask = |name: &str, id: &str| {
        args.confirm.ask(&format!("delete the account {name} ({id}) and all its data"))
    };
    if args.name == ME {
        if args.wait || args.transfer_guilds {
            return Err(Failure::Usage(
                "--wait and --transfer-guilds are for operators; name the account".to_owned(),
            ));
        }
        let me = chat.user(Method::GET, "/users/@me", None).await?;
        ask(&text(&me["username"]), &text(&me["id"]))?;
        chat.user(Method::POST, "/users/@me/delete", Some(&json!({}))).await?;
        return chat.print(&json!({ "user_id": me["id"], "state": "queued" }), || {
            format!("{}  queued", text(&me["id"]))
        });
    }
    let user = resolve_user(chat, &args.name).await?;
    ask(&escape(&args.name), &user)?;
    let path = format!("/users/{user}?transfer_guilds={}", args.transfer_guilds);
    let mut deletion = chat.operator(Method::DELETE, &path, None).await?;
    while args.wait && deletion["state"] != "done" {
        tokio::time::sleep(POLL_INTERVAL).await;
        deletion = chat.operator(Method::GET, &format!("/deletions/{user}"), None).await?;
    }
    print_deletion(chat, &deletion)
}

pub(super) async fn deletions(chat: &ChatClient, user: Option<&str>) -> Result<(), Failure> {
    if let Some(user) = user {
        return print_deletion(chat, &chat.operator(Method::GET, &format!("/deletions/{user}"), None).await?);
    }
    let mut after = "0".to_owned();
    loop {
        let page = chat.operator(Method::GET, &format!("/deletions?after={after}"), None).await?;
        let Some(last) = as_list(&page)?.last() else { return Ok(()) };
        after = text(&last["user_id"]);
        as_list(&page)?.iter().try_for_each(|deletion| print_deletion(chat, deletion))?;
    }
}

fn print_deletion(chat: &ChatClient, deletion: &Value) -> Result<(), Failure> {
    let [user, state] = ["user_id", "state"].map(|key| text(&deletion[key]));
    chat.print(deletion, || {
        format!("{user}  {state:<7}  {} %  messages {}", deletion["percent"], deletion["messages"])
    })
}
