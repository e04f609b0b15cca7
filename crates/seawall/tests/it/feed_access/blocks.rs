//! What a block does to earlier comments and shares, and to later mentions.

use serde_json::{Value, json};

use super::{Server, string};
use crate::feed::texts;
use crate::harness::{assert_contains, eventually};

pub(super) fn post(server: &Server, token: &str, text: &str) -> String {
    string(&server.ok(token, "POST /api/v1/posts", &json!({"text": text}))["id"])
}

pub(super) fn comment(server: &Server, token: &str, post: &str, text: &str) -> String {
    string(&server.ok(token, &format!("POST /api/v1/posts/{post}/comments"), &json!({"text": text}))["id"])
}

pub(super) fn put(server: &Server, token: &str, path: &str) {
    server.ok(token, &format!("PUT /api/v1{path}"), &Value::Null);
}

#[test]
fn author_sees_and_can_delete_a_comment_despite_a_block() {
    let server = Server::start(&[]);
    let [ada, bob, eve] = ["ada", "bob", "eve"].map(|handle| server.sign_up(handle));
    let post = post(&server, &ada, "hello");
    let rude = comment(&server, &eve, &post, "rude");
    comment(&server, &bob, &post, "kind");
    comment(&server, &eve, &post, "ruder");

    put(&server, &eve, "/users/ada/block");
    put(&server, &eve, "/users/bob/block");

    assert_contains(
        server.send(&ada, &format!("GET /post/{post}")).text(),
        &["ruder", &format!("delete?comment={rude}")],
    );
    let page = server.get(&bob, &format!("/posts/{post}/comments?limit=1"));
    assert_eq!(texts(&page), ["kind"]);
    assert_eq!(page.get("next"), None, "the cursor shows nothing of the others");

    server.ok(&ada, &format!("DELETE /api/v1/posts/{post}/comments/{rude}"), &Value::Null);
    assert_eq!(texts(&server.get("", &format!("/posts/{post}/comments"))), ["ruder", "kind"]);
}

#[test]
fn earlier_share_of_a_blocked_user_reaches_no_one() {
    let server = Server::start(&[]);
    let [ada, bob, eve, reader] = ["ada", "bob", "eve", "reader"].map(|handle| server.sign_up(handle));
    let share = format!("/posts/{}/share", post(&server, &ada, "hello"));
    for (handle, token) in [("bob", &bob), ("eve", &eve)] {
        put(&server, token, &share);
        put(&server, &reader, &format!("/users/{handle}/follow"));
    }
    let sharer = || server.get(&reader, "/home")["items"][0]["shared_by"]["handle"].clone();
    let first = string(&sharer());
    let second = if first == "eve" { "bob" } else { "eve" };

    put(&server, &ada, &format!("/users/{first}/block"));
    assert_eq!(sharer(), second);
    assert_eq!(server.get("", &format!("/users/{first}/posts")), json!({"items": []}));

    put(&server, &ada, &format!("/users/{second}/block"));
    assert_eq!(server.get(&reader, "/home")["items"], json!([]));
}

#[test]
fn mentions_across_a_block_are_dropped() {
    let server = Server::start(&[]);
    let [ada, bob, eve] = ["ada", "bob", "eve"].map(|handle| server.sign_up(handle));
    let notifications = || server.get(&ada, "/notifications")["items"].as_array().unwrap().clone();
    let earlier = post(&server, &eve, "hello");
    comment(&server, &bob, &earlier, "look, @ada");
    eventually("ada is notified", || notifications().len() == 1);

    put(&server, &ada, "/users/eve/block");
    assert_eq!(notifications().len(), 0, "it would lead to a post that ada cannot open");
    let later = post(&server, &eve, "hey @ada");
    comment(&server, &bob, &later, "look again, @ada");

    // Each user's follow is queued behind their mention.
    server.ok(&ada, "DELETE /api/v1/users/eve/block", &Value::Null);
    put(&server, &eve, "/users/ada/follow");
    put(&server, &bob, "/users/ada/follow");
    let count = |kind: &str| notifications().iter().filter(|item| item["kind"] == kind).count();
    eventually("both follows are announced", || count("followed") == 2);
    assert_eq!(count("mentioned"), 1);
}
