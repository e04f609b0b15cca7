//! The order of lists, and what cached feeds and notices show after something is undone.

use serde_json::{Value, json};

use crate::feed::{Person, Town, texts};
use crate::fleet::eventually;

fn send(town: &Town, user: &Person, method: &str, path: &str) -> Value {
    town.does(user, method, path, &Value::Null)
}

/// One field of every item of a list, read two items at a time.
fn paged(town: &Town, reader: &Person, path: &str, field: &str) -> Vec<String> {
    let (mut all, mut after) = (Vec::new(), String::new());
    loop {
        let page = send(town, reader, "GET", &format!("{path}limit=2{after}"));
        all.extend(
            page["items"].as_array().unwrap().iter().map(|item| item[field].as_str().unwrap().to_owned()),
        );
        match page["next"].as_str() {
            Some(next) => after = format!("&after={next}"),
            None => return all,
        }
    }
}

/// For each item of the home feed, the handle of its sharer, or "" where it is there for its author.
fn sharers(town: &Town, reader: &Person) -> Vec<String> {
    let page = send(town, reader, "GET", "/home");
    let sharer = |item: &Value| item["shared_by"]["handle"].as_str().unwrap_or_default().to_owned();
    page["items"].as_array().unwrap().iter().map(sharer).collect()
}

fn kinds(town: &Town, user: &Person) -> Vec<String> {
    paged(town, user, "/notices?", "kind")
}

#[test]
fn lists_keep_the_order_of_creation_within_a_second() {
    let dir = tempfile::tempdir().unwrap();
    let town = Town::start(dir.path(), &["--set", "graph.shards=2"]);
    let [ada, bob, eve] = ["ada", "bob", "eve"].map(|handle| town.person(handle));
    let names: Vec<String> = (0..8).map(|n| format!("n{n}")).collect();
    let newest_first: Vec<String> = names.iter().rev().cloned().collect();
    let people: Vec<Person> = names.iter().map(|name| town.person(name)).collect();
    for person in &people {
        town.follow(person, &ada);
        town.follow(&bob, person);
    }
    assert_eq!(paged(&town, &bob, "/users/ada/followers?", "handle"), newest_first);
    assert_eq!(paged(&town, &bob, "/users/bob/follows?", "handle"), newest_first);

    // Each post has another author, and reaches a feed that is already cached.
    assert!(town.home(&bob).is_empty());
    let posts: Vec<String> =
        people.iter().zip(&names).map(|(author, text)| town.post(author, text)).collect();
    eventually("all posts are delivered", || town.home(&bob).len() == posts.len());
    assert_eq!(town.home(&bob), newest_first);
    assert_eq!(paged(&town, &bob, "/home?order=latest&", "text"), newest_first);

    // Posts and shares are two lists in the graph.
    for (n, text) in names.iter().enumerate() {
        if n % 2 == 0 {
            town.post(&ada, text);
        } else {
            send(&town, &ada, "PUT", &format!("/posts/{}/share", posts[n]));
        }
    }
    assert_eq!(paged(&town, &bob, "/users/ada/posts?", "text"), newest_first);
    town.follow(&eve, &ada);
    assert_eq!(paged(&town, &eve, "/home?order=latest&", "text"), newest_first, "built from the graph");

    let comments = format!("/posts/{}/comments", posts[0]);
    for text in &names {
        town.does(&eve, "POST", &comments, &json!({"text": text}));
    }
    assert_eq!(paged(&town, &bob, &format!("{comments}?"), "text"), newest_first);

    // The next page does not move when the first one changes.
    let first = send(&town, &bob, "GET", &format!("{comments}?limit=2"));
    for item in first["items"].as_array().unwrap() {
        send(&town, &eve, "DELETE", &format!("{comments}/{}", item["id"].as_str().unwrap()));
    }
    let rest = send(&town, &bob, "GET", &format!("{comments}?after={}", first["next"].as_str().unwrap()));
    assert_eq!(texts(&rest), newest_first[2..]);
}

#[test]
fn a_withdrawn_share_leaves_cached_feeds_at_once() {
    // With the lower threshold both sharers are celebrities, whose shares are pulled instead of pushed.
    for threshold in ["feed.celebrity_followers=100", "feed.celebrity_followers=1"] {
        let dir = tempfile::tempdir().unwrap();
        let town = Town::start(dir.path(), &["--set", threshold]);
        let [author, ann, ben, reader] = ["author", "ann", "ben", "reader"].map(|handle| town.person(handle));
        for sharer in [&ann, &ben] {
            town.follow(&reader, sharer);
            town.follow(&author, sharer);
        }
        let share = format!("/posts/{}/share", town.post(&author, "hello"));
        assert!(town.home(&reader).is_empty() && town.home(&ann).is_empty());

        send(&town, &ann, "PUT", &share);
        eventually("the share is delivered", || sharers(&town, &reader) == ["ann"]);
        assert_eq!(sharers(&town, &ann), ["ann"]);
        send(&town, &ann, "DELETE", &share);
        assert_eq!([&reader, &ann].map(|user| town.home(user).len()), [0, 0], "{threshold}");

        send(&town, &ann, "PUT", &share);
        eventually("it is delivered again", || sharers(&town, &reader) == ["ann"]);
        send(&town, &ben, "PUT", &share);
        send(&town, &ann, "DELETE", &share);
        assert_eq!(sharers(&town, &reader), ["ben"], "{threshold}");
    }
}

#[test]
fn a_withdrawn_share_of_an_old_post_falls_back_to_its_author() {
    let dir = tempfile::tempdir().unwrap();
    let town = Town::start(dir.path(), &[]);
    let [author, ann, reader] = ["author", "ann", "reader"].map(|handle| town.person(handle));
    let share = format!("/posts/{}/share", town.post(&author, "old"));
    // Beyond the first 40, a share takes the place of the original.
    (0..40).for_each(|n| drop(town.post(&author, &format!("post {n}"))));
    town.follow(&reader, &author);
    town.follow(&reader, &ann);
    assert_eq!(town.home(&reader)[40], "old");
    send(&town, &ann, "PUT", &share);
    eventually("the share is on top", || sharers(&town, &reader)[0] == "ann");
    send(&town, &ann, "DELETE", &share);
    let page = send(&town, &reader, "GET", "/home?order=latest&limit=100");
    assert_eq!((&page["items"][40]["text"], &page["items"][40]["shared_by"]), (&json!("old"), &Value::Null));
}

#[test]
fn a_share_by_a_blocked_user_falls_back_to_another_sharer() {
    let dir = tempfile::tempdir().unwrap();
    let town = Town::start(dir.path(), &[]);
    let [author, ann, ben, cyd, reader] =
        ["author", "ann", "ben", "cyd", "reader"].map(|name| town.person(name));
    let share = format!("/posts/{}/share", town.post(&author, "hello"));
    for sharer in [&cyd, &ben, &ann] {
        town.follow(&reader, sharer);
        send(&town, sharer, "PUT", &share);
    }
    assert_eq!(sharers(&town, &reader), ["ann"]);
    send(&town, &reader, "PUT", "/users/ann/block");
    assert_eq!(sharers(&town, &reader), ["ben"]);
    send(&town, &ben, "PUT", "/users/reader/block");
    assert_eq!(sharers(&town, &reader), ["cyd"]);

    send(&town, &reader, "PUT", "/users/author/block");
    assert!(town.home(&reader).is_empty());
    send(&town, &reader, "DELETE", "/users/author/block");
    assert_eq!(sharers(&town, &reader), ["cyd"], "lifting a block takes effect at once, too");
}

#[test]
fn undoing_and_redoing_an_action_notifies_once() {
    let dir = tempfile::tempdir().unwrap();
    let town = Town::start(dir.path(), &[]);
    let [ada, bob] = ["ada", "bob"].map(|handle| town.person(handle));
    let post = format!("/posts/{}", town.post(&ada, "hello"));
    for (path, body) in [
        (format!("{post}/reaction"), json!({"reaction": "like"})),
        (format!("{post}/share"), Value::Null),
        ("/users/ada/follow".to_owned(), Value::Null),
    ] {
        for _ in 0..5 {
            town.does(&bob, "PUT", &path, &body);
            send(&town, &bob, "DELETE", &path);
        }
    }
    for _ in 0..2 {
        town.does(&bob, "POST", &format!("{post}/comments"), &json!({"text": "hi"}));
    }
    eventually("each action has one notice", || {
        kinds(&town, &ada) == ["commented", "commented", "followed", "shared", "reacted"]
    });
}

#[test]
fn no_notice_leads_to_a_deleted_post_or_comment() {
    let dir = tempfile::tempdir().unwrap();
    let town = Town::start(dir.path(), &[]);
    let [ada, bob] = ["ada", "bob"].map(|handle| town.person(handle));
    let post = format!("/posts/{}", town.post(&ada, "hello"));
    town.follow(&bob, &ada);
    town.does(&bob, "PUT", &format!("{post}/reaction"), &json!({"reaction": "like"}));
    send(&town, &bob, "PUT", &format!("{post}/share"));
    let comments = format!("{post}/comments");
    let [first, _] = ["one", "two"].map(|text| town.does(&bob, "POST", &comments, &json!({"text": text})));
    eventually("all five are stored", || kinds(&town, &ada).len() == 5);

    send(&town, &bob, "DELETE", &format!("{comments}/{}", first["id"].as_str().unwrap()));
    assert_eq!(kinds(&town, &ada), ["commented", "shared", "reacted", "followed"]);
    send(&town, &ada, "DELETE", &post);
    assert_eq!(kinds(&town, &ada), ["followed"]);
    let page = send(&town, &ada, "GET", "/notices?limit=1");
    assert_eq!(page["items"][0]["kind"], "followed", "a page is filled past those left out");
}
