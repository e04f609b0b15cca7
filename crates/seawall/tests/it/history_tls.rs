//! The history tier on a Cassandra node that requires TLS and a password.

use std::fs;

use seawall_testkit::needs;
use seawall_testkit::servers::cassandra::{Cassandra, DATACENTER, PASSWORD, USER};
use seawall_testkit::tls::Authority;
use serde_json::json;

use crate::chat_server::ChatServer;
use crate::harness::{CHAT_NO_SHEDDING, Site, eventually, http_get, request};

/// A channel's newest 100 messages stay in SQL.
const MESSAGES: usize = 150;
const MOVED: usize = 50;
const OLDEST_PAGE: &str = "?after=0";
const WRONG_PASSWORD: &str = "mistyped-4f1c";

/// `history` holds keys of `[chat.history]`, of which the last takes precedence.
fn start(site: &Site, history: &[String]) -> ChatServer {
    let flags: Vec<String> = history.iter().map(|setting| format!("--set=chat.history.{setting}")).collect();
    let mut args = CHAT_NO_SHEDDING.to_vec();
    args.extend(["--set=chat.rates.global.burst=1000", "--set=chat.rates.messages.burst=1000"]);
    args.extend(flags.iter().map(String::as_str));
    ChatServer { addr: site.chat, up: site.start(&args) }
}

fn settings(site: &Site, node: &Cassandra, authority: &Authority) -> Vec<String> {
    vec![
        format!("nodes=[\"{}\"]", node.address()),
        format!("datacenter={DATACENTER}"),
        "replication_factor=1".to_owned(),
        "move_after=1s".to_owned(),
        "tls=true".to_owned(),
        format!("ca_file={}", authority.ca_file().display()),
        format!("username={USER}"),
        password_setting(site, "right", PASSWORD),
    ]
}

fn password_setting(site: &Site, file: &str, password: &str) -> String {
    let path = site.dir.join(file);
    fs::write(&path, format!("{password}\n")).unwrap();
    format!("password_file={}", path.display())
}

/// Each mistake in the `right` settings, with a word that its error must contain.
fn mistakes(site: &Site, right: &[String], other_ca: &Authority) -> [(Vec<String>, &'static str); 5] {
    let with = |setting: String| -> Vec<String> { right.iter().cloned().chain([setting]).collect() };
    let without = |keys: [&str; 2]| -> Vec<String> {
        right.iter().filter(|setting| !keys.iter().any(|key| setting.starts_with(key))).cloned().collect()
    };
    [
        (with(password_setting(site, "wrong", WRONG_PASSWORD)), "password"),
        (without(["username", "password_file"]), "authentication"),
        (with(format!("ca_file={}", other_ca.ca_file().display())), "certificate"),
        (without(["tls", "ca_file"]), "cannot connect to chat.history.nodes"),
        (with("datacenter=elsewhere".to_owned()), "chat.history.datacenter"),
    ]
}

#[test]
#[ignore = "cargo xtask verify history"]
fn old_messages_need_the_right_authority_and_password() {
    needs!(CASSANDRA);
    let authority = Authority::new();
    let node =
        seawall_drill::block_on(Cassandra::start(Some(authority.issue(&["127.0.0.1"])))).unwrap().unwrap();
    let site = Site::temporary();
    let right = settings(&site, &node, &authority);

    let chat = start(&site, &[]);
    let authorization = format!("Authorization: {}", chat.user("alice"));
    let (_, channel) = chat.guild("harbour", "alice");
    let call = |method: &str, query: &str, body: &str| {
        let path = format!("/api/v10/channels/{channel}/messages{query}");
        let headers = [authorization.as_str(), "Content-Type: application/json"];
        request(site.chat, method, &path, "localhost", &headers, body.as_bytes())
    };
    let send = |text: &str| call("POST", "", &json!({"content": text}).to_string()).status;
    for number in 0..MESSAGES {
        assert_eq!(send(&number.to_string()), 200);
    }
    let oldest = call("GET", OLDEST_PAGE, "").json();
    assert_eq!(oldest[MOVED - 1]["content"], "0");
    drop(chat);

    let chat = start(&site, &right);
    let status = || http_get(site.chat, "/api/admin/history").json();
    eventually("the old messages have moved", || status()["messages"] == MOVED);
    drop(chat);

    let other_ca = Authority::new();
    for (wrong, cause) in mistakes(&site, &right, &other_ca) {
        // The log of an earlier start must not supply the cause.
        fs::remove_file(site.dir.join("up.stderr")).unwrap();
        let chat = start(&site, &wrong);
        assert_eq!(send(cause), 200, "{cause}");
        assert_eq!(call("GET", "", "").json()[0]["content"], cause);
        assert_eq!(call("GET", OLDEST_PAGE, "").status, 503, "{cause}");

        eventually(&format!("the log contains {cause:?}"), || chat.up.log().to_lowercase().contains(cause));
        assert!(!format!("{} {}", status(), chat.up.log()).contains(WRONG_PASSWORD));
    }

    let without_tier = start(&site, &[]);
    assert_eq!(call("GET", OLDEST_PAGE, "").status, 503);
    drop(without_tier);

    let _chat = start(&site, &right);
    assert_eq!(call("GET", OLDEST_PAGE, "").json(), oldest);
}
