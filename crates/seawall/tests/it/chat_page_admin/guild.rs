//! A guild's channels, roles, members, invites, webhooks, pins and audit log.

use seawall_testkit::needs;
use serde_json::{Value, json};

use super::steps::Step::{self, Dialog, Fill, Finish, Gone, In, Open, Press, See, Select, Tick};
use super::steps::{get, open, run};
use crate::chat_browser::{Fixture, act_on_newest, api, send_message, wait_until};
use crate::chat_server::string;

const GUILD: Step = Open(".guild-menu");
const CHANNEL: Step = Open("#channel-menu");
const BOB: Step = Open(".person[data-status=offline]");

/// The names of the channels that Bob can see, by position.
fn channels_of_bob(f: &Fixture) -> Vec<String> {
    let channels = get(f, &f.bob, &format!("/guilds/{}/channels", f.guild));
    let mut channels = channels.as_array().unwrap().clone();
    channels.sort_by_key(|channel| channel["position"].as_i64());
    channels.iter().map(|channel| string(&channel["name"])).collect()
}

fn path_of_bob(f: &Fixture) -> String {
    format!("/guilds/{}/members/{}", f.guild, string(&get(f, &f.bob, "/users/@me")["id"]))
}

#[test]
fn owner_makes_a_private_channel_gives_a_role_bans_and_reads_the_audit_log() {
    needs!(CHROMIUM, AXE);
    for width in [390, 1280] {
        let f = Fixture::start();
        let w = &open(&f, &f.alice, width);

        run(w, &[GUILD, Dialog("Harbour crew"), Press("Guild settings"), Dialog("Settings"), Press("Roles")]);
        run(w, &[Press("Create a role"), Fill("Name", "<b>crew"), Tick("Kick"), Dialog("Create a role")]);
        run(w, &[Press("Save"), Dialog("Settings"), See("<b>crew"), Finish("Close")]);

        run(w, &[GUILD, Press("Create a channel"), Fill("Name", "plans"), Tick("Private")]);
        run(w, &[Dialog("Create a channel"), Press("Create"), Press("Add roles"), Dialog("Add to #plans")]);
        run(w, &[Press("Add <b>crew"), See("crew role added"), Press("Close")]);
        run(w, &[Dialog("Permissions"), Finish("Close")]);
        assert_eq!(channels_of_bob(&f), ["general"]);

        run(w, &[Open(".place"), BOB, Dialog("@bob"), Press("Roles"), Tick("<b>crew")]);
        run(w, &[Dialog("Roles of bob"), Finish("Save")]);
        assert_eq!(channels_of_bob(&f), ["general", "plans"]);

        run(w, &[BOB, Press("Ban"), Fill("Reason", "100% café spam"), Dialog("Ban bob"), Finish("Ban")]);
        assert_eq!(get(&f, &f.bob, "/users/@me/guilds"), json!([]));

        run(w, &[GUILD, Press("Guild settings"), Press("Audit log"), See("alice banned bob")]);
        run(w, &[See("Reason: 100% café spam"), See("Added: <b>crew"), See("Granted: Kick members")]);
        run(w, &[See("alice created the channel plans"), Dialog("Settings")]);
        run(w, &[Select("Action", "Member banned"), Gone("plans"), See("alice banned bob")]);
    }
}

#[test]
#[ignore = "cargo xtask verify scenarios"]
fn categories_and_overwrites_decide_who_sees_a_channel() {
    needs!(CHROMIUM, AXE);
    let f = Fixture::start();
    f.create(&format!("/guilds/{}/channels", f.guild), json!({"name": "news"}));
    let w = &open(&f, &f.alice, 390);

    run(w, &[CHANNEL, Dialog("#general"), Press("Move"), Finish("Down")]);
    w.wait_for_text("#place-list li:first-child", "news");
    run(w, &[CHANNEL, Press("Edit"), Fill("Name", "plans"), Dialog("Edit #")]);
    api(&f.chat, &f.alice, &format!("PATCH /channels/{}", f.general), json!({"topic": "set meanwhile"}));
    run(w, &[Finish("Save"), See("#plans"), CHANNEL, Press("Show the topic"), Dialog("Topic of #plans")]);
    run(w, &[See("set meanwhile"), Finish("Close")]);
    assert_eq!(channels_of_bob(&f), ["news", "plans"]);

    run(w, &[GUILD, Press("Create a category"), Fill("Name", "Staff"), Dialog("Create a category")]);
    run(w, &[Finish("Create"), Open(".category-menu"), Press("Permissions"), Press("Make private")]);
    run(w, &[See("Private:"), Finish("Close"), CHANNEL, Press("Move"), Press("To a category")]);
    run(w, &[Select("Category", "Staff"), Dialog("Move"), Finish("Move")]);
    assert_eq!(channels_of_bob(&f), ["news"]);

    run(w, &[CHANNEL, Press("Permissions"), See("follows Staff"), Press("Make public"), Dialog("Make #")]);
    run(w, &[Press("Make public"), See("Public:"), Press("Manage @everyone"), Press("Edit")]);
    run(w, &[Select("Send messages", "Deny"), Dialog("@everyone in"), Press("Save"), See("Denied: Send")]);
    run(w, &[Press("Manage alice"), Press("Remove"), Dialog("Remove alice"), Press("Remove"), Gone("alice")]);
    let overwrites = &get(&f, &f.bob, &format!("/channels/{}", f.general))["permission_overwrites"];
    assert_eq!(overwrites, &json!([{"id": f.guild, "type": 0, "allow": "0", "deny": "2048"}]));

    run(w, &[Press("Sync"), Dialog("Sync"), Press("Sync"), See("Private:"), Finish("Close")]);
    assert_eq!(channels_of_bob(&f), ["news"]);
    run(w, &[CHANNEL, Press("Delete"), Dialog("Delete #plans"), Finish("Delete"), See("#news")]);
}

#[test]
#[ignore = "cargo xtask verify scenarios"]
fn roles_and_members_are_managed() {
    needs!(CHROMIUM, AXE);
    let f = Fixture::start();
    let roles = format!("/guilds/{}/roles", f.guild);
    f.create(&roles, json!({"name": "old"}));
    let role = f.create(&roles, json!({"name": "new", "permissions": "256"}));
    f.chat.user("carol");
    f.chat.run_ok(None, &["guild", "add", &f.guild, "carol"]);
    api(&f.chat, &f.bob, &format!("POST /channels/{}/messages", f.general), json!({"content": "buy now"}));
    let w = &open(&f, &f.alice, 390);

    // An edit keeps a bit that has no box (256), and one that another manager sets meanwhile (4).
    run(w, &[GUILD, Press("Guild settings"), Press("Roles"), Press("Manage new"), Press("Move up")]);
    w.wait_for_text(".listing li:first-child .title", "new");
    run(w, &[Press("Manage new"), Press("Edit"), Tick("Kick"), Dialog("Edit new")]);
    api(&f.chat, &f.alice, &format!("PATCH {roles}/{role}"), json!({"permissions": "260"}));
    run(w, &[Press("Save"), In("Settings")]);
    assert_eq!(get(&f, &f.alice, &format!("{roles}/{role}"))["permissions"], "262");
    wait_until(w, "document.activeElement.ariaLabel === 'Manage new'");
    run(w, &[Press("Manage old"), Press("Delete"), Dialog("Delete the role"), Press("Delete"), Gone("old")]);

    run(w, &[Press("Members"), Fill("Search", "bo"), Gone("carol"), Press("Manage bob"), Press("Change")]);
    run(w, &[Fill("Shown in", "Bosun"), Dialog("Nickname"), Press("Save"), See("bob (Bosun)")]);
    run(w, &[Press("Manage bob"), Press("Time out"), Dialog("Time out"), Press("Time out"), See("until")]);
    run(w, &[Press("Manage bob"), Press("End timeout"), Gone("until"), Press("Manage bob"), Press("Kick")]);
    run(w, &[Dialog("Kick"), Press("Kick"), See("No member"), Finish("Close")]);

    // An author who is no longer a member.
    run(w, &[Open(".message .content"), Press("More actions"), Press("Author"), Press("Ban")]);
    run(w, &[Select("Delete their", "hour"), Finish("Ban"), Gone("buy now"), GUILD, Press("Guild settings")]);
    run(w, &[Press("Bans"), Dialog("Settings"), Press("Unban bob"), Dialog("Unban"), Press("Unban")]);
    run(w, &[See("No one is banned"), Press("Audit log"), See("alice kicked bob"), Press("By anyone")]);
    run(w, &[Dialog("Show actions"), Press("Choose carol"), See("No such entries")]);

    run(w, &[Press("Members"), Press("Manage carol"), Press("Transfer"), Dialog("Give"), Finish("Transfer")]);
    run(w, &[GUILD, See("Leave guild"), Gone("Guild settings"), Press("Leave"), Dialog("Leave")]);
    run(w, &[Finish("Leave"), See("no guild")]);
}

#[test]
#[ignore = "cargo xtask verify scenarios"]
fn invites_webhooks_and_pins_are_managed() {
    needs!(CHROMIUM, AXE);
    let f = Fixture::start();
    f.say(&f.general, "house rules");
    let w = &open(&f, &f.alice, 390);

    run(w, &[GUILD, Press("Guild settings"), Press("Invites"), Press("Create"), Fill("Maximum", "3")]);
    run(w, &[Dialog("Invite people"), Press("Create"), Dialog("Invite link"), Press("Close"), See("0 of 3")]);
    wait_until(w, "document.activeElement.textContent === 'Create an invite'");
    run(w, &[Dialog("Settings"), Press("Manage"), Press("Revoke"), Dialog("Revoke"), Press("Revoke")]);
    run(w, &[See("No active invites"), Press("Webhooks"), Press("Create"), Fill("Name", "CI")]);
    run(w, &[Dialog("Create a webhook"), Press("Create"), Dialog("Webhook CI")]);
    let link = w.value("dialog [name=link]");
    assert_eq!(get(&f, &f.bob, link.split_once("/api").unwrap().1)["name"], "CI");

    run(w, &[Press("Close"), Finish("Close"), CHANNEL, Press("Webhooks"), Dialog("Webhooks of")]);
    run(w, &[Press("Manage CI"), Press("Edit"), Fill("Name", "Builds"), Dialog("Edit CI"), Press("Save")]);
    run(w, &[Press("Manage Builds"), Press("Delete"), Dialog("Delete the webhook"), Press("Delete")]);
    run(w, &[See("No webhooks"), Finish("Close"), GUILD, Press("Show the guild"), Dialog("Harbour")]);
    run(w, &[Finish("Close"), BOB, Press("Roles"), Dialog("Roles of"), See("no roles yet"), Finish("Close")]);

    run(w, &[Open(".message .content"), Press("More actions"), Finish("Pin"), CHANNEL, Finish("Pinned")]);
    w.wait_for_text("#panel .preview", "house rules");
    w.assert_accessible();
    run(w, &[Press("Unpin"), See("No pinned messages")]);
}

#[test]
#[ignore = "cargo xtask verify scenarios"]
fn newcomer_creates_deletes_and_joins_a_guild() {
    needs!(CHROMIUM, AXE);
    let f = Fixture::start();
    let invite = api(&f.chat, &f.alice, &format!("POST /channels/{}/invites", f.general), json!({}));
    let w = &open(&f, &f.chat.user("carol"), 390);

    run(w, &[Open("#create"), Fill("Name", "Mine"), Dialog("Create a guild"), Finish("Create")]);
    send_message(w, "hello");
    for (action, title) in [("start-thread", "Start a thread"), ("delete", "Delete this message")] {
        act_on_newest(w, action);
        run(w, &[Dialog(title), Finish("Cancel")]);
    }

    // Without HTTPS there is no clipboard.
    w.script("delete Navigator.prototype.clipboard");
    run(w, &[CHANNEL, Press("Copy link"), Dialog("Link"), Finish("Close")]);
    run(w, &[Open("#my-name"), Press("Edit profile"), Dialog("Your profile"), Finish("Cancel")]);
    run(w, &[GUILD, Press("Rename"), Dialog("Rename"), Finish("Cancel"), GUILD, Press("Delete guild")]);
    run(w, &[Fill("Type", "Mine"), Dialog("Delete Mine"), Finish("Delete"), See("no guild")]);

    run(w, &[Open("#join"), Dialog("Join with")]);
    w.type_text("dialog [name=code]", &format!("http://{}/invite/{}", f.chat.addr, string(&invite["code"])));
    run(w, &[Finish("Join"), See("#general")]);
}

#[test]
fn member_is_offered_only_what_the_server_allows() {
    needs!(CHROMIUM);
    let f = Fixture::start();
    let bob = path_of_bob(&f);
    let manage_roles_and_kick = (1 << 28) | 2;
    let roles = format!("/guilds/{}/roles", f.guild);
    let role = f.create(&roles, json!({"name": "mods", "permissions": manage_roles_and_kick}));
    api(&f.chat, &f.alice, &format!("PUT {bob}/roles/{role}"), Value::Null);
    f.create(&roles, json!({"name": "old"}));
    f.create(&roles, json!({"name": "new"}));
    let w = &open(&f, &f.bob, 1280);

    run(w, &[GUILD, Gone("Create a channel"), Press("Guild settings"), Press("Manage alice"), Gone("Kick")]);
    run(w, &[Press("Roles"), In("Roles of alice")]);
    assert_eq!(w.texts("dialog label:has(:disabled)"), ["mods"]);
    assert_eq!(w.texts("dialog nav button"), ["Members", "Roles"]);

    run(w, &[Press("Cancel"), Press("Roles"), Press("Manage new"), Press("Move up")]);
    w.wait_for_text(".listing li:nth-child(2) .title", "new");

    run(w, &[Finish("Close"), CHANNEL, Press("Permissions"), Press("Manage @everyone")]);
    run(w, &[Press("Edit"), Select("View", "Deny"), Press("Save"), See("lock you out"), Press("Cancel")]);
    run(w, &[Press("Make private"), See("Private:"), Finish("Close")]);
    assert_eq!(channels_of_bob(&f), ["general"]);

    let tomorrow = w.script("return new Date(Date.now() + 86_400_000).toISOString()");
    api(&f.chat, &f.alice, &format!("PATCH {bob}"), json!({"communication_disabled_until": tomorrow}));
    run(w, &[See("You are timed out until"), Gone("Invite"), GUILD, Gone("Guild settings")]);
}
