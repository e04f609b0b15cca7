//! The chat page keeps what was written, and shows it as written.

use seawall_testkit::needs;
use seawall_testkit::webdriver::ENTER;
use serde_json::json;

use crate::chat_browser::{Fixture, MESSAGES, act_on_newest, api, log_in, send_message, wait_until};
use crate::chat_server::string;
use crate::harness::{eventually, request};

/// Makes a guild of more than 50 members large, which saves creating 250.
const LOWER_THRESHOLD: &str = r#"const send = WebSocket.prototype.send;
    WebSocket.prototype.send = function (text) { send.call(this, text.replace('"large_threshold":250', '"large_threshold":50')) }"#;

#[test]
fn drafts_and_unsent_messages_outlast_a_reload() {
    needs!(CHROMIUM, AXE);
    let f = Fixture::start();
    // An earlier message with the same text does not pass for the unsent one.
    api(&f.chat, &f.bob, &format!("POST /channels/{}/messages", f.general), json!({"content": "unsent"}));
    let window = f.driver.open(1280, 800);
    log_in(&window, &f.chat, &f.bob);

    // This one arrives, but stays saved as if the page had closed before the response.
    window.script("Storage.prototype.removeItem = () => {}");
    send_message(&window, "arrived");
    window.wait_for_text("[data-id] .content", "arrived");

    window.script("window.fetch = () => Promise.reject(new TypeError('offline'))");
    act_on_newest(&window, "reply");
    send_message(&window, "unsent");
    window.wait_for_text(".failed", "not responding");
    window.press("draft");

    window.reload();
    window.wait_for_text(".failed", "unsent");
    assert_eq!(window.value("#text"), "draft");
    window.assert_accessible();
    window.click(".failed .again");
    window.wait_for_text(".context", "bob: arrived");
    eventually("each message is shown once", || window.texts(MESSAGES) == ["unsent", "arrived", "unsent"]);

    api(&f.chat, &f.alice, &format!("PATCH /channels/{}", f.general), json!({"name": "lobby"}));
    wait_until(&window, "text.placeholder === 'Message #lobby'");

    // A second tab gets the draft, and the first gets its changes.
    window.script("window.other = open(location.href)");
    wait_until(&window, "other.text?.value === 'draft'");
    window.script("other.text.value += ' two'; other.text.dispatchEvent(new Event('input'))");
    wait_until(&window, "text.value === 'draft two'");
    window.script("other.close()");

    window.click("#log-out");
    window.wait_for_text("h1", "Log in");
    assert_eq!(window.script("return localStorage.length"), 0);
}

#[test]
fn offline_members_lists_and_right_to_left_text_are_sent_as_written() {
    needs!(CHROMIUM);
    let f = Fixture::start();
    for n in 0..50 {
        let body = json!({"username": format!("crew{n}")}).to_string();
        let created =
            request(f.chat.addr, "POST", "/api/admin/users", "localhost", &[], body.as_bytes()).json();
        let path = format!("/api/admin/guilds/{}/members/{}", f.guild, string(&created["user"]["id"]));
        assert_eq!(request(f.chat.addr, "PUT", &path, "localhost", &[], b"").status, 201);
    }
    let window = f.driver.open(1280, 800);
    window.devtools("Page.addScriptToEvaluateOnNewDocument", &json!({"source": LOWER_THRESHOLD}));
    log_in(&window, &f.chat, &f.bob);
    window.wait_for_text("#member-list .hint", "more");

    window.set_value("#text", "שלום @crew4. עולם");
    send_message(&window, "");
    window.wait_for_text(".content:dir(rtl) .mention", "@crew4");
    window.press("@crew3");
    window.wait_for_text("#suggestions li", "@crew31");
    window.set_value("#text", "");

    // On a touch screen, Enter starts a line.
    window.devtools("Emulation.setTouchEmulationEnabled", &json!({"enabled": true}));
    wait_until(&window, "matchMedia('(pointer: coarse)').matches");
    window.press(&format!("1. a{ENTER}   - b{ENTER}2. c"));
    window.click("#composer .primary");
    eventually("the list has two steps", || window.texts(".content > ol > li") == ["ab", "c"]);
    assert_eq!(window.texts(".content ol ul > li"), ["b"]);
}
