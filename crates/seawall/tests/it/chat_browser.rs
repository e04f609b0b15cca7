//! Helpers for the tests of the chat page.

use seawall_testkit::webdriver::{Driver, ENTER, Window};
use serde_json::{Value, json};

use crate::chat_server::{ChatServer, string};
use crate::harness::{eventually, request};

/// Selects the text of the channel's messages, oldest first.
pub(crate) const MESSAGES: &str = "#timeline .message .content";

/// WebDriver's codes for keys.
pub(crate) const TAB: &str = "\u{E004}";
pub(crate) const ESCAPE: &str = "\u{E00C}";
pub(crate) const UP: &str = "\u{E013}";

/// A server with a guild that Alice owns and Bob is in. `alice` and `bob` are their tokens.
pub(crate) struct Fixture {
    pub(crate) driver: Driver,
    pub(crate) chat: ChatServer,
    pub(crate) alice: String,
    pub(crate) bob: String,
    pub(crate) guild: String,
    pub(crate) general: String,
}

impl Fixture {
    pub(crate) fn start() -> Fixture {
        let chat = ChatServer::start(&[
            "--set=chat.rates.global.burst=1000",
            "--set=chat.rates.messages.burst=1000",
            "--set=chat.rates.changes.burst=1000",
        ]);
        let alice = chat.user("alice");
        let bob = chat.user("bob");
        let (guild, general) = chat.guild("Harbour crew", "alice");
        chat.run_ok(None, &["guild", "add", &guild, "bob"]);
        Fixture { driver: Driver::start(&chat.up.site.dir), chat, alice, bob, guild, general }
    }

    /// Sends a message as Alice, and returns its id.
    pub(crate) fn say(&self, channel: &str, content: &str) -> String {
        self.create(&format!("/channels/{channel}/messages"), json!({"content": content}))
    }

    /// Posts as Alice, and returns the new object's id.
    pub(crate) fn create(&self, path: &str, body: Value) -> String {
        string(&api(&self.chat, &self.alice, &format!("POST {path}"), body)["id"])
    }

    pub(crate) fn address(&self, fragment: &str) -> String {
        format!("http://{}/app#{fragment}", self.chat.addr)
    }
}

/// Sends a request such as `POST /guilds`, which must succeed.
#[track_caller]
pub(crate) fn api(chat: &ChatServer, token: &str, line: &str, body: Value) -> Value {
    let (method, path) = line.split_once(' ').unwrap();
    let body = Some(body).filter(|body| !body.is_null()).map(|body| body.to_string()).unwrap_or_default();
    let authorization = format!("Authorization: {token}");
    let headers = [authorization.as_str(), "Content-Type: application/json"];

    let response =
        request(chat.addr, method, &format!("/api/v10{path}"), "localhost", &headers, body.as_bytes());
    assert!((200..300).contains(&response.status), "{line}: {} {}", response.status, response.text());
    serde_json::from_slice(&response.body).unwrap_or_default()
}

pub(crate) fn log_in(window: &Window<'_>, chat: &ChatServer, token: &str) {
    log_in_at(window, &format!("http://{}/", chat.addr), token);
}

/// Logs in, and waits until the page shows a channel or says that there is none.
pub(crate) fn log_in_at(window: &Window<'_>, url: &str, token: &str) {
    window.navigate(url);
    window.wait_for_text("h1", "Log in");
    window.click("summary");
    window.type_text("[name=token]", token);
    window.click("#token-login button");
    window.wait_for_text("#status", "Connected");
    wait_until(window, "hint.hidden || hint.textContent.includes('no guild')");
}

pub(crate) fn wait_until(window: &Window<'_>, expression: &str) {
    eventually(expression, || window.script(&format!("return {expression}")) == true);
}

pub(crate) fn send_message(window: &Window<'_>, text: &str) {
    // A dialog moves the focus as it closes.
    wait_until(window, "!document.querySelector('dialog')");
    window.wait_for_text("#composer:not([hidden])", "Send");
    window.type_text("#text", &format!("{text}{ENTER}"));
}

/// Opens a menu, and clicks the item with this label.
#[track_caller]
pub(crate) fn choose(window: &Window<'_>, opener: &str, label: &str) {
    const ITEMS: &str = "dialog[open] [role=menu] > button";

    window.click(opener);
    window.wait_for_text(ITEMS, label);
    let position = window.texts(ITEMS).iter().position(|text| text == label).unwrap();
    window.click(&format!("{ITEMS}:nth-child({})", position + 1));
}

/// Taps the channel's newest message, and then a button of its toolbar.
pub(crate) fn act_on_newest(window: &Window<'_>, action: &str) {
    // The end of an edit moves the focus, which hides the toolbar.
    eventually("no message or edit is pending", || window.texts(".pending, #draft .chip").is_empty());
    window.click("#timeline .message:last-child .content");
    window.click(&format!("#timeline .message:last-child .toolbar .{action}"));
}
