//! Tests the chat web page in a real browser.

use seawall_testkit::needs;
use seawall_testkit::webdriver::{Driver, ENTER, Window};

use crate::chat_browser::{MESSAGES, act_on_newest, choose, log_in, send_message, wait_until};
use crate::chat_server::{ChatServer, string};
use crate::harness::{eventually, request};

fn sign_up(window: &Window<'_>, name: &str) {
    window.type_text("#signup [name=name]", name);
    window.type_text("#signup [name=password]", "a long enough passphrase");
    window.click("#signup button");
    window.wait_for_text("#status", "Connected");
}

fn message_count(window: &Window<'_>, text: &str) -> usize {
    window.texts(MESSAGES).iter().filter(|shown| *shown == text).count()
}

#[test]
fn two_people_go_from_a_fresh_server_to_talking() {
    needs!(CHROMIUM);
    let chat = ChatServer::start(&[]);
    let driver = Driver::start(&chat.up.site.dir);
    let (alice, bob) = (driver.open(1280, 800), driver.open(390, 844));
    bob.set_viewport(390, 844);
    alice.navigate(&format!("http://{}/", chat.addr));
    alice.type_text("[name=group]", "Harbour crew");
    sign_up(&alice, "alice");
    alice.click(".section-head button");
    alice.click("dialog .primary");
    bob.navigate(&alice.value("dialog [name=link]"));
    alice.click("dialog:has([name=link]) .actions button");
    sign_up(&bob, "bob");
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

    // Bob reacts, replies, and edits his reply.
    act_on_newest(&bob, "react");
    bob.click("dialog .emoji button");
    alice.wait_for_text(".reaction[aria-pressed=false]", "👍 1");
    act_on_newest(&bob, "reply");
    send_message(&bob, "**good**");
    alice.wait_for_text(".context", "alice: here I am");
    act_on_newest(&bob, "edit");
    send_message(&bob, " news");
    alice.wait_for_text(MESSAGES, "good news (edited)");
    act_on_newest(&bob, "delete");
    bob.click("dialog .primary");
    eventually("the reply is gone", || alice.texts(".context").is_empty());

    // Bob shares a picture.
    bob.type_text("#files", crate::files::PHOTO_PATH);
    send_message(&bob, "look");
    let picture = "return document.querySelector('#timeline img[src*=attachments]')?.naturalHeight";
    eventually("Alice sees the thumbnail", || alice.script(picture) == 800);

    // A completed name is a mention. The server counts it while Alice is in another channel.
    choose(&alice, ".guild-menu", "Create a channel");
    alice.type_text("dialog [name=name]", &format!("night-watch{ENTER}"));
    alice.wait_for_text("#channel-name", "night-watch");
    send_message(&bob, "come back");
    bob.type_text("#text", "@al");
    bob.click("#suggestions li");
    send_message(&bob, "now");
    alice.wait_for_text(".place.unread .mark", "1");
    alice.reload();
    alice.wait_for_text(".place.unread .mark", "1");
    alice.click(".place.unread");
    alice.wait_for_text(MESSAGES, "come back");
    eventually("the channel is marked read", || alice.texts(".place.unread").is_empty());

    // A reloaded page shows the history.
    alice.reload();
    alice.wait_for_text(MESSAGES, "come back");
    for text in ["are you there?", "here I am", "come back"] {
        assert_eq!(message_count(&alice, text), 1, "{text}");
    }

    // Closing the tab sets the user offline.
    bob.close_tab();
    alice.wait_for_text("[data-status=offline] .name", "bob");
}

#[test]
fn page_resumes_after_disconnect_and_replays_messages() {
    needs!(CHROMIUM);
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
    // The status may last only a second, so the page records it.
    alice.script(
        "const status = document.querySelector('#status');
        new MutationObserver(() => window.wasReconnecting ||= status.textContent.includes('Reconnecting'))
            .observe(status, {childList: true})",
    );
    chat.run_ok(None, &["kick", &session, "--invalid"]);
    wait_until(&alice, "window.wasReconnecting");
    send("while there was no session");
    alice.wait_for_text(MESSAGES, "while there was no session");
    eventually("the history is loaded again", || alice.texts(MESSAGES).len() == 4);
    assert_ne!(string(&chat.session("alice")["id"]), session);
}

#[test]
fn user_content_is_rendered_as_text_not_html() {
    needs!(CHROMIUM);
    let chat = ChatServer::start(&[]);
    let alice_token = chat.user("alice");
    let (guild, channel) = chat.guild("<b>Harbour</b>", "alice");
    let mallory_token = chat.user("mallory");
    chat.run_ok(None, &["guild", "add", &guild, "mallory"]);
    let attack = "<img src=x onerror=\"window.owned = true\"><script>window.owned = true</script>";
    let link = "javascript:window.owned=true https://example.org/?a=<b>";
    let markdown = "**<b>x</b>** [a](javascript:owned=true) (https://example.org/a), ```html\n<script>owned=true</script>```";
    for text in [attack, link, markdown] {
        chat.run_ok(Some(&mallory_token), &["send", &channel, text]);
    }
    let svg = chat.up.site.dir.join("<img src=x onerror=owned=true>.svg");
    std::fs::write(&svg, crate::files::SVG).unwrap();
    let driver = Driver::start(&chat.up.site.dir);
    let alice = driver.open(1280, 800);
    log_in(&alice, &chat, &alice_token);
    alice.wait_for_text(MESSAGES, link);
    let shown = "<b>x</b> [a](javascript:owned=true) (https://example.org/a), <script>owned=true</script>";
    assert_eq!(alice.texts(".content strong, .content pre"), ["<b>x</b>", "<script>owned=true</script>"]);
    assert_eq!(alice.texts(MESSAGES), [attack, link, shown]);
    alice.wait_for_text("#place-list h2", "<b>Harbour</b>");
    alice.type_text("#files", svg.to_str().unwrap());
    send_message(&alice, "");
    alice.wait_for_text(".file", "<img src=x onerror=owned=true>.svg");
    assert_eq!(alice.script("return document.querySelectorAll('#app img, #app script, #app b').length"), 0);
    let hrefs =
        alice.script("return [...document.querySelectorAll('#timeline .content a')].map(a => a.href)");
    assert_eq!(hrefs, serde_json::json!(["https://example.org/?a=", "https://example.org/a"]));
    assert_eq!(alice.script("return window.owned === undefined"), true);

    // Logging out leaves nothing in the tab.
    alice.click("#log-out");
    alice.wait_for_text("h1", "Log in");
    assert_eq!(alice.script("return sessionStorage.length"), 0);
}

/// A bot that runs beside the page. It defers its command, and responds to its button with an ephemeral message.
const BOT: &str = r#"
    const call = (method, path, body) => fetch('/api/v10' + path,
        {method, headers: {Authorization: 'Bot ' + token, 'Content-Type': 'application/json'}, body: JSON.stringify(body)});
    const socket = new WebSocket(`ws://${location.host}/?v=10`);
    socket.onopen = () => socket.send(JSON.stringify({op: 2, d: {token, intents: 1}}));
    return new Promise(ready => socket.onmessage = ({data}) => {
        const {t, d} = JSON.parse(data);
        const options = [{type: 3, name: 'port', description: 'Where', required: true}];
        if (t === 'READY') call('POST', `/applications/${d.user.id}/commands`, {name: 'tide', description: 'When', options}).then(() => ready());
        if (t !== 'INTERACTION_CREATE') return;
        call('POST', `/interactions/${d.id}/${d.token}/callback`, d.type === 2 ? {type: 5} : {type: 4, data: {content: 'pressed', flags: 64}});
        window.finish = () => call('PATCH', `/webhooks/${d.application_id}/${d.token}/messages/@original`, {
            embeds: [{title: '<b>' + d.data.options[0].value, description: '<img src=x>'}],
            components: [{type: 1, components: [{type: 2, style: 1, label: 'More', custom_id: 'more'}]}]});
    })"#;

#[test]
fn page_runs_commands_and_starts_threads() {
    needs!(CHROMIUM);
    let chat = ChatServer::start(&[]);
    let token = chat.user("alice");
    let (guild, _) = chat.guild("Harbour crew", "alice");
    let bot = chat.json(None, &["bot", "create", "tides"])[0]["token"].clone();
    chat.run_ok(None, &["guild", "add", &guild, "tides"]);
    let driver = Driver::start(&chat.up.site.dir);
    let alice = driver.open(1280, 800);
    log_in(&alice, &chat, &token);
    alice.wait_for_text("#channel-name", "general");
    alice.script(&format!("const token = {bot}; {BOT}"));
    alice.type_text("#text", "/ti");
    alice.click("#suggestions li");
    alice.type_text("dialog [name=port]", &format!("Hull{ENTER}"));
    alice.wait_for_text(MESSAGES, "tides is thinking");
    eventually("the dialog is closed", || alice.texts("dialog").is_empty());
    alice.press("typing goes on");
    assert_eq!(alice.value("#text"), "typing goes on");
    alice.script("finish()");
    alice.wait_for_text(".embed", "<b>Hull<img src=x>");
    alice.click(".component");
    alice.wait_for_text(".message:last-child", "Only you can see this.");

    // A reply's preview separates the items of a list, and search finds them.
    alice.set_value("#text", "- ebb\n- flood");
    send_message(&alice, "");
    act_on_newest(&alice, "reply");
    send_message(&alice, "both");
    alice.wait_for_text(".context", "alice: ebb flood");
    let search = || {
        let path = format!("/api/v10/guilds/{guild}/messages/search?content=flood");
        request(chat.addr, "GET", &path, "localhost", &[&format!("Authorization: {token}")], b"").json()
    };
    eventually("the message is indexed", || search()["total_results"] == 1);
    alice.click("#search");
    alice.type_text("#panel input", "flood");
    alice.wait_for_text("#results li", "flood");
    alice.click("#results button");

    alice.click("#close-panel");
    choose(&alice, "#my-name", "Edit profile");
    alice.type_text("dialog [name=picture]", crate::files::PHOTO_PATH);
    alice.type_text("dialog [name=shown]", &format!("Alice{ENTER}"));
    let avatar = "return document.querySelector('#timeline .avatar img')?.naturalWidth";
    eventually("the avatar is shown", || alice.script(avatar) == 128);
    eventually("the dialog is closed", || alice.texts("dialog").is_empty());

    // Renaming the guild.
    choose(&alice, ".guild-menu", "Rename");
    alice.type_text("dialog [name=name]", &format!("2{ENTER}"));
    alice.wait_for_text("#place-list h2", "2");
    eventually("the dialog is closed", || alice.texts("dialog").is_empty());

    send_message(&alice, "a topic");
    act_on_newest(&alice, "start-thread");
    alice.click("dialog .primary");
    alice.wait_for_text("#panel-title", "a topic");

    // A long paste is kept whole, and the page says why it is not sent.
    alice.set_value("#text", &"x".repeat(2004));
    send_message(&alice, "y");
    alice.wait_for_text("#draft", "5 characters too long");
    assert_eq!(alice.value("#text").len(), 2005);
}

#[test]
fn page_hides_private_channels_renews_urls_and_asks_for_a_guilds_name() {
    needs!(CHROMIUM);
    let chat = ChatServer::start(&[]);
    let alice_token = chat.user("alice");
    let bob_token = chat.user("bob");
    let (guild, general) = chat.guild("Harbour crew", "alice");
    chat.run_ok(None, &["guild", "add", &guild, "bob"]);
    let plans = string(&chat.json(Some(&alice_token), &["channel", "create", &guild, "plans"])[0]["id"]);
    let driver = Driver::start(&chat.up.site.dir);
    let window = driver.open(1280, 800);

    // The channel becomes private while Bob's page knows it.
    log_in(&window, &chat, &bob_token);
    window.wait_for_text("#place-list", "plans");
    let path = format!("/api/channels/{plans}/permissions/{guild}");
    let authorization = format!("Authorization: {alice_token}");
    request(chat.addr, "PUT", &path, "localhost", &[&authorization], br#"{"type":0,"deny":"1024"}"#);
    chat.run_ok(Some(&alice_token), &["send", &general, &format!("see <#{plans}>")]);
    window.wait_for_text(MESSAGES, "see #unknown");
    window.click("#log-out");
    window.wait_for_text("h1", "Log in");

    log_in(&window, &chat, &alice_token);
    window.click(&format!("[data-channel='{plans}']"));
    window.wait_for_text("#channel-name", "plans");
    assert_eq!(window.texts("#member-list .name, #member-list .hint"), ["alice (you)"]);

    window.type_text("#files", crate::files::PHOTO_PATH);
    send_message(&window, "look");
    window.script("const now = Date.now; Date.now = () => now() + 86_400_000");
    let has_renewed =
        "return performance.getEntriesByType('resource').some(it => it.name.includes('around='))";
    eventually("the page reads the message again", || window.script(has_renewed) == true);

    choose(&window, ".guild-menu", "Delete guild");
    window.type_text("dialog [name=name]", &format!("Harbour{ENTER}"));
    window.wait_for_text("dialog .error", "not the guild's name");
    assert_eq!(chat.json(Some(&alice_token), &["guild", "list"]).len(), 1);
    window.type_text("dialog [name=name]", &format!(" crew{ENTER}"));
    window.wait_for_text("#hint", "You have no guild yet");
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
