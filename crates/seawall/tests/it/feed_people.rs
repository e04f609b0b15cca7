//! Tests the feed's people search, suggestions, mentions and mutes.

use serde_json::{Value, json};

use crate::feed::{FeedFixture, User, texts};
use crate::harness::eventually;

fn field(page: &Value, name: &str) -> Vec<String> {
    page["items"].as_array().unwrap().iter().map(|item| item[name].as_str().unwrap().to_owned()).collect()
}

#[test]
fn people_are_found_and_suggested() {
    let f = FeedFixture::start(&["--set", "feed.shards=4"]);
    let [ada, adam, bob, eve, jo] = f.create_users(["ada", "adam_smith", "bob", "eve", "jo"]);
    let search = |user: &User, query: &str| field(&f.get(user, &format!("/people?q={query}")), "handle");
    let rename = |user: &User, name: &str| f.request_ok(user, "PATCH", "/users/me", &json!({"name": name}));
    assert_eq!(search(&bob, "@Eve"), ["eve"], "a whole handle is found at once");
    eventually("all are indexed", || search(&bob, "ad").len() == 2 && search(&bob, "b") == ["bob"]);
    rename(&ada, "Ada King Lovelace");
    rename(&jo, "José Núñez-Adler");
    for (from, to) in [(&eve, &adam), (&jo, &adam), (&bob, &jo)] {
        f.follow(from, to);
    }
    eventually("the followers are counted", || {
        f.get(&ada, "/users/adam_smith")["followers"] == 2 && f.get(&ada, "/users/jo")["followers"] == 1
    });
    for (query, expected) in [
        ("ad", &["jo", "adam_smith", "ada"][..]),
        ("ada", &["ada", "adam_smith"]),
        ("LOVE", &["ada"]),
        ("lov+ada+k", &["ada"]),
        ("lov+ada+x", &[]),
        ("adam_s", &["adam_smith"]),
        ("smith", &["adam_smith"]),
        ("nunez", &["jo"]),
        ("Jos%C3%A9", &["jo"]),
        ("velace", &[]),
        ("%25", &[]),
        ("", &[]),
    ] {
        assert_eq!(search(&bob, query), expected, "{query}");
    }
    rename(&ada, "Countess");
    assert_eq!((search(&bob, "love").len(), search(&bob, "count")), (0, vec!["ada".to_owned()]));
    assert_eq!(
        f.request(Some(&bob), "GET", &format!("/people?q={}", "a".repeat(101)), &Value::Null).status,
        400
    );
    assert_eq!(f.request(None, "GET", "/people?q=a", &Value::Null).status, 401);

    let suggested = |user: &User| field(&f.get(user, "/people"), "handle");
    assert_eq!(suggested(&ada)[..2], ["adam_smith", "jo"], "a newcomer gets the most followed");
    eventually("a follower comes first", || suggested(&jo)[0] == "bob");
    f.put(&eve, "/users/bob/block");
    f.put(&bob, "/users/ada/mute");
    eventually("only one is neither followed, blocked nor muted", || suggested(&bob) == ["adam_smith"]);
    assert_eq!(search(&bob, "eve"), [""; 0]);
}

#[test]
fn mentions_notify_once_and_mutes_silence_a_user() {
    let f = FeedFixture::start(&[]);
    let [ada, bob, eve] = f.create_users(["ada", "bob", "eve"]);
    let kinds = |user: &User| field(&f.get(user, "/notifications"), "kind");
    let post = f.post(&ada, "hi @Bob, @bob, @ada and @nobody_here; mail me@eve.example");
    eventually("bob is notified", || kinds(&bob) == ["mentioned"]);
    f.request_ok(&ada, "PATCH", &format!("/posts/{post}"), &json!({"text": "hi @bob @eve"}));
    eventually("an edit notifies eve", || kinds(&eve) == ["mentioned"]);
    let comment =
        f.request_ok(&eve, "POST", &format!("/posts/{post}/comments"), &json!({"text": "@ada @bob"}));
    eventually("a comment notifies bob", || {
        f.get(&bob, "/notifications")["items"][0]["comment"] == comment["id"]
    });
    eventually("the author is told of the comment", || kinds(&ada) == ["commented"]);
    assert_eq!((kinds(&bob).len(), kinds(&eve).len()), (2, 1));

    f.follow(&bob, &ada);
    f.follow(&bob, &eve);
    let by_eve = f.post(&eve, "by eve");
    eventually("bob has both posts", || f.home(&bob).len() == 2);
    f.put(&bob, "/users/eve/mute");
    assert_eq!((f.home(&bob), kinds(&bob).len()), (vec!["hi @bob @eve".to_owned()], 1));
    assert_eq!(
        f.get(&bob, "/users/eve")["you"],
        json!({"follow": true, "followed": false, "block": false, "mute": true})
    );
    assert_eq!(field(&f.get(&bob, "/mutes"), "handle"), ["eve"]);
    assert_eq!(texts(&f.get(&bob, "/users/eve/posts")), ["by eve"], "the profile stays readable");
    // Neither a delivery nor a rebuild brings back what she writes or shares, or what others share of hers.
    let [cyd] = f.create_users(["cyd"]);
    f.put(&eve, &format!("/posts/{}/share", f.post(&cyd, "by cyd")));
    f.put(&ada, &format!("/posts/{by_eve}/share"));
    f.post(&eve, "again");
    f.post(&ada, "last");
    eventually("the last post is delivered", || f.home(&bob).contains(&"last".to_owned()));
    assert_eq!(f.home(&bob).len(), 2);
    assert_eq!(f.request(None, "DELETE", "/operator/cache", &Value::Null).status, 204);
    assert_eq!(f.home(&bob).len(), 2);
    f.delete(&bob, "/users/eve/mute");
    assert_eq!((f.home(&bob).len(), kinds(&bob).len()), (5, 2));
    assert_eq!(f.request(Some(&bob), "PUT", "/users/me/mute", &Value::Null).status, 400);
}
