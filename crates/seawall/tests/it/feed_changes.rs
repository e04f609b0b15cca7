//! Tests list order, and cached feeds and notifications after an action is undone.

use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;

use serde_json::{Value, json};

use crate::feed::{FeedFixture, User, texts};
use crate::harness::eventually;

/// One field of every item of a list, read two items at a time.
fn paged(fixture: &FeedFixture, reader: &User, path: &str, field: &str) -> Vec<String> {
    let (mut all, mut after) = (Vec::new(), String::new());
    loop {
        let page = fixture.get(reader, &format!("{path}limit=2{after}"));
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
    let page = fixture.get(reader, "/home");
    let sharer = |item: &Value| item["shared_by"]["handle"].as_str().unwrap_or_default().to_owned();
    page["items"].as_array().unwrap().iter().map(sharer).collect()
}

fn notification_kinds(fixture: &FeedFixture, user: &User) -> Vec<String> {
    paged(fixture, user, "/notifications?", "kind")
}

#[test]
fn lists_keep_creation_order_within_a_second() {
    let fixture = FeedFixture::start(&["--set", "graph.shards=2"]);
    let [ada, bob, eve] = fixture.create_users(["ada", "bob", "eve"]);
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
            fixture.put(&ada, &format!("/posts/{}/share", posts[n]));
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
    let first = fixture.get(&bob, &format!("{comments}?limit=2"));
    for item in first["items"].as_array().unwrap() {
        fixture.delete(&eve, &format!("{comments}/{}", item["id"].as_str().unwrap()));
    }
    let rest = fixture.get(&bob, &format!("{comments}?after={}", first["next"].as_str().unwrap()));
    assert_eq!(texts(&rest), newest_first[2..]);
}

#[test]
fn reactions_and_hides_stay_exact_while_the_page_changes() {
    let fixture = FeedFixture::start(&[]);
    let [ada, bob] = fixture.create_users(["ada", "bob"]);
    fixture.follow(&bob, &ada);
    let page = |limit: usize| {
        let page = fixture.get(&bob, &format!("/home?order=latest&limit={limit}"));
        let item = |item: &Value| json!([item["text"], item["your_reaction"]]);
        Vec::from_iter(page["items"].as_array().unwrap().iter().map(item))
    };
    let posts = Vec::from_iter((0..10).map(|n| fixture.post(&ada, &n.to_string())));
    let reaction = |n: usize| format!("/posts/{}/reaction", posts[n]);
    fixture.request_ok(&bob, "PUT", &reaction(0), &json!({"reaction": "sad"}));
    fixture.request_ok(&bob, "PUT", &reaction(9), &json!({"reaction": "wow"}));
    fixture.put(&bob, &format!("/posts/{}/hide", posts[1]));
    eventually("the last post is delivered", || page(1) == [json!(["9", "wow"])]);

    // The longer page has posts that the cached state of the short one does not cover.
    let all = page(20);
    assert_eq!(all[0], json!(["9", "wow"]));
    assert_eq!(all[7..], [json!(["2", null]), json!(["0", "sad"])]);

    // The page gains a post, and the cached state is outdated too.
    fixture.post(&bob, "own");
    fixture.delete(&bob, &reaction(9));
    assert!(page(20).contains(&json!(["9", null])));
}

#[test]
fn concurrent_readers_see_every_acknowledged_edit() {
    const EDITS: u32 = 100;
    let fixture = FeedFixture::start(&["--set", "feed.write_rate.burst=1000"]);
    let ada = fixture.create_user("ada");
    let post = format!("/posts/{}", fixture.post(&ada, "0"));
    let readers = Vec::from_iter((0..8).map(|n| fixture.create_user(&format!("reader{n}"))));
    readers.iter().for_each(|reader| fixture.follow(reader, &ada));
    let acknowledged = AtomicU32::new(0);
    thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for edit in 1..=EDITS {
                fixture.request_ok(&ada, "PATCH", &post, &json!({"text": edit.to_string()}));
                acknowledged.store(edit, Ordering::SeqCst);
            }
        });
        let read = |reader: &User| {
            while !writer.is_finished() {
                let (at_least, page) = (acknowledged.load(Ordering::SeqCst), fixture.home(reader));
                assert!(
                    page.len() == 1 && page[0].parse::<u32>().unwrap() >= at_least,
                    "{page:?} after {at_least}"
                );
            }
            assert_eq!(fixture.home(reader), [EDITS.to_string()]);
        };
        thread::scope(|scope| readers.iter().for_each(|reader| drop(scope.spawn(move || read(reader)))));
    });
}

#[test]
fn withdrawn_share_leaves_cached_feeds_at_once() {
    // With the lower threshold both sharers are celebrities, whose shares are pulled instead of pushed.
    for threshold in ["feed.celebrity_followers=100", "feed.celebrity_followers=1"] {
        let fixture = FeedFixture::start(&["--set", threshold]);
        let [author, ann, ben, reader] = fixture.create_users(["author", "ann", "ben", "reader"]);
        for sharer in [&ann, &ben] {
            fixture.follow(&reader, sharer);
            fixture.follow(&author, sharer);
        }
        let share = format!("/posts/{}/share", fixture.post(&author, "hello"));
        assert!(fixture.home(&reader).is_empty() && fixture.home(&ann).is_empty());

        fixture.put(&ann, &share);
        eventually("the share is delivered", || sharers(&fixture, &reader) == ["ann"]);
        assert_eq!(sharers(&fixture, &ann), ["ann"]);
        fixture.delete(&ann, &share);
        assert_eq!([&reader, &ann].map(|user| fixture.home(user).len()), [0, 0], "{threshold}");

        fixture.put(&ann, &share);
        eventually("it is delivered again", || sharers(&fixture, &reader) == ["ann"]);
        fixture.put(&ben, &share);
        fixture.delete(&ann, &share);
        assert_eq!(sharers(&fixture, &reader), ["ben"], "{threshold}");
    }
}

#[test]
fn withdrawn_share_of_old_post_falls_back_to_author() {
    let fixture = FeedFixture::start(&[]);
    let [author, ann, reader] = fixture.create_users(["author", "ann", "reader"]);
    let share = format!("/posts/{}/share", fixture.post(&author, "old"));
    // Beyond the first 40 items, a share replaces the original.
    (0..40).for_each(|n| drop(fixture.post(&author, &format!("post {n}"))));
    fixture.follow(&reader, &author);
    fixture.follow(&reader, &ann);
    assert_eq!(fixture.home(&reader)[40], "old");
    fixture.put(&ann, &share);
    eventually("the share is on top", || sharers(&fixture, &reader)[0] == "ann");
    fixture.delete(&ann, &share);
    let page = fixture.get(&reader, "/home?order=latest&limit=100");
    assert_eq!((&page["items"][40]["text"], &page["items"][40]["shared_by"]), (&json!("old"), &Value::Null));
}

#[test]
fn share_by_blocked_user_falls_back_to_another_sharer() {
    let fixture = FeedFixture::start(&[]);
    let [author, ann, ben, cyd, reader] = fixture.create_users(["author", "ann", "ben", "cyd", "reader"]);
    let share = format!("/posts/{}/share", fixture.post(&author, "hello"));
    for sharer in [&cyd, &ben, &ann] {
        fixture.follow(&reader, sharer);
        fixture.put(sharer, &share);
    }
    assert_eq!(sharers(&fixture, &reader), ["ann"]);
    fixture.put(&reader, "/users/ann/block");
    assert_eq!(sharers(&fixture, &reader), ["ben"]);
    fixture.put(&ben, "/users/reader/block");
    assert_eq!(sharers(&fixture, &reader), ["cyd"]);

    fixture.put(&reader, "/users/author/block");
    assert!(fixture.home(&reader).is_empty());
    fixture.delete(&reader, "/users/author/block");
    assert_eq!(sharers(&fixture, &reader), ["cyd"], "lifting a block takes effect at once, too");
}

#[test]
fn undoing_and_redoing_an_action_notifies_once() {
    let fixture = FeedFixture::start(&[]);
    let [ada, bob] = fixture.create_users(["ada", "bob"]);
    let post = format!("/posts/{}", fixture.post(&ada, "hello"));
    for (path, body) in [
        (format!("{post}/reaction"), json!({"reaction": "like"})),
        (format!("{post}/share"), Value::Null),
        ("/users/ada/follow".to_owned(), Value::Null),
    ] {
        for _ in 0..5 {
            fixture.request_ok(&bob, "PUT", &path, &body);
            fixture.delete(&bob, &path);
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
    let fixture = FeedFixture::start(&[]);
    let [ada, bob] = fixture.create_users(["ada", "bob"]);
    let post = format!("/posts/{}", fixture.post(&ada, "hello"));
    fixture.follow(&bob, &ada);
    fixture.request_ok(&bob, "PUT", &format!("{post}/reaction"), &json!({"reaction": "like"}));
    fixture.put(&bob, &format!("{post}/share"));
    let comments = format!("{post}/comments");
    let [first, _] =
        ["one", "two"].map(|text| fixture.request_ok(&bob, "POST", &comments, &json!({"text": text})));
    eventually("all five are stored", || notification_kinds(&fixture, &ada).len() == 5);

    fixture.delete(&bob, &format!("{comments}/{}", first["id"].as_str().unwrap()));
    assert_eq!(notification_kinds(&fixture, &ada), ["commented", "shared", "reacted", "followed"]);
    fixture.delete(&ada, &post);
    assert_eq!(notification_kinds(&fixture, &ada), ["followed"]);
    let page = fixture.get(&ada, "/notices?limit=1");
    assert_eq!(page["items"][0]["kind"], "followed", "a page is filled past those left out");
}
