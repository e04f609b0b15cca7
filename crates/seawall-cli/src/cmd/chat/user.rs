//! Chat commands for users and bots, over REST: guilds, channels, invites and messages.

use std::io::Read;

use http::Method;
use serde_json::{Value, json};

use super::client::{ChatClient, as_list, text};
use super::{ChannelVerb, InviteVerb, SendArgs};
use crate::cmd::http::encode_segment;
use crate::cmd::terminal::{self, escape};
use crate::exit::Failure;

/// Maximum bytes read from standard input for one message. Far above the server's limit, so that the server
/// reports an overlong message.
const TEXT_MAX: u64 = 64 * 1024;

pub(super) async fn guilds(chat: &ChatClient) -> Result<(), Failure> {
    let guilds = chat.user(Method::GET, "/users/@me/guilds", None).await?;
    print_list(chat, &guilds, |guild| format!("{:<20}  {}", text(&guild["id"]), text(&guild["name"])))
}

pub(super) async fn channel(chat: &ChatClient, verb: ChannelVerb) -> Result<(), Failure> {
    match verb {
        ChannelVerb::Create { guild, name, topic } => {
            let mut body = json!({"name": name, "type": 0});
            if let Some(topic) = topic {
                body["topic"] = json!(topic);
            }
            let created = chat.user(Method::POST, &format!("/guilds/{guild}/channels"), Some(&body)).await?;
            chat.print(&created, || text(&created["id"]))
        }
        ChannelVerb::List { guild } => {
            let channels = chat.user(Method::GET, &format!("/guilds/{guild}/channels"), None).await?;
            print_list(chat, &channels, |channel| {
                let topic = channel["topic"].as_str().map(escape).unwrap_or_default();
                let line = format!("{:<20}  {:<24}  {topic}", text(&channel["id"]), text(&channel["name"]));
                line.trim_end().to_owned()
            })
        }
    }
}

pub(super) async fn invite(chat: &ChatClient, verb: InviteVerb) -> Result<(), Failure> {
    match verb {
        InviteVerb::Create { channel, max_age, max_uses } => {
            // Request a new invite: an equivalent existing one may be nearly used up.
            let body = json!({"max_age": max_age.as_secs(), "max_uses": max_uses, "unique": true});
            let created =
                chat.user(Method::POST, &format!("/channels/{channel}/invites"), Some(&body)).await?;
            chat.print(&created, || text(&created["code"]))
        }
        InviteVerb::Use { code } => {
            let path = format!("/invites/{}", encode_segment(&code));
            let accepted = chat.user(Method::POST, &path, Some(&json!({}))).await?;
            let guild = &accepted["guild"];
            chat.print(&accepted, || format!("joined {} ({})", text(&guild["name"]), text(&guild["id"])))
        }
    }
}

pub(super) async fn send(chat: &ChatClient, args: SendArgs) -> Result<(), Failure> {
    let content = if args.text == ["-"] { read_stdin()? } else { args.text.join(" ") };
    let mut body = json!({ "content": content });
    if let Some(nonce) = args.nonce {
        body["nonce"] = json!(nonce);
        body["enforce_nonce"] = json!(true);
    }
    let message =
        chat.user(Method::POST, &format!("/channels/{}/messages", args.channel), Some(&body)).await?;
    chat.print(&message, || text(&message["id"]))
}

fn read_stdin() -> Result<String, Failure> {
    let mut text = String::new();
    std::io::stdin()
        .take(TEXT_MAX)
        .read_to_string(&mut text)
        .map_err(|e| Failure::Failed(format!("cannot read standard input: {e}")))?;
    // Drop the trailing newline that most programs write.
    Ok(text.trim_end().to_owned())
}

fn print_list(chat: &ChatClient, rows: &Value, line: impl Fn(&Value) -> String) -> Result<(), Failure> {
    for row in as_list(rows)? {
        let line = if chat.api.json { terminal::json(row) } else { line(row) };
        if !terminal::print_line(&line)? {
            break;
        }
    }
    Ok(())
}
