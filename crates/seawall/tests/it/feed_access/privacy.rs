//! Locked accounts and private installations: what reaches a stranger.

use seawall_testkit::http::blocking::request;
use serde_json::{Value, json};

use super::blocks::{comment, post, put};
use super::rules::rules;
use super::{OPERATOR, Server, fill, string};
use crate::feed::texts;
use crate::harness::{assert_contains, eventually};

const SECRET: &str = "marmalade";

/// A post whose text and picture description are [`SECRET`].
pub(super) struct SecretPost {
    pub(super) id: String,
    pub(super) picture: String,
}

impl SecretPost {
    pub(super) fn new(server: &Server, token: &str) -> SecretPost {
        let header = format!("Authorization: Bearer {token}\r\n");
        let photo = include_bytes!("../files/photo.jpg");
        let picture = request(server.up.site.feed, "POST", "/api/v1/pictures", &header, photo).json();

        let content =
            json!({"text": format!("{SECRET} @eve"), "pictures": [{"id": picture["id"], "alt": SECRET}]});
        let id = string(&server.ok(token, "POST /api/v1/posts", &content)["id"]);
        SecretPost { id, picture: string(&picture["thumbnail_url"]) }
    }

    /// The requests that show the post or its picture, of all that read.
    pub(super) fn shown_by(&self, server: &Server, token: &str) -> Vec<String> {
        let mut routes = Vec::new();
        for rule in rules().filter(|rule| rule.route.starts_with("GET")) {
            routes.extend(["ada", "bob"].map(|handle| {
                fill(rule.route, |parameter| match parameter {
                    "who" | "user" => handle.to_owned(),
                    "id" => self.id.clone(),
                    _ => parameter.split('=').nth(1).unwrap_or("1").to_owned(),
                })
            }));
        }
        routes.dedup();
        routes.retain(|route| {
            let response = server.send(token, route);
            response.text().contains(SECRET) || response.text().contains(&format!("\"{}\"", self.id))
        });

        if self.picture_caching(server, token).is_some() {
            routes.push("picture".to_owned());
        }
        routes
    }

    /// The `Cache-Control` of the picture, if it is served.
    pub(super) fn picture_caching(&self, server: &Server, token: &str) -> Option<String> {
        let response = server.send(token, &format!("GET {}", self.picture));
        assert!(matches!(response.status, 200 | 404), "{}", response.head);
        (response.status == 200).then(|| response.header("cache-control").unwrap().to_owned())
    }
}

pub(super) fn notified(server: &Server, token: &str, kind: &str) -> usize {
    let page = server.get(token, "/notifications");
    page["items"].as_array().unwrap().iter().filter(|item| item["kind"] == kind).count()
}

fn set_locked(server: &Server, token: &str, is_locked: bool) {
    server.ok(token, "PATCH /api/v1/users/me", &json!({"locked": is_locked}));
}

#[test]
fn locked_post_reaches_no_stranger() {
    let server = Server::start(&[]);
    let [ada, bob, eve] = ["ada", "bob", "eve"].map(|handle| server.sign_up(handle));
    let secret = SecretPost::new(&server, &ada);
    put(&server, &bob, "/users/ada/follow");
    put(&server, &bob, &format!("/posts/{}/share", secret.id));
    put(&server, &eve, "/users/bob/follow");
    comment(&server, &bob, &secret.id, &format!("{SECRET}, @eve"));
    eventually("eve is notified", || notified(&server, &eve, "mentioned") == 2);

    // This also fills every cache.
    let open = secret.shown_by(&server, &eve);
    for route in ["GET /api/v1/home", "GET /@bob", "GET /find", "GET /api/v1/notifications", "picture"] {
        assert!(open.iter().any(|shown| shown == route), "{route} is not in {open:?}");
    }
    assert!(secret.picture_caching(&server, "").unwrap().starts_with("public"));

    set_locked(&server, &ada, true);
    put(&server, &eve, "/users/ada/follow");
    for stranger in ["", eve.as_str()] {
        assert_eq!(secret.shown_by(&server, stranger), [""; 0]);
    }
    assert_eq!(secret.picture_caching(&server, &bob).unwrap(), "private, no-cache");
    let unannounced = post(&server, &ada, "not for @eve");
    assert_eq!(server.send(&bob, &format!("PUT /api/v1/posts/{unannounced}/share")).status, 403);

    eventually("ada is asked", || notified(&server, &ada, "follow_requested") == 1);
    assert_eq!(server.get(&ada, "/follow-requests")["items"][0]["handle"], "eve");
    put(&server, &ada, "/followers/eve");
    assert_eq!(texts(&server.get(&eve, "/home")).len(), 2);
    assert_eq!(server.get(&ada, "/follow-requests"), json!({"items": []}));
    eventually("eve is told", || notified(&server, &eve, "follow_approved") == 1);
    assert_eq!(notified(&server, &eve, "mentioned"), 2);

    server.ok(&ada, "DELETE /api/v1/followers/eve", &Value::Null);
    server.call(&ada, "POST /me", &json!({"name": "From a page that predates the lock"}));
    assert_eq!(secret.shown_by(&server, &eve), [""; 0]);

    set_locked(&server, &ada, false);
    assert_eq!(texts(&server.get("", "/users/ada/posts")).len(), 2);
}

#[test]
fn private_installation_shows_nothing_without_a_login() {
    let mut server = Server::start(&[]);
    let [ada, bob] = ["ada", "bob"].map(|handle| server.sign_up(handle));
    let secret = SecretPost::new(&server, &ada);
    server.ok(&ada, "PATCH /api/v1/users/me", &json!({"name": SECRET}));
    put(&server, &bob, "/users/ada/follow");
    assert!(secret.shown_by(&server, "").contains(&"GET /api/v1/users/bob/follows".to_owned()));

    server.settings.extend(["feed.private=true", "feed.sign_up=invite"].map(str::to_owned));
    server.restart();

    for stranger in ["", "forged"] {
        assert_eq!(secret.shown_by(&server, stranger), [""; 0]);
    }
    assert_eq!(server.send("", "GET /api/v1/users/nobody").status, 401, "nor which handles exist");
    assert_eq!(texts(&server.get(&bob, "/users/ada/posts")).len(), 1);
    assert_eq!(secret.picture_caching(&server, &bob).unwrap(), "private, no-cache");

    let invite = string(&server.ok(OPERATOR, "POST /api/v1/operator/invites", &Value::Null)["path"]);
    assert_eq!(server.send("", &format!("GET {invite}")).status, 200);

    assert_eq!(server.send("", "GET /@ada").header("location"), Some("/login?next=%2F%40ada"));
    for (next, expected) in
        [("%2F%40ada", "/@ada"), ("//a", "/"), ("/%5Ca", "/"), ("/%09/a", "/"), ("http:a", "/")]
    {
        let response = server.call("", &format!("POST /login?next={next}"), &json!({"token": bob}));
        assert_eq!(response.header("location"), Some(expected), "{next}");
    }
}

#[test]
fn profile_page_offers_waiting_requests_and_explains_a_block() {
    let server = Server::start(&[]);
    let [ada, bob] = ["ada", "bob"].map(|handle| server.sign_up(handle));
    post(&server, &ada, "hello");
    assert!(!server.send(&ada, "GET /@me").text().contains("Follow requests"));

    server.ok(&ada, "PATCH /api/v1/users/me", &json!({"locked": true}));
    put(&server, &bob, "/users/ada/follow");
    server.ok(&ada, "PATCH /api/v1/users/me", &json!({"locked": false}));
    eventually("the request is offered", || server.send(&ada, "GET /@me").text().contains("Follow requests"));

    put(&server, &ada, "/users/bob/block");
    assert_contains(server.send(&ada, "GET /@bob").text(), &["You block this account"]);
    assert_contains(server.send(&bob, "GET /@ada").text(), &["No posts to show."]);
}
