//! Bots, accounts and the server's settings.

use seawall_testkit::needs;
use serde_json::json;

use super::steps::Step::{self, Dialog, Fill, Finish, Gone, In, Open, Press, See, Select};
use super::steps::{get, open, run};
use crate::chat_browser::{Fixture, api};
use crate::harness::request;

const ACCOUNT: Step = Open("#my-name");

fn is_valid(f: &Fixture, token: &str) -> bool {
    let authorization = format!("Authorization: {token}");
    request(f.chat.addr, "GET", "/api/v10/users/@me", "localhost", &[&authorization], b"").status == 200
}

#[test]
#[ignore = "cargo xtask verify scenarios"]
fn user_creates_adds_and_deletes_a_bot() {
    needs!(CHROMIUM, AXE);
    let f = Fixture::start();
    f.chat.guild("Second", "alice");
    let w = &open(&f, &f.alice, 390);

    run(w, &[ACCOUNT, Gone("Server administration"), Press("Your bots"), Press("Create a bot")]);
    run(w, &[Fill("Name", "dice"), Dialog("Create a bot"), Press("Create"), Dialog("Token of dice")]);
    let token = format!("Bot {}", w.value("dialog [name=link]"));

    run(w, &[Press("Close"), Finish("Close"), Open("section + section .guild-menu"), Press("Add a bot")]);
    run(w, &[Dialog("Add a bot"), Finish("Add"), ACCOUNT, Press("Your bots"), Press("Manage dice")]);
    run(w, &[Press("Add to a guild"), Dialog("Add dice"), Press("Add"), In("Your bots")]);
    assert_eq!(get(&f, &token, "/users/@me/guilds").as_array().unwrap().len(), 2);

    run(w, &[Press("Manage dice"), Press("Make public"), Dialog("Make dice"), Press("Make public")]);
    run(w, &[Dialog("Your bots"), See("public"), Press("Manage dice"), Press("Reset token")]);
    run(w, &[Dialog("Reset the token"), Press("Reset"), In("Token of dice")]);
    assert!(!is_valid(&f, &token));
    assert!(is_valid(&f, &format!("Bot {}", w.value("dialog [name=link]"))));

    run(w, &[Press("Close"), Press("Manage dice"), Press("Delete"), Fill("Type", "die"), Press("Delete")]);
    run(w, &[See("not the bot's name"), Dialog("Delete dice"), Fill("Type", "dice"), Press("Delete")]);
    run(w, &[See("You have no bots")]);
}

#[test]
fn administrator_manages_accounts_and_limits_guild_creation() {
    needs!(CHROMIUM, AXE);
    let f = Fixture::start();
    f.chat.run_ok(None, &["user", "promote", "alice"]);
    api(&f.chat, &f.bob, "POST /applications", json!({"name": "dice"}));
    for n in 0..50 {
        let body = json!({"username": format!("crew{n}")}).to_string();
        request(f.chat.addr, "POST", "/api/admin/users", "localhost", &[], body.as_bytes());
    }
    let w = &open(&f, &f.alice, 390);
    w.wait_for_text("#my-name[title*=administration]", "alice");

    run(w, &[ACCOUNT, Press("Server administration"), Dialog("Server administration"), Gone("crew49")]);
    run(w, &[Press("Load more"), See("crew49"), Press("Server settings")]);
    run(w, &[Select("Who can create guilds", "administrators"), Dialog("Server settings"), Press("Save")]);
    run(w, &[Press("Manage bob"), Press("Reset password"), Dialog("Reset the password"), Press("Create")]);
    run(w, &[Dialog("Reset link")]);
    assert!(w.value("dialog [name=link]").starts_with(&format!("http://{}/", f.chat.addr)));
    assert_eq!(get(&f, &f.bob, "/server")["can_create_guilds"], false);

    run(w, &[Press("Close"), Press("Manage bob"), Press("Make administrator"), Dialog("Make bob")]);
    run(w, &[Press("Make administrator"), See("bob administrator"), See("crew49"), Press("Manage bob")]);
    run(w, &[Press("Remove as"), Gone("bob administrator"), Press("Manage bob"), Press("Deactivate")]);
    run(w, &[Dialog("Deactivate"), Press("Deactivate"), Dialog("bob is deactivated"), See("too: dice")]);
    assert!(!is_valid(&f, &f.bob));

    run(w, &[Press("Close"), Fill("Search", "dice"), Gone("crew"), See("Owned by bob"), Press("Manage")]);
    run(w, &[Press("Change owner"), Dialog("New owner"), Press("Choose alice"), Dialog("Give dice")]);
    run(w, &[Press("Transfer"), See("Owned by alice"), Press("Manage"), Press("Reactivate")]);
    run(w, &[Dialog("Reactivate"), Press("Reactivate"), In("Server administration"), Gone("deactivated")]);
}
