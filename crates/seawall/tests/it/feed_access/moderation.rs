//! Reports, removals and suspensions, through the API, the command line and the pages.

use seawall_testkit::needs;
use seawall_testkit::webdriver::{Driver, Window};
use serde_json::{Value, json};

use super::blocks::{comment, post, put};
use super::privacy::{SecretPost, notified};
use super::{EventStream, OPERATOR, Server, string};
use crate::feed::texts;
use crate::harness::{assert_contains, eventually, seawall, trimmed_stdout};

/// Runs `seawall feed` as the operator.
#[track_caller]
fn command(server: &Server, words: &str) -> String {
    let line = format!("feed {words} --addr {} --token {OPERATOR}", server.up.site.feed);
    let output = seawall(&Vec::from_iter(line.split(' ')));
    assert!(output.status.success(), "{output:?}");
    trimmed_stdout(&output)
}

#[test]
fn report_keeps_its_evidence_until_it_is_closed() {
    let server = Server::start(&[]);
    let [ada, bob, mia] = ["ada", "bob", "mia"].map(|handle| server.sign_up(handle));
    command(&server, "moderator add mia");
    assert_contains(&command(&server, "moderator list"), &["@mia"]);
    let secret = SecretPost::new(&server, &ada);
    let id = &secret.id;
    let rude = comment(&server, &ada, id, "rude");
    put(&server, &bob, "/users/ada/follow");
    server.ok(&ada, "PATCH /api/v1/users/me", &json!({"locked": true}));

    let report = format!("POST /api/v1/posts/{id}/report");
    for invalid in [json!({"category": "dull"}), json!({"note": "\0"}), json!({"note": "é".repeat(1001)})] {
        assert_eq!(server.call(&bob, &report, &invalid).status, 400, "{invalid}");
    }
    assert_eq!(secret.shown_by(&server, &mia), [""; 0], "a moderator is a stranger until there is a report");

    server.ok(&bob, &report, &Value::Null);
    server.ok(&ada, &format!("PATCH /api/v1/posts/{id}"), &json!({"text": "harmless"}));
    server.ok(&bob, &report, &json!({"category": "spam", "note": "again"}));
    server.ok(&bob, &format!("POST /api/v1/posts/{id}/comments/{rude}/report"), &Value::Null);
    server.ok(&bob, "POST /api/v1/users/mia/report", &Value::Null);
    eventually("mia is notified", || notified(&server, &mia, "reported") == 2);
    assert!(secret.picture_caching(&server, &mia).is_some());
    assert_contains(
        server.send(&mia, "GET /moderation").text(),
        &["reported a post that is deleted or hidden"],
    );
    assert_contains(&command(&server, "report list"), &["spam  @bob reported @ada", "again", "@mia"]);

    let first = server.get(&mia, "/moderation/reports?limit=1");
    assert_eq!(texts(&first), ["rude"]);
    command(&server, &format!("remove {id} --comment {rude} --yes"));
    let rest = server.get(&mia, &format!("/moderation/reports?after={}", string(&first["next"])));
    assert_eq!(texts(&rest), ["marmalade @eve"]);
    server.ok(&mia, &format!("DELETE /api/v1/moderation/posts/{id}"), &Value::Null);
    assert_eq!(secret.picture_caching(&server, &ada), None);

    let of_mia = string(&server.get(OPERATOR, "/operator/reports")["items"][0]["id"]);
    assert_eq!(server.send(&mia, &format!("POST /api/v1/moderation/reports/{of_mia}/dismiss")).status, 404);
    command(&server, &format!("report dismiss {of_mia}"));
    let closed = server.get(OPERATOR, "/operator/reports?closed=true");
    assert_eq!(texts(&closed), ["", "", ""]);
    assert_eq!(closed["items"][2]["closed_by"]["handle"], "mia");

    // Rows that were only left out would still yield a cursor.
    server.ok(&bob, "DELETE /api/v1/users/me", &Value::Null);
    assert_eq!(server.get(OPERATOR, "/operator/reports?closed=true&limit=1"), json!({"items": []}));
}

#[test]
fn block_hides_nothing_public_from_a_moderator() {
    let server = Server::start(&[]);
    let [ada, bob, mia] = ["ada", "bob", "mia"].map(|handle| server.sign_up(handle));
    let secret = SecretPost::new(&server, &ada);
    let id = &secret.id;
    let other = post(&server, &bob, "hello");
    comment(&server, &ada, &other, "rude");
    let comments = format!("/posts/{other}/comments");
    put(&server, &ada, "/users/mia/block");
    assert_eq!(secret.shown_by(&server, &mia), ["picture"]);
    assert_eq!(server.get(&mia, &comments)["items"], json!([]));

    put(&server, OPERATOR, "/operator/moderators/mia");
    assert_eq!(secret.shown_by(&server, &mia), secret.shown_by(&server, ""));
    assert_eq!(texts(&server.get(&mia, &comments)), ["rude"]);
    assert_contains(server.send(&mia, &format!("GET /post/{id}")).text(), &["/moderation/remove"]);
    assert_eq!(server.send(&mia, &format!("PUT /api/v1/posts/{id}/share")).status, 404);

    server.ok(&ada, "PATCH /api/v1/users/me", &json!({"locked": true}));
    assert_eq!(secret.shown_by(&server, &mia), [""; 0]);
}

#[test]
fn suspension_hides_everything_and_can_be_lifted() {
    let mut server = Server::start(&[]);
    let [ada, bob] = ["ada", "bob"].map(|handle| server.sign_up(handle));
    let secret = SecretPost::new(&server, &ada);
    server.ok(&ada, "PATCH /api/v1/users/me", &json!({"name": "marmalade"}));
    put(&server, &bob, "/users/ada/follow");
    put(&server, &bob, &format!("/posts/{}/share", secret.id));
    let before = secret.shown_by(&server, &bob);
    let stream = EventStream::open(server.up.site.feed, "/api/v1/events", &ada);

    command(&server, "user suspend ada");
    stream.assert_ends();
    assert_eq!(secret.shown_by(&server, &bob), [""; 0]);
    assert_contains(&command(&server, "user list"), &["suspended"]);

    server.restart();
    assert_contains(server.send(&ada, "GET /").text(), &["is suspended", "Log out"]);
    assert_eq!(
        server.call(&ada, "POST /account", &json!({"do": "invite"})).header("location"),
        Some("/login")
    );

    command(&server, "user unsuspend ada");
    assert_eq!(secret.shown_by(&server, &bob), before);
    post(&server, &ada, "back");
}

/// Waits for a text, and checks the page at a phone's and a desktop's width.
fn inspect(window: &Window<'_>, selector: &str, text: &str) {
    window.wait_for_text(selector, text);
    for width in [390, 1280] {
        window.set_viewport(width, 800);
        assert_eq!(
            window.script("return document.documentElement.scrollWidth <= innerWidth"),
            true,
            "{text}"
        );
    }
    window.assert_accessible();
}

#[test]
fn pages_lock_approve_report_remove_and_suspend() {
    needs!(CHROMIUM, AXE);
    const MARKUP: &str = "<img src=x>";
    let server = Server::start(&[]);
    let [ada, mia] = ["ada", "mia"].map(|handle| server.sign_up(handle));
    put(&server, OPERATOR, "/operator/moderators/mia");
    post(&server, &ada, MARKUP);
    let driver = Driver::start(&server.up.site.dir);
    let window = driver.open(1280, 800);
    let open = |token: &str, path: &str| {
        let url = format!("http://{}{path}", server.up.site.feed);
        window.devtools(
            "Network.setCookie",
            &json!({"name": "seawall_feed", "value": token, "url": url, "path": "/"}),
        );
        window.navigate(&url);
    };

    open(&ada, "/@me");
    window.click(".edit summary");
    window.click("[name=locked]");
    window.click("[action='/me'] button");
    window.wait_for_text(".links", "Follow requests");
    open(&mia, "/@ada");
    window.click(".follow button");
    inspect(&window, ".follow button", "Cancel request");
    open(&ada, "/@me/requests");
    inspect(&window, ".one .handle", "@mia");
    window.click("[action$=approve] button");
    window.wait_for_text(".empty", "No users yet.");

    open(&mia, "/@ada");
    window.click(".post .last summary");
    window.click(".post [href^='/report']");
    inspect(&window, "dialog h1", "Report this post");
    window.click("dialog [value=spam]");
    window.click("dialog button");
    window.wait_for_text("#toast", "The moderators have your report.");

    open(&mia, "/moderation");
    inspect(&window, ".report blockquote", MARKUP);
    window.wait_for_text(".report [href^='/post/']", "a post");
    window.click(".report [href*=remove]");
    window.click("dialog .danger");
    window.wait_for_text(".empty", "No open reports.");
    assert_eq!(server.get(&ada, "/users/me/posts"), json!({"items": []}));

    open(&mia, "/@ada");
    window.click(".towards summary");
    window.click(".towards [href*=suspend]");
    window.click("dialog .danger");
    window.click("[href$='tab=suspended']");
    inspect(&window, ".one .handle", "@ada");
    window.click(".one button");
    window.wait_for_text(".empty", "No suspended accounts.");
}
