//! A restore of an earlier moment keeps the later revocations of users' credentials.

use serde_json::{Value, json};

use super::fixture::Fixture;
use super::items::{call, field, ok};
use crate::compat::log_in;
use crate::harness::{Site, assert_exit, json_of, seawall, trimmed_stdout};

/// One of each kind, all under one name.
pub(crate) struct Credentials {
    name: &'static str,
    chat_user: String,
    chat_token: String,
    webhook: String,
    feed_token: String,
    /// The path of a post whose author is to lock their account.
    post: String,
    /// The tokens of its followers: one to be removed, one to be blocked, and one that stays.
    followers: [String; 3],
    /// Of a feed account that is to be suspended.
    spammer_token: String,
    /// One is to be revoked, and one to be rotated.
    links_keys: [String; 2],
}

impl Credentials {
    pub(crate) fn issue(site: &Site, name: &'static str) -> Credentials {
        let user = ok(call(site.chat, "POST", "/api/admin/users", "", &json!({"username": name})));
        let chat_token = field(&user, "token");
        let create = |path: &str| ok(call(site.chat, "POST", path, &chat_token, &json!({"name": name})));
        let guild = field(&create("/api/v10/guilds"), "id");
        let channel = field(&create(&format!("/api/v10/guilds/{guild}/channels")), "id");
        let webhook = create(&format!("/api/v10/channels/{channel}/webhooks"));

        let account =
            ok(call(site.feed, "POST", "/api/v1/users", "", &json!({"handle": name, "name": name})));
        let feed_token = format!("Bearer {}", field(&account, "token"));
        let post = ok(call(site.feed, "POST", "/api/v1/posts", &feed_token, &json!({"text": name})));
        let followers = ["gone", "blocked", "stays"].map(|role| add_follower(site, name, &feed_token, role));
        let spammer = json!({"handle": format!("{name}_spam"), "name": name});
        let spammer = ok(call(site.feed, "POST", "/api/v1/users", "", &spammer));
        Credentials {
            name,
            chat_user: field(&user["user"], "id"),
            chat_token,
            webhook: format!("/api/v10/webhooks/{}/{}", field(&webhook, "id"), field(&webhook, "token")),
            feed_token,
            post: format!("/api/v1/posts/{}", field(&post, "id")),
            followers,
            spammer_token: format!("Bearer {}", field(&spammer, "token")),
            links_keys: [0, 1]
                .map(|index| format!("Bearer {}", keys(site, &["create", &format!("{name}{index}")]))),
        }
    }

    pub(crate) fn revoke(&self, site: &Site) {
        let Credentials { name, chat_user, .. } = self;
        ok(call(site.chat, "DELETE", &self.webhook, "", &Value::Null));
        ok(call(site.chat, "POST", &format!("/api/admin/users/{chat_user}/token"), "", &json!({})));
        ok(call(site.feed, "PATCH", "/api/v1/users/me", &self.feed_token, &json!({"locked": true})));
        ok(call(
            site.feed,
            "DELETE",
            &format!("/api/v1/followers/{name}_gone"),
            &self.feed_token,
            &Value::Null,
        ));
        ok(call(
            site.feed,
            "PUT",
            &format!("/api/v1/users/{name}_blocked/block"),
            &self.feed_token,
            &Value::Null,
        ));
        self.change_blocks(site);
        deactivate(site, name);
        ok(call(site.feed, "PUT", &format!("/api/v1/operator/suspensions/{name}_spam"), "", &Value::Null));
        keys(site, &["revoke", &format!("{name}0"), "--yes"]);
        keys(site, &["rotate", &format!("{name}1")]);
    }

    /// The follower that stays blocks the other two, and then unblocks one and removes the other.
    fn change_blocks(&self, site: &Site) {
        let name = self.name;
        for (method, path) in [
            ("PUT", format!("/api/v1/users/{name}_gone/block")),
            ("PUT", format!("/api/v1/users/{name}_blocked/block")),
            ("DELETE", format!("/api/v1/users/{name}_gone/block")),
            ("DELETE", format!("/api/v1/followers/{name}_blocked")),
        ] {
            ok(call(site.feed, method, &path, &self.followers[2], &Value::Null));
        }
    }

    #[track_caller]
    pub(crate) fn assert_valid(&self, site: &Site, is_valid: bool) {
        let requests = [
            (site.chat, self.webhook.as_str(), ""),
            (site.chat, "/api/v10/users/@me", &self.chat_token),
            (site.feed, "/api/v1/users/me", &self.feed_token),
            (site.feed, "/api/v1/users/me", &self.spammer_token),
            (site.feed, &self.post, ""),
            (site.links, "/api/v1/links", &self.links_keys[0]),
            (site.links, "/api/v1/links", &self.links_keys[1]),
        ];
        let statuses = requests.map(|(addr, path, user)| call(addr, "GET", path, user, &Value::Null).status);
        assert_eq!(
            statuses,
            if is_valid { [200; 7] } else { [404, 401, 401, 403, 404, 401, 401] },
            "{}",
            self.name
        );

        let read_post = |token: &String| call(site.feed, "GET", &self.post, token, &Value::Null).status;
        let expected = if is_valid { [200; 3] } else { [404, 404, 200] };
        assert_eq!(self.followers.each_ref().map(read_post), expected, "{}", self.name);

        let blocks = ok(call(site.feed, "GET", "/api/v1/blocks", &self.followers[2], &Value::Null));
        let blocked: Vec<String> =
            blocks["items"].as_array().unwrap().iter().map(|user| field(user, "handle")).collect();
        let expected = if is_valid { Vec::new() } else { vec![format!("{}_blocked", self.name)] };
        assert_eq!(blocked, expected);
    }
}

/// Returns its token. It has an earlier removal, which a restore must not repeat.
fn add_follower(site: &Site, author: &str, author_token: &str, role: &str) -> String {
    let handle = format!("{author}_{role}");
    let account = ok(call(site.feed, "POST", "/api/v1/users", "", &json!({"handle": handle, "name": role})));
    let token = format!("Bearer {}", field(&account, "token"));

    ok(call(site.feed, "DELETE", &format!("/api/v1/followers/{handle}"), author_token, &Value::Null));
    ok(call(site.feed, "PUT", &format!("/api/v1/users/{author}/follow"), &token, &Value::Null));
    token
}

fn keys(site: &Site, args: &[&str]) -> String {
    trimmed_stdout(&seawall(&[&["links", "--addr", &site.links.to_string(), "keys"], args].concat()))
}

fn deactivate(site: &Site, handle: &str) {
    ok(call(site.feed, "POST", &format!("/api/v1/operator/users/{handle}/deactivate"), "", &json!({})));
}

#[test]
fn later_revocations_survive_and_unknown_ones_are_reported() {
    const PASSWORD: &str = "seven herons at low tide";
    let mut fixture = Fixture::new();
    let [first, second] = ["first", "second"].map(|name| Credentials::issue(&fixture.site, name));
    let snapshot = field(&json_of(&fixture.run_on_data(&["backup", "run", "--json"])), "id");
    let restore = ["restore", "--snapshot", &snapshot];

    first.revoke(&fixture.site);
    deactivate(&fixture.site, "zephyrine");
    ok(call(fixture.site.feed, "DELETE", "/api/v1/operator/users/second", "", &Value::Null));
    fixture.wait_until_archived();
    fixture.stop();

    fixture.rename("data", "old");
    let notices = ["links: credentials that stay revoked", "warning: feed: credentials that are valid again"];
    assert_exit(&fixture.run_on_data(&restore), 0, &notices);
    fixture.start(&[]);
    first.assert_valid(&fixture.site, false);
    second.assert_valid(&fixture.site, true);
    assert_eq!(log_in(fixture.site.feed, "zephyrine", PASSWORD), None);
    assert!(log_in(fixture.site.chat, "quillon", PASSWORD).is_some());
    fixture.wait_until_archived();
    fixture.stop();

    // Only the directory knows of these.
    fixture.start(&["--set", "backup.url="]);
    second.revoke(&fixture.site);
    fixture.stop();
    let output = fixture.run_on_data(&[&restore[..], &["--only", "links,chat,feed,graph"]].concat());
    assert_exit(&output, 0, &["as in the replaced data"]);
    fixture.start(&[]);
    first.assert_valid(&fixture.site, false);
    second.assert_valid(&fixture.site, false);
    fixture.stop();

    fixture.rename("data", "older");
    assert_exit(&fixture.run_on_data(&[&restore[..], &["--undo-revocations"]].concat()), 0, &[]);
    fixture.start(&[]);
    first.assert_valid(&fixture.site, true);
    assert!(log_in(fixture.site.feed, "zephyrine", PASSWORD).is_some());
}
