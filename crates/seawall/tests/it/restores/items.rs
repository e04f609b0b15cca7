//! Things that a client creates, reads and deletes. Each has a text that no other has.

use std::net::SocketAddr;

use seawall_testkit::http::Response;
use serde_json::{Value, json};

use crate::files::{MULTIPART, download, form};
use crate::harness::{Site, eventually, request};

/// A user of the release's sample.
pub(super) const FEED_USER: &str = "Bearer TczepHXtUA4.eE0aGG_Xdy5gpbevyRGWTAPWBDWfHELK";

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Kind {
    Key,
    Link,
    Object,
    ChatUser,
    /// A message with a file.
    Attachment,
    FeedUser,
    Post,
}

impl Kind {
    pub(super) const ALL: [Kind; 7] =
        [Kind::Key, Kind::Link, Kind::Object, Kind::ChatUser, Kind::Attachment, Kind::FeedUser, Kind::Post];

    /// The value of `--only` that restores it.
    pub(super) fn systems(self) -> &'static str {
        match self {
            Kind::Key => "registry",
            Kind::Link => "links",
            Kind::ChatUser | Kind::Attachment => "chat",
            Kind::Object | Kind::FeedUser | Kind::Post => "feed,graph",
        }
    }

    fn address(self, site: &Site) -> SocketAddr {
        match self {
            Kind::Key => site.registry,
            Kind::Link => site.links,
            Kind::Object => site.graph,
            Kind::ChatUser | Kind::Attachment => site.chat,
            Kind::FeedUser | Kind::Post => site.feed,
        }
    }
}

/// A user who posts, in a channel of their own.
#[derive(Default)]
pub(super) struct Author {
    pub(super) token: String,
    pub(super) guild: String,
    pub(super) channel: String,
}

#[derive(Debug)]
pub(super) struct Item {
    pub(super) kind: Kind,
    text: String,
    path: String,
    /// The `Authorization` of its user, if it has one.
    user: Option<String>,
}

impl Item {
    pub(super) fn create(kind: Kind, text: String, site: &Site, author: &Author) -> Item {
        let addr = kind.address(site);
        let post = |path, user, body| ok(call(addr, "POST", path, user, &body));
        let mut user = None;

        let path = match kind {
            Kind::Key => {
                ok(call(addr, "PUT", &format!("/v1/kv/{text}"), "", &json!(text)));
                format!("/v1/kv/{text}?raw")
            }
            Kind::Link => {
                post(
                    "/api/v1/links",
                    "",
                    json!({"url": format!("https://example.org/{text}"), "alias": text}),
                );
                format!("/api/v1/links/{text}")
            }
            Kind::Object => {
                let object = post("/v1/objects", "", json!({"type": "user", "fields": {"name": text}}));
                format!("/v1/objects/{}", field(&object, "id"))
            }
            Kind::ChatUser => {
                user = Some(field(&post("/api/admin/users", "", json!({"username": text})), "token"));
                "/api/v10/users/@me".to_owned()
            }
            Kind::Attachment => {
                user = Some(author.token.clone());
                let path = format!("/api/v10/channels/{}/messages", author.channel);
                let body = form(&[("content", &text)], &[("note.txt", text.as_bytes())]);
                let message = ok(send(addr, "POST", &path, &author.token, MULTIPART, &body));
                format!("{path}/{}", field(&message, "id"))
            }
            Kind::FeedUser => {
                let account = post("/api/v1/users", "", json!({"handle": text, "name": text}));
                user = Some(format!("Bearer {}", field(&account, "token")));
                "/api/v1/users/me".to_owned()
            }
            Kind::Post => {
                user = Some(FEED_USER.to_owned());
                format!(
                    "/api/v1/posts/{}",
                    field(&post("/api/v1/posts", FEED_USER, json!({"text": text})), "id")
                )
            }
        };
        Item { kind, text, path, user }
    }

    /// `operator` is the `Authorization` for what has no user, or empty.
    pub(super) fn exists(&self, site: &Site, operator: &str) -> bool {
        let addr = self.kind.address(site);
        if self.kind == Kind::Link {
            let response = call(addr, "HEAD", &format!("/{}", self.text), "", &Value::Null);
            assert!(matches!(response.status, 302 | 404 | 410), "{self:?}: {}", response.head);
            return response.header("location").is_some_and(|url| url.ends_with(&self.text));
        }

        let response = call(addr, "GET", &self.path, self.user.as_deref().unwrap_or(operator), &Value::Null);
        assert!(matches!(response.status, 200 | 401 | 404 | 410), "{self:?}: {}", response.text());
        if response.status != 200 {
            return false;
        }

        assert!(response.text().contains(&self.text), "{self:?} is now {}", response.text());
        if self.kind == Kind::Attachment {
            let url = &response.json()["attachments"][0]["url"];
            assert_eq!(download(addr, url).text(), self.text);
        }
        true
    }

    pub(super) fn delete(&self, site: &Site, operator: &str) -> Response {
        let addr = self.kind.address(site);
        let user = self.user.as_deref().unwrap_or(operator);
        match self.kind {
            Kind::ChatUser => call(addr, "POST", &format!("{}/delete", self.path), user, &json!({})),
            _ => call(addr, "DELETE", self.path.trim_end_matches("?raw"), user, &Value::Null),
        }
    }
}

pub(super) fn call(addr: SocketAddr, method: &str, path: &str, user: &str, body: &Value) -> Response {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    send(addr, method, path, user, "Content-Type: application/json", body.as_bytes())
}

/// Repeats the request while the system reopens its shards or limits the rate.
fn send(addr: SocketAddr, method: &str, path: &str, user: &str, content_type: &str, body: &[u8]) -> Response {
    let authorization = format!("Authorization: {user}");
    let mut headers = vec![content_type];
    headers.extend((!user.is_empty()).then_some(authorization.as_str()));

    let mut last: Option<Response> = None;
    eventually(&format!("{method} {path} is served"), || {
        let response = request(addr, method, path, "localhost", &headers, body);
        if response.status == 503 && last.is_none() {
            println!("{method} {path}: {}", response.text());
        }
        !matches!(last.insert(response).status, 429 | 503)
    });
    last.unwrap()
}

#[track_caller]
pub(super) fn ok(response: Response) -> Value {
    assert!((200..300).contains(&response.status), "{} {}", response.status, response.text());
    serde_json::from_slice(&response.body).unwrap_or_default()
}

#[track_caller]
pub(super) fn field(value: &Value, name: &str) -> String {
    value[name].as_str().unwrap_or_else(|| panic!("{value} has no {name}")).to_owned()
}
