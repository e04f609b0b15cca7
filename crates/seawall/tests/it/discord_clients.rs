//! Clients written for Discord, unchanged, against our chat.

use crate::chat_server::{Chat, string};
use crate::fleet::{CHAT_UNSHED, Site};
use crate::python;

/// As published.
const PACKAGE: &str = "discord.py==2.7.1";

#[test]
fn discord_py_talks_is_cut_off_four_ways_and_misses_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let site = Site::new(dir.path());
    let mut up = site.up(&CHAT_UNSHED);
    up.ready(&[site.chat]);
    let said = python::run("discord_py.py", PACKAGE, &[&site.chat.to_string()]);
    assert_eq!(said, "all is as a Discord client expects");
}

#[test]
fn hikari_logs_in_and_parses_every_response_and_event() {
    let dir = tempfile::tempdir().unwrap();
    let chat = Chat::start(dir.path());
    let token = string(&chat.json(None, &["bot", "create", "tested"])[0]["token"]);
    let member = string(&chat.json(None, &["user", "create", "member"])[0]["user"]["id"]);
    let (guild, _) = chat.guild("the guild", "tested");
    assert!(chat.run(None, &["guild", "add", &guild, &member]).status.success());
    let output =
        python::run("hikari_bot.py", "hikari==2.7.0", &[&chat.addr.to_string(), &token, &guild, &member]);
    assert_eq!(output, "ok");
}
