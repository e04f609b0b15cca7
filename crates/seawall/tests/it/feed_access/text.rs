//! Awkward but ordinary text in every text field and path parameter round-trips, or is refused by name.

use std::cell::Cell;

use seawall_drill::block_on;
use seawall_testkit::http::Response;
use seawall_testkit::http::blocking::request;
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use seawall_testkit::text::{Sample, percent_encoded, samples};
use serde_json::{Value, json};

use super::{OPERATOR, PASSWORD, Server, between, fill, seed, string};
use crate::files::PHOTO_PATH;

const SITE: &str = "https://example.org/";

#[test]
fn text_round_trips_or_is_refused_on_sqlite() {
    Writer::start(&[]).check_all();
}

#[test]
fn text_round_trips_or_is_refused_on_postgres() {
    needs!(POSTGRES);
    let database = block_on(Cluster::start_new(&[])).unwrap().unwrap();
    Writer::start(&[format!("store.url={}", database.url())]).check_all();
}

#[test]
fn lower_limit_of_the_graphs_schema_is_reported_by_field() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, seawall_graph::schema::Schema::built_in().text().replace("max = 100 ", "max = 5 "))
        .unwrap();
    let server = Server::start(&[format!("graph.schema={}", file.path().display())]);

    assert_refused("sign-up", &server.try_sign_up("lovelace"), &["`name` takes at most 5 characters"]);
}

/// Requires a 4xx whose message has one of `names`.
#[track_caller]
fn assert_refused(route: &str, response: &Response, names: &[&str]) {
    assert!((400..500).contains(&response.status), "{route}: {response:?}");
    let message = match response.text() {
        json if json.starts_with('{') => string(&response.json()["error"]["message"]),
        page if page.contains("role=\"alert\"") => between(page, "role=\"alert\"", "</"),
        page => between(page, "<h1", "</"),
    };
    assert!(
        names.iter().any(|name| message.to_lowercase().contains(name)),
        "{route}: no {names:?} in {message}"
    );
}

/// A user with a post.
struct Writer {
    server: Server,
    token: String,
    post: String,
}

impl Writer {
    fn start(settings: &[String]) -> Writer {
        let server = Server::start(settings);
        let token = server.sign_up("ada");
        let post = string(&server.ok(&token, "POST /api/v1/posts", &json!({"text": "hello"}))["id"]);
        Writer { server, token, post }
    }

    fn check_all(&self) {
        self.check_profiles();
        self.check_posts();
        self.check_pictures();
        self.check_lookups();
        self.check_paths();
    }

    fn call(&self, route: &str, fields: &Value) -> Response {
        let token = match route {
            _ if route.contains("/operator/") => OPERATOR,
            "POST /join" | "POST /login" => "",
            _ => &self.token,
        };
        self.server.call(token, &route.replace("{id}", &self.post), fields)
    }

    fn get(&self, path: &str) -> Value {
        self.server.get(&self.token, &path.replace("{id}", &self.post))
    }

    /// Sends each sample in the body that `fields` makes of it, and compares it with what `stored` reads back.
    fn check_field(
        &self,
        route: &str,
        name: &str,
        limit: usize,
        fields: impl Fn(&str) -> Value,
        stored: impl Fn() -> Value,
    ) {
        let prefix = if name == "url" { SITE } else { "" };
        for sample in samples(seed(), limit - prefix.len()) {
            let text = format!("{prefix}{}", sample.text);
            let response = self.call(route, &fields(&text));
            if response.status >= 400 {
                assert!(!sample.is_plain, "{route} refuses a plain {name}: {response:?}");
                assert_refused(route, &response, &[name]);
                continue;
            }

            assert!(!sample.is_too_long, "{route} accepts a long {name}");
            let text = text.replace("\r\n", "\n");
            assert_eq!(stored()[name], text, "{route}");
        }
    }

    fn check_profiles(&self) {
        let count = Cell::new(0);
        let handle = || format!("user{}", count.replace(count.get() + 1) + 1);
        let newest = || self.get(&format!("/users/user{}", count.get()));
        for route in ["POST /api/v1/users", "POST /api/v1/operator/users", "POST /signup"] {
            self.check_field(route, "name", 100, |text| json!({"handle": handle(), "name": text}), newest);
        }
        let form = |text: &str| json!({"name": handle(), "display_name": text, "password": PASSWORD});
        self.check_field("POST /join", "name", 100, form, newest);

        let own = || self.get("/users/me");
        for route in ["PATCH /api/v1/users/me", "POST /me"] {
            self.check_field(route, "name", 100, |text| json!({"name": text}), own);
            self.check_field(route, "about", 2_000, |text| json!({"name": "Ada", "about": text}), own);
        }
    }

    fn check_posts(&self) {
        // The edits come first, while theirs is the newest post.
        let newest = || self.get("/users/me/posts?limit=1")["items"][0].clone();
        for route in ["PATCH /api/v1/posts/{id}", "POST /post/{id}/edit", "POST /api/v1/posts", "POST /post"]
        {
            self.check_field(route, "text", 5_000, |text| json!({"text": text}), newest);
            self.check_field(route, "url", 2_048, |text| json!({"text": "look", "url": text}), newest);
        }

        let newest = || self.get("/posts/{id}/comments?limit=1")["items"][0].clone();
        for route in ["POST /api/v1/posts/{id}/comments", "POST /post/{id}/comment"] {
            self.check_field(route, "text", 2_000, |text| json!({"text": text}), newest);
        }

        let longest =
            json!({"text": "🌊".repeat(5_000), "url": SITE.to_owned() + &"🌊".repeat(2_048 - SITE.len())});
        assert_eq!(self.call("POST /post", &longest).status, 303, "all fields at their limits together");

        for page in ["GET /", "GET /@ada", "GET /post/{id}", "GET /find"] {
            assert_eq!(self.call(page, &Value::Null).status, 200, "{page}");
        }
    }

    fn check_pictures(&self) {
        let header = format!("Authorization: Bearer {}\r\n", self.token);
        let photo = std::fs::read(PHOTO_PATH).unwrap();
        let picture = request(self.server.up.site.feed, "POST", "/api/v1/pictures", &header, &photo).json();

        let fields = |text: &str| json!({"pictures": [{"id": picture["id"], "alt": text}]});
        let stored = || self.get("/posts/{id}")["pictures"][0].clone();
        self.check_field("PATCH /api/v1/posts/{id}", "alt", 1_500, fields, stored);
    }

    /// Text that is looked up or parsed, and not stored.
    fn check_lookups(&self) {
        for sample in samples(seed(), 100) {
            let text = &sample.text;
            for (route, fields, name) in [
                ("POST /api/v1/users", json!({"handle": text, "name": "A"}), "handle"),
                ("POST /signup", json!({"handle": text}), "handle"),
                ("POST /login", json!({"name": text, "password": text}), "handle"),
                ("POST /login", json!({"token": text}), "token"),
                ("POST /api/v1/posts", json!({"pictures": [{"id": text}]}), "pictures"),
                ("POST /api/v1/operator/models", json!({"model": text}), "model"),
            ] {
                assert_refused(route, &self.call(route, &fields), &[name]);
            }

            for list in ["home", "notifications", "users/ada/posts", "operator/users"] {
                let route = format!("GET /api/v1/{list}?after={}", percent_encoded(text));
                assert_refused(&route, &self.call(&route, &Value::Null), &["after"]);
            }

            for search in ["GET /api/v1/people", "GET /find"] {
                let response = self.call(&format!("{search}?q={}", percent_encoded(text)), &Value::Null);
                if sample.is_too_long {
                    assert_refused(search, &response, &["q:"]);
                } else {
                    assert_eq!(response.status, 200, "{search} for {text:?}");
                }
            }
        }
    }

    fn check_paths(&self) {
        self.server.ok(OPERATOR, "PUT /api/v1/operator/moderators/ada", &Value::Null);
        for template in self.server.routes() {
            for parameter in template.split(['{', '}']).skip(1).step_by(2) {
                for sample in samples(seed(), 30) {
                    self.check_path(&template, parameter, &sample);
                }
            }
        }
    }

    fn check_path(&self, template: &str, parameter: &str, sample: &Sample) {
        let route = fill(template, |name| match name {
            _ if name == parameter => percent_encoded(&sample.text),
            "user" => "ada".to_owned(),
            "action" => "follows".to_owned(),
            _ => self.post.clone(),
        });
        let names: &[&str] = match parameter {
            "who" | "user" => &["user"],
            "id" | "comment" | "report" => &["an id"],
            "action" if template.contains("/moderation/") => &["name one account"],
            "code" => &["link", "invite"],
            _ => &["page", "file"],
        };
        assert_refused(&route, &self.call(&route, &Value::Null), names);
    }
}
