//! Chat commands that list, promote, transfer, deactivate and reactivate accounts.

use http::Method;
use serde_json::{Value, json};

use super::client::{ChatClient, as_list, text};
use super::operator::resolve_user;
use crate::cmd::terminal;
use crate::exit::Failure;

/// Prints all accounts, or only the bots.
pub(super) async fn list(chat: &ChatClient, only_bots: bool) -> Result<(), Failure> {
    let mut accounts = Vec::new();
    let mut after = "0".to_owned();
    loop {
        let response = chat.operator(Method::GET, &format!("/users?after={after}"), None).await?;
        let page = as_list(&response)?;
        let Some(last) = page.last() else { break };
        after = text(&last["id"]);
        accounts.extend(page.iter().filter(|account| !only_bots || account["bot"] == true).cloned());
    }

    if chat.api.json {
        return accounts.iter().try_for_each(|account| chat.print(account, String::new));
    }
    let header = ["ID", "USERNAME", "KIND", "STATE", "NAME"];
    terminal::print_line(&terminal::table(header, accounts.iter().map(row))).map(drop)
}

/// `action` is the last segment of the route.
pub(super) async fn change(chat: &ChatClient, name: &str, action: &str) -> Result<(), Failure> {
    let path = format!("/users/{}/{action}", resolve_user(chat, name).await?);
    let account = chat.operator(Method::POST, &path, Some(&json!({}))).await?;

    let mut lines = vec![format!("{} is {}", text(&account["username"]), state(&account))];
    for bot in account["bots"].as_array().into_iter().flatten() {
        lines.push(format!("its bot {} is deactivated", text(&bot["username"])));
    }
    for webhook in account["webhooks"].as_array().into_iter().flatten() {
        let [id, name, channel] = ["id", "name", "channel_id"].map(|key| text(&webhook[key]));
        lines.push(format!("its webhook {name} ({id}) can still post in channel {channel}"));
    }
    chat.print(&account, || lines.join("\n"))
}

pub(super) async fn set_administrator(
    chat: &ChatClient,
    name: &str,
    is_administrator: bool,
) -> Result<(), Failure> {
    let account = update(chat, name, &json!({"administrator": is_administrator})).await?;
    let verb = if is_administrator { "is" } else { "is not" };
    chat.print(&account, || format!("{} {verb} a server administrator", text(&account["username"])))
}

pub(super) async fn transfer(chat: &ChatClient, bot: &str, owner: &str) -> Result<(), Failure> {
    let owner_id = resolve_user(chat, owner).await?;
    let account = update(chat, bot, &json!({"owner_id": owner_id})).await?;
    chat.print(&account, || format!("{} owns {}", terminal::escape(owner), text(&account["username"])))
}

async fn update(chat: &ChatClient, name: &str, body: &Value) -> Result<Value, Failure> {
    let path = format!("/users/{}", resolve_user(chat, name).await?);
    chat.operator(Method::PATCH, &path, Some(body)).await
}

fn row(account: &Value) -> [String; 5] {
    let field = |name: &str| account[name].as_str().unwrap_or_default();
    let kind = ["bot", "administrator"].into_iter().find(|key| account[*key] == true).unwrap_or("user");
    [field("id"), field("username"), kind, state(account), field("global_name")].map(str::to_owned)
}

fn state(account: &Value) -> &'static str {
    if account["deactivated_at"].is_null() { "active" } else { "deactivated" }
}
