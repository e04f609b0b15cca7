//! Chat operator commands: users, bots, guilds and sessions.

use http::Method;
use serde_json::{Value, json};

use super::client::{ChatClient, as_list, text};
use super::{AccountVerb, BotVerb, KickArgs, UserVerb, accounts, retention};
use crate::cmd::http::encode_segment;
use crate::cmd::terminal::{escape, print_line};
use crate::exit::Failure;

/// Ids have had more digits than this since 2015, so a shorter argument is a username.
const ID_DIGITS_MIN: usize = 15;

pub(super) async fn user(chat: &ChatClient, verb: UserVerb) -> Result<(), Failure> {
    let path = match verb {
        UserVerb::Account(verb) => return account(chat, verb, false).await,
        UserVerb::Promote { name } => return accounts::set_administrator(chat, &name, true).await,
        UserVerb::Demote { name } => return accounts::set_administrator(chat, &name, false).await,
        UserVerb::Invite => "/invites".to_owned(),
        UserVerb::ResetPassword { name } => {
            format!("/users/{}/password-reset", resolve_user(chat, &name).await?)
        }
    };
    let link = chat.operator(Method::POST, &path, Some(&json!({}))).await?;
    chat.print(&link, || chat.api.server.url(&text(&link["path"])))
}

pub(super) async fn bot(chat: &ChatClient, verb: BotVerb) -> Result<(), Failure> {
    match verb {
        BotVerb::Account(verb) => account(chat, verb, true).await,
        BotVerb::Transfer { name, owner } => accounts::transfer(chat, &name, &owner).await,
    }
}

async fn account(chat: &ChatClient, verb: AccountVerb, bot: bool) -> Result<(), Failure> {
    match verb {
        AccountVerb::Create { name, shown, owner } => {
            let mut body = json!({"username": name, "bot": bot});
            if let Some(shown) = shown {
                body["global_name"] = json!(shown);
            }
            if let Some(owner) = owner {
                body["owner_id"] = resolve_user(chat, &owner).await?.into();
            }
            let created = chat.operator(Method::POST, "/users", Some(&body)).await?;
            print_credentials(chat, &created["user"]["id"], &created)
        }
        AccountVerb::Token { name } => {
            let user = resolve_user(chat, &name).await?;
            let created =
                chat.operator(Method::POST, &format!("/users/{user}/token"), Some(&json!({}))).await?;
            print_credentials(chat, &json!(user), &created)
        }
        AccountVerb::List => accounts::list(chat, bot).await,
        AccountVerb::Deactivate { name } => accounts::change(chat, &name, "deactivate").await,
        AccountVerb::Reactivate { name } => accounts::change(chat, &name, "reactivate").await,
        AccountVerb::Delete(args) => retention::delete(chat, &args).await,
        AccountVerb::Retention { name, period } => retention::account(chat, &name, &period).await,
    }
}

/// Prints the id and the token, which cannot be retrieved later.
fn print_credentials(chat: &ChatClient, id: &Value, created: &Value) -> Result<(), Failure> {
    chat.print(created, || format!("id     {}\ntoken  {}", text(id), text(&created["token"])))
}

pub(super) async fn create_guild(chat: &ChatClient, name: &str, owner: &str) -> Result<(), Failure> {
    let body = json!({"name": name, "owner_id": resolve_user(chat, owner).await?});
    let created = chat.operator(Method::POST, "/guilds", Some(&body)).await?;
    chat.print(&created, || {
        format!("guild    {}\nchannel  {}", text(&created["id"]), text(&created["channels"][0]["id"]))
    })
}

pub(super) async fn add_member(chat: &ChatClient, guild: &str, user: &str) -> Result<(), Failure> {
    let user = resolve_user(chat, user).await?;
    let path = format!("/guilds/{guild}/members/{user}");
    let member = chat.operator(Method::PUT, &path, Some(&json!({}))).await?;
    // The body is empty if the user was already a member.
    let added = !member.is_null();
    let result = json!({"guild": guild, "user": user, "added": added});
    chat.print(&result, || (if added { "added" } else { "already a member" }).to_owned())
}

pub(super) async fn sessions(chat: &ChatClient) -> Result<(), Failure> {
    let sessions = chat.operator(Method::GET, "/sessions", None).await?;
    let sessions = as_list(&sessions)?;
    if !chat.api.json {
        print_line(&format!(
            "{:<32}  {:<20}  {:>9}  {:>8}  {:>6}  {:>8}  gateway",
            "session", "user", "connected", "seq", "guilds", "intents"
        ))?;
    }
    sessions.iter().try_for_each(|session| chat.print(session, || format_session(session)))
}

fn format_session(session: &Value) -> String {
    let [id, user, gateway] = [&session["id"], &session["user"]["username"], &session["gateway"]].map(text);
    let [seq, guilds, intents] = ["seq", "guilds", "intents"].map(|key| session[key].to_string());
    let connected = if session["connected"] == true { "yes" } else { "no" };
    format!("{id:<32}  {user:<20}  {connected:>9}  {seq:>8}  {guilds:>6}  {intents:>8}  {gateway}")
}

pub(super) async fn kick(chat: &ChatClient, args: &KickArgs) -> Result<(), Failure> {
    let mode = match (args.tcp, args.invalid) {
        (true, _) => "tcp",
        (_, true) => "invalid",
        _ => "reconnect",
    };
    let session = encode_segment(&args.session);
    let body = json!({"how": mode});
    let path = format!("/sessions/{session}/kick");
    chat.operator(Method::POST, &path, Some(&body)).await.map_err(|failure| match failure {
        Failure::Failed(message) if message.starts_with("404") => Failure::Failed(
            "this process has no such session or connection; select another with --addr".to_owned(),
        ),
        other => other,
    })?;
    if chat.api.json {
        chat.print(&json!({"session": args.session, "how": mode}), String::new)?;
    }
    Ok(())
}

pub(super) async fn resolve_user(chat: &ChatClient, user: &str) -> Result<String, Failure> {
    if user.len() >= ID_DIGITS_MIN && user.bytes().all(|b| b.is_ascii_digit()) {
        return Ok(user.to_owned());
    }
    let name = encode_segment(user);
    let found = chat.operator(Method::GET, &format!("/users?username={name}"), None).await?;
    match found[0]["id"].as_str() {
        Some(id) => Ok(id.to_owned()),
        None if user == "me" => Err(Failure::Failed("no user named me; your own account is @me".to_owned())),
        None => Err(Failure::Failed(format!("no user named {}", escape(user)))),
    }
}
