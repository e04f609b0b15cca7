//! Tests list order, and cached feeds and notifications after an action is undone.

use serde_json::{Value, json};

use crate::feed::{FeedFixture, User, texts};
use crate::harness::eventually;

fn send(fixture: &FeedFixture, user: &User, method: &str, path: &str) -> Value {
    fixture.request_ok(user, method, path, &Value::Null)
}

/// One field of every item of a list, read two items at a time.
fn paged(fixture: &FeedFixture, reader: &User, path: &str, field: &str) -> Vec<String> {
    let (mut all, mut after) = (Vec::new(), String::new());
    loop {
        let page = send(fixture, reader, "GET", &format!("{path}limit=2{after}"));
        all.extend(
            page["items"].as_array().unwrap().iter().map(|item| item[field].as_str().unwrap().to_owned()),
        );
        match page["next"].as_str() {
            Some(next) => after = format!("&after={next}"),
            None => return all,
        }
    }
}

/// For each home feed item, the sharer's handle, or "" if the item is not a share.
fn sharers(fixture: &FeedFixture, reader: &User) -> Vec<String> {
    let page = send(fixture, reader, "GET", "/home");
    let sharer = |item: &Value| item["shared_by"]["handle"].as_str().unwrap_or_default().to_owned();
    page["items"].as_array().unwrap().iter().map(sharer).collect()
}

fn notification_kinds(fixture: &FeedFixture, user: &User) -> Vec<String> {
    paged(fixture, user, "/notifications?", "kind")
}

#[test]
fn lists_keep_creation_order_within_a_second() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = FeedFixture::start(dir.path(), &["--set", "graph.shards=2"]);
    let [ada, bob, eve] = ["ada", "bob", "eve"].map(|handle| fixture.create_user(handle));
    let names: Vec<String> = (0..8).map(|n| format!("n{n}")).collect();
    let newest_first: Vec<String> = names.iter().rev().cloned().collect();
    let users: Vec<User> = names.iter().map(|name| fixture.create_user(name)).collect();
    for user in &users {
        fixture.follow(user, &ada);
        fixture.follow(&bob, user);
    }
    assert_eq!(paged(&fixture, &bob, "/users/ada/followers?", "handle"), newest_first);
    assert_eq!(paged(&fixture, &bob, "/users/bob/follows?", "handle"), newest_first);

    // Each post has another author, and reaches a feed that is already cached.
    assert!(fixture.home(&bob).is_empty());
    let posts: Vec<String> =
        users.iter().zip(&names).map(|(author, text)| fixture.post(author, text)).collect();
    eventually("all posts are delivered", || fixture.home(&bob).len() == posts.len());
    assert_eq!(fixture.home(&bob), newest_first);
    assert_eq!(paged(&fixture, &bob, "/home?order=latest&", "text"), newest_first);

    // Posts and shares are two lists in the graph.
    for (n, text) in names.iter().enumerate() {
        if n % 2 == 0 {
            fixture.post(&ada, text);
        } else {
            send(&fixture, &ada, "PUT", &format!("/posts/{}/share", posts[n]));
        }
    }
    assert_eq!(paged(&fixture, &bob, "/users/ada/posts?", "text"), newest_first);
    fixture.follow(&eve, &ada);
    assert_eq!(paged(&fixture, &eve, "/home?order=latest&", "text"), newest_first, "built from the graph");

    let comments = format!("/posts/{}/comments", posts[0]);
    for text in &names {
        fixture.request_ok(&eve, "POST", &comments, &json!({"text": text}));
    }
    assert_eq!(paged(&fixture, &bob, &format!("{comments}?"), "text"), newest_first);

    // The next page does not move when the first one changes.
    let first = send(&fixture, &bob, "GET", &format!("{comments}?limit=2"));
    for item in first["items"].as_array().unwrap() {
        send(&fixture, &eve, "DELETE", &format!("{comments}/{}", item["id"].as_str().unwrap()));
    }
    let rest = send(&fixture, &bob, "GET", &format!("{comments}?after={}", first["next"].as_str().unwrap()));
    assert_eq!(texts(&rest), newest_first[2..]);
}

#[test]
fn withdrawn_share_leaves_cached_feeds_at_once() {
    // With the lower threshold both sharers are celebrities, whose shares are pulled instead of pushed.
    for threshold in ["feed.celebrity_followers=100", "feed.celebrity_followers=1"] {
        let dir = tempfile::tempdir().unwrap();
        let fixture = FeedFixture::start(dir.path(), &["--set", threshold]);
        let [author, ann, ben, reader] =
            ["author", "ann", "ben", "reader"].map(|handle| fixture.create_user(handle));
        for sharer in [&ann, &ben] {
            fixture.follow(&reader, sharer);
            fixture.follow(&author, sharer);
        }
        let share = format!("/posts/{}/share", fixture.post(&author, "hello"));
        assert!(fixture.home(&reader).is_empty() && fixture.home(&ann).is_empty());

        send(&fixture, &ann, "PUT", &share);
        eventually("the share is delivered", || sharers(&fixture, &reader) == ["ann"]);
        assert_eq!(sharers(&fixture, &ann), ["ann"]);
        send(&fixture, &ann, "DELETE", &share);
        assert_eq!([&reader, &ann].map(|user| fixture.home(user).len()), [0, 0], "{threshold}");

        send(&fixture, &ann, "PUT", &share);
        eventually("it is delivered again", || sharers(&fixture, &reader) == ["ann"]);
        send(&fixture, &ben, "PUT", &share);
        send(&fixture, &ann, "DELETE", &share);
        assert_eq!(sharers(&fixture, &reader), ["ben"], "{threshold}");
    }
}

#[test]
fn withdrawn_share_of_old_post_falls_back_to_author() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = FeedFixture::start(dir.path(), &[]);
    let [author, ann, reader] = ["author", "ann", "reader"].map(|handle| fixture.create_user(handle));
    let share = format!("/posts/{}/share", fixture.post(&author, "old"));
    // Beyond the first 40 items, a share replaces the original.
    (0..40).for_each(|n| drop(fixture.post(&author, &format!("post {n}"))));
    fixture.follow(&reader, &author);
    fixture.follow(&reader, &ann);
    assert_eq!(fixture.home(&reader)[40], "old");
    send(&fixture, &ann, "PUT", &share);
    eventually("the share is on top", || sharers(&fixture, &reader)[0] == "ann");
    send(&fixture, &ann, "DELETE", &share);
    let page = send(&fixture, &reader, "GET", "/home?order=latest&limit=100");
    assert_eq!((&page["items"][40]["text"], &page["items"][40]["shared_by"]), (&json!("old"), &Value::Null));
}

#[test]
fn share_by_blocked_user_falls_back_to_another_sharer() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = FeedFixture::start(dir.path(), &[]);
    let [author, ann, ben, cyd, reader] =
        ["author", "ann", "ben", "cyd", "reader"].map(|name| fixture.create_user(name));
    let share = format!("/posts/{}/share", fixture.post(&author, "hello"));
    for sharer in [&cyd, &ben, &ann] {
        fixture.follow(&reader, sharer);
        send(&fixture, sharer, "PUT", &share);
    }
    assert_eq!(sharers(&fixture, &reader), ["ann"]);
    send(&fixture, &reader, "PUT", "/users/ann/block");
    assert_eq!(sharers(&fixture, &reader), ["ben"]);
    send(&fixture, &ben, "PUT", "/users/reader/block");
    assert_eq!(sharers(&fixture, &reader), ["cyd"]);

    send(&fixture, &reader, "PUT", "/users/author/block");
    assert!(fixture.home(&reader).is_empty());
    send(&fixture, &reader, "DELETE", "/users/author/block");
    assert_eq!(sharers(&fixture, &reader), ["cyd"], "lifting a block takes effect at once, too");
}

#[test]
fn undoing_and_redoing_an_action_notifies_once() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = FeedFixture::start(dir.path(), &[]);
    let [ada, bob] = ["ada", "bob"].map(|handle| fixture.create_user(handle));
    let post = format!("/posts/{}", fixture.post(&ada, "hello"));
    for (path, body) in [
        (format!("{post}/reaction"), json!({"reaction": "like"})),
        (format!("{post}/share"), Value::Null),
        ("/users/ada/follow".to_owned(), Value::Null),
    ] {
        for _ in 0..5 {
            fixture.request_ok(&bob, "PUT", &path, &body);
            send(&fixture, &bob, "DELETE", &path);
        }
    }
    for _ in 0..2 {
        fixture.request_ok(&bob, "POST", &format!("{post}/comments"), &json!({"text": "hi"}));
    }
    eventually("each action has one notification", || {
        notification_kinds(&fixture, &ada) == ["commented", "commented", "followed", "shared", "reacted"]
    });
}

#[test]
fn notifications_omit_deleted_posts_and_comments() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = FeedFixture::start(dir.path(), &[]);
    let [ada, bob] = ["ada", "bob"].map(|handle| fixture.create_user(handle));
    let post = format!("/posts/{}", fixture.post(&ada, "hello"));
    fixture.follow(&bob, &ada);
    fixture.request_ok(&bob, "PUT", &format!("{post}/reaction"), &json!({"reaction": "like"}));
    send(&fixture, &bob, "PUT", &format!("{post}/share"));
    let comments = format!("{post}/comments");
    let [first, _] =
        ["one", "two"].map(|text| fixture.request_ok(&bob, "POST", &comments, &json!({"text": text})));
    eventually("all five are stored", || notification_kinds(&fixture, &ada).len() == 5);

    send(&fixture, &bob, "DELETE", &format!("{comments}/{}", first["id"].as_str().unwrap()));
    assert_eq!(notification_kinds(&fixture, &ada), ["commented", "shared", "reacted", "followed"]);
    send(&fixture, &ada, "DELETE", &post);
    assert_eq!(notification_kinds(&fixture, &ada), ["followed"]);
    let page = send(&fixture, &ada, "GET", "/notices?limit=1");
    assert_eq!(page["items"][0]["kind"], "followed", "a page is filled past those left out");
}
