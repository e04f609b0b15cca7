//! Tests the chat web page in a real browser.

use seawall_testkit::webdriver::{Driver, ENTER, Window};

use crate::chat_server::{ChatServer, string};
use crate::harness::{eventually, request};

/// Selects the text of the channel's messages, oldest first.
const MESSAGES: &str = "#timeline .message .content";

fn log_in(window: &Window<'_>, chat: &ChatServer, token: &str) {
    window.navigate(&format!("http://{}/", chat.addr));
    window.wait_for_text("h1", "Log in");
    window.click("summary");
    window.type_text("[name=token]", token);
    window.click("#token-login button");
    window.wait_for_text("#status", "Connected");
}

fn send_message(window: &Window<'_>, text: &str) {
    window.type_text("#text", &format!("{text}{ENTER}"));
}

fn message_count(window: &Window<'_>, text: &str) -> usize {
    window.texts(MESSAGES).iter().filter(|shown| *shown == text).count()
}

#[test]
fn two_users_chat_from_two_browsers() {
    let chat = ChatServer::start(&[]);
    let (alice_token, bob_token) = (chat.user("alice"), chat.user("bob"));
    chat.guild("Harbour crew", "alice");
    let driver = Driver::start(&chat.up.site.dir);
    let alice = driver.open(1280, 800);
    log_in(&alice, &chat, &alice_token);
    alice.wait_for_text("#place-list", "Harbour crew");

    // Bob joins by invite, in a phone-sized window.
    alice.click(".section-head button");
    alice.click("#invite-form .primary");
    eventually("there is a code", || !alice.texts("#invite-code")[0].is_empty());
    let code = alice.texts("#invite-code")[0].clone();
    alice.click("#invite-dialog [data-close]");
    let bob = driver.open(390, 844);
    log_in(&bob, &chat, &bob_token);
    bob.wait_for_text("#hint", "no guild yet");
    bob.click("#show-places");
    bob.click("#join");
    bob.type_text("#join-code", &code);
    bob.click("#join-form .primary");
    bob.wait_for_text("#channel-name", "general");
    alice.wait_for_text("[data-status=online] .name", "bob");

    // The typing indicator, then the message.
    bob.type_text("#text", "are you");
    alice.wait_for_text("#typing", "bob is typing");
    bob.type_text("#text", &format!(" there?{ENTER}"));
    alice.wait_for_text(MESSAGES, "are you there?");
    eventually("the typing indicator disappears", || alice.texts("#typing")[0].is_empty());
    eventually("the message is no longer pending", || bob.texts(".pending, .failed").is_empty());
    send_message(&alice, "here I am");
    bob.wait_for_text(MESSAGES, "here I am");
    assert_eq!(message_count(&bob, "are you there?"), 1);

    // A message in another channel marks that channel unread.
    let guild = chat.json(Some(&alice_token), &["guild", "list"])[0]["id"].clone();
    let created = chat.json(Some(&alice_token), &["channel", "create", &string(&guild), "night-watch"]);
    let other = string(&created[0]["id"]);
    alice.click(&format!("[data-channel='{other}']"));
    alice.wait_for_text("#channel-name", "night-watch");
    send_message(&bob, "come back");
    alice.wait_for_text(".place.unread", "general");
    alice.click(".place.unread");
    alice.wait_for_text(MESSAGES, "come back");
    eventually("the channel is marked read", || alice.texts(".place.unread").is_empty());

    // A reloaded page shows the history.
    alice.reload();
    alice.wait_for_text(MESSAGES, "come back");
    for text in ["are you there?", "here I am", "come back"] {
        assert_eq!(message_count(&alice, text), 1, "{text}");
    }

    // Closing the window sets the user offline.
    drop(bob);
    alice.wait_for_text("[data-status=offline] .name", "bob");
}

#[test]
fn page_resumes_after_disconnect_and_replays_messages() {
    let chat = ChatServer::start(&[]);
    let alice_token = chat.user("alice");
    let (_, channel) = chat.guild("Harbour crew", "alice");
    let driver = Driver::start(&chat.up.site.dir);
    let alice = driver.open(1280, 800);
    log_in(&alice, &chat, &alice_token);
    let send = |text: &str| chat.run_ok(Some(&alice_token), &["send", &channel, text]);
    send("before");
    alice.wait_for_text(MESSAGES, "before");

    let session = string(&chat.session("alice")["id"]);
    chat.run_ok(None, &["kick", &session, "--tcp"]);
    send("meanwhile");
    eventually("the page has resumed", || {
        alice.script("return document.querySelector('#status').dataset.resumes") == "1"
    });
    send("after");
    alice.wait_for_text(MESSAGES, "after");
    assert_eq!(alice.texts(MESSAGES), ["before", "meanwhile", "after"]);
    assert_eq!(string(&chat.session("alice")["id"]), session, "the session is unchanged");

    // After an invalid session, the page starts a new one and reloads the history.
    chat.run_ok(None, &["kick", &session, "--invalid"]);
    alice.wait_for_text("#status", "Reconnecting");
    send("while there was no session");
    alice.wait_for_text(MESSAGES, "while there was no session");
    assert_eq!(alice.texts(MESSAGES).len(), 4);
    assert_ne!(string(&chat.session("alice")["id"]), session);
}

#[test]
fn user_content_is_rendered_as_text_not_html() {
    let chat = ChatServer::start(&[]);
    let alice_token = chat.user("alice");
    let (guild, channel) = chat.guild("<b>Harbour</b>", "alice");
    let mallory_token = chat.user("mallory");
    chat.run_ok(None, &["guild", "add", &guild, "mallory"]);
    let attack = "<img src=x onerror=\"window.owned = true\"><script>window.owned = true</script>";
    let link = "javascript:window.owned=true https://example.org/?a=<b>";
    for text in [attack, link] {
        chat.run_ok(Some(&mallory_token), &["send", &channel, text]);
    }
    let driver = Driver::start(&chat.up.site.dir);
    let alice = driver.open(1280, 800);
    log_in(&alice, &chat, &alice_token);
    alice.wait_for_text(MESSAGES, link);
    assert_eq!(alice.texts(MESSAGES), [attack, link]);
    alice.wait_for_text("#place-list h2", "<b>Harbour</b>");
    assert_eq!(alice.script("return document.querySelectorAll('#app img, #app script, #app b').length"), 0);
    let hrefs = alice.script("return [...document.querySelectorAll('#timeline a')].map(a => a.href)");
    assert_eq!(hrefs, serde_json::json!(["https://example.org/?a="]));
    assert_eq!(alice.script("return window.owned === undefined"), true);

    // Logging out leaves nothing in the tab.
    alice.click("#log-out");
    alice.wait_for_text("h1", "Log in");
    assert_eq!(alice.script("return sessionStorage.length"), 0);
}

#[test]
fn content_security_policy_allows_only_same_origin() {
    let chat = ChatServer::start(&[]);
    let get = |path: &str| request(chat.addr, "GET", path, &chat.addr.to_string(), &[], b"");
    let home = get("/");
    assert_eq!((home.status, home.header("location")), (303, Some("/app")));
    for (path, kind) in
        [("/app", "text/html"), ("/app/page.js", "text/javascript"), ("/app/page.css", "text/css")]
    {
        let response = get(path);
        let policy = response.header("content-security-policy").unwrap();
        assert!(policy.starts_with("default-src 'self'; connect-src 'self' ws: wss:"), "{policy}");
        let content_type = response.header("content-type").unwrap();
        assert!(response.status == 200 && content_type.starts_with(kind), "{path}");
        assert_eq!(response.header("x-content-type-options"), Some("nosniff"));
    }
    assert_eq!(get("/app/mod.rs").status, 404);
    assert_eq!(get("/app/..%2fmod.rs").status, 404);
}
