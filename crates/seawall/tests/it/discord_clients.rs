//! Runs unmodified Discord clients against chat.

use seawall_testkit::needs;

use crate::chat_server::{ChatServer, string};
use crate::harness::{CHAT_NO_SHEDDING, Site};
use crate::python;

#[test]
fn discord_py_misses_nothing_across_four_disconnect_modes() {
    needs!(DISCORD_PY);
    let site = Site::temporary();
    let _up = site.start(&CHAT_NO_SHEDDING);
    let output = python::run("discord_py.py", needs::DISCORD_PY, &[&site.chat.to_string()]);
    assert_eq!(output, "all is as a Discord client expects");
}

#[test]
fn hikari_logs_in_and_parses_every_response_and_event() {
    needs!(HIKARI);
    let chat = ChatServer::start(&[]);
    let token = string(&chat.json(None, &["bot", "create", "tested"])[0]["token"]);
    let member = string(&chat.json(None, &["user", "create", "member"])[0]["user"]["id"]);
    let (guild, _) = chat.guild("the guild", "tested");
    chat.run_ok(None, &["guild", "add", &guild, &member]);
    let output =
        python::run("hikari_bot.py", needs::HIKARI, &[&chat.addr.to_string(), &token, &guild, &member]);
    assert_eq!(output, "ok");
}
