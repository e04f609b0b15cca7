//! `seawall chat push [status|failed|retry|discard]`.

use clap::Subcommand;
use http::Method;
use serde_json::{Value, json};

use super::client::{ChatClient, as_list, text};
use crate::cmd::http::encode_segment;
use crate::exit::Failure;

#[derive(Subcommand)]
pub(super) enum PushVerb {
    /// Count each destination's undelivered notifications (the default)
    Status,
    /// Print a destination's failed notifications
    Failed {
        /// As `status` prints it, such as webhook:example.org
        destination: String,
    },
    /// Send failed and waiting notifications again now
    Retry {
        /// As `status` prints it [default: all]
        destination: Option<String>,
    },
    /// Delete a destination's pending and failed notifications
    Discard {
        /// As `status` prints it, such as webhook:example.org
        destination: String,
    },
}

pub(super) async fn run(chat: &ChatClient, verb: Option<PushVerb>) -> Result<(), Failure> {
    match verb.unwrap_or(PushVerb::Status) {
        PushVerb::Status => {
            let all = destinations(chat).await?;
            if all.is_empty() {
                eprintln!("no webhook is configured, and no notification is undelivered");
            }
            all.iter().try_for_each(|status| chat.print(status, || describe(status)))
        }
        PushVerb::Failed { destination } => print_failed(chat, &destination).await,
        PushVerb::Retry { destination: Some(destination) } => {
            post(chat, "retry", "retrying", &destination).await
        }
        PushVerb::Retry { destination: None } => {
            for status in destinations(chat).await? {
                post(chat, "retry", "retrying", &text(&status["destination"])).await?;
            }
            Ok(())
        }
        PushVerb::Discard { destination } => post(chat, "discard", "discarded", &destination).await,
    }
}

async fn destinations(chat: &ChatClient) -> Result<Vec<Value>, Failure> {
    as_list(&chat.operator(Method::GET, "/push", None).await?["destinations"]).cloned()
}

fn describe(status: &Value) -> String {
    let since = status["pending_since"].as_str().map(|at| format!(" since {at}")).unwrap_or_default();
    let note = match &status["last_error"] {
        _ if status["configured"] == false => "; not configured in this process".to_owned(),
        Value::Null => String::new(),
        error => format!("; last error: {}", text(error)),
    };
    let (destination, pending, failed) =
        (text(&status["destination"]), &status["pending"], &status["failed"]);
    format!("{destination}  {pending} pending{since}, {failed} failed{note}")
}

async fn print_failed(chat: &ChatClient, destination: &str) -> Result<(), Failure> {
    let mut next = Some(String::new());
    while let Some(after) = next {
        let path = format!(
            "/push/failed?destination={}&after={}",
            encode_segment(destination),
            encode_segment(&after)
        );
        let page = chat.operator(Method::GET, &path, None).await?;
        for message in as_list(&page["messages"])? {
            chat.print(message, || {
                ["id", "created_at", "error", "body"].map(|key| text(&message[key])).join("  ")
            })?;
        }
        next = page["next"].as_str().map(str::to_owned);
    }
    Ok(())
}

async fn post(chat: &ChatClient, action: &str, done: &str, destination: &str) -> Result<(), Failure> {
    let mut body = json!({ "destination": destination });
    let count = chat.operator(Method::POST, &format!("/push/{action}"), Some(&body)).await?;
    body["messages"] = count["messages"].clone();
    chat.print(&body, || format!("{destination}  {done} {}", count["messages"]))
}
