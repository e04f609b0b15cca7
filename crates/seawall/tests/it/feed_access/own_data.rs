//! A user's lists, avatar, export and account deletion.

use std::collections::BTreeMap;
use std::io::{Cursor, Read};

use seawall_testkit::http::Response;
use seawall_testkit::http::blocking::request;
use seawall_testkit::webdriver::{Driver, ENTER};
use seawall_testkit::{layout, needs};
use serde_json::{Value, json};

use super::blocks::{comment, post, put};
use super::privacy::SecretPost;
use super::{OPERATOR, PASSWORD, Server, string};
use crate::feed::texts;
use crate::files::{PHOTO_PATH, SVG};
use crate::harness::eventually;

const PHOTO: &[u8] = include_bytes!("../files/photo.jpg");

/// The files of an export.
pub(super) fn unzip(response: &Response) -> BTreeMap<String, Vec<u8>> {
    assert_eq!(response.status, 200, "{response:?}");
    let mut archive = zip::ZipArchive::new(Cursor::new(&response.body)).unwrap();
    let mut files = BTreeMap::new();
    for index in 0..archive.len() {
        let mut file = archive.by_index(index).unwrap();
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes).unwrap();
        files.insert(String::from_utf8_lossy(file.name_raw()).into_owned(), bytes);
    }
    files
}

fn put_avatar(server: &Server, token: &str, bytes: &[u8]) -> Response {
    let header = format!("Authorization: Bearer {token}\r\n");
    request(server.up.site.feed, "PUT", "/api/v1/users/me/avatar", &header, bytes)
}

fn new_avatar(server: &Server, token: &str) -> String {
    string(&put_avatar(server, token, PHOTO).json()["avatar_url"])
}

fn lock(server: &Server, token: &str) {
    server.ok(token, "PATCH /api/v1/users/me", &json!({"locked": true}));
}

#[test]
fn avatar_is_as_public_as_its_account() {
    let mut server = Server::start(&[]);
    let [ada, bob, eve] = ["ada", "bob", "eve"].map(|handle| server.sign_up(handle));
    let statuses = |server: &Server, url: &str| {
        ["", eve.as_str(), bob.as_str()].map(|token| server.send(token, &format!("GET {url}")).status)
    };
    put(&server, &bob, "/users/ada/follow");
    let own = post(&server, &ada, "mine");
    let public = post(&server, &bob, "public");
    comment(&server, &ada, &public, "hello");

    let replaced = new_avatar(&server, &ada);
    let avatar = new_avatar(&server, &ada);
    assert_eq!(put_avatar(&server, &ada, SVG).status, 422);
    assert_eq!(server.get("", &format!("/posts/{own}"))["author"]["avatar_url"], avatar);
    assert_eq!([statuses(&server, &replaced), statuses(&server, &avatar)], [[404; 3], [200; 3]]);

    lock(&server, &ada);
    assert_eq!(statuses(&server, &avatar), [404, 404, 200]);
    for path in ["/@ada", "/api/v1/people?q=ada", &format!("/post/{public}")] {
        let is_named = |token: &str| server.send(token, &format!("GET {path}")).text().contains(&avatar);
        assert_eq!([is_named(&eve), is_named(&bob), is_named(&ada)], [false, true, true], "{path}");
    }

    put(&server, OPERATOR, "/operator/moderators/eve");
    assert_eq!(statuses(&server, &avatar), [404, 404, 200]);
    server.ok(&bob, "POST /api/v1/users/ada/report", &Value::Null);
    assert_eq!(server.get(&eve, "/moderation/reports")["items"][0]["user"]["avatar_url"], avatar);
    assert_eq!(statuses(&server, &avatar), [404, 200, 200]);
    server.ok(&eve, "DELETE /api/v1/moderation/users/ada/avatar", &Value::Null);
    assert_eq!(statuses(&server, &avatar), [404; 3]);

    let avatar = new_avatar(&server, &ada);
    server.ok(OPERATOR, "PUT /api/v1/operator/suspensions/ada", &Value::Null);
    assert_eq!(statuses(&server, &avatar), [404; 3]);

    let avatar = new_avatar(&server, &bob);
    server.settings.extend(["feed.private=true", "feed.sign_up=invite"].map(str::to_owned));
    server.restart();
    assert_eq!(statuses(&server, &avatar), [404, 200, 200]);

    server.ok(&bob, "DELETE /api/v1/users/me/avatar", &Value::Null);
    assert_eq!(statuses(&server, &avatar), [404; 3]);
}

#[test]
fn lists_and_export_have_the_users_data_and_no_locked_post() {
    let server = Server::start(&[]);
    let [ada, bob, _] = ["ada", "bob", "eve"].map(|handle| server.sign_up(handle));
    let avatar = new_avatar(&server, &ada);
    let own = SecretPost::new(&server, &ada);
    // More than one page of the list.
    for index in 0..100 {
        post(&server, &ada, &index.to_string());
    }
    let [first, second] = ["by bob 1", "by bob 2"].map(|text| post(&server, &bob, text));
    comment(&server, &bob, &own.id, "by bob 3");
    comment(&server, &ada, &first, "\"Grüße\"\n🌊");
    server.ok(&ada, &format!("PUT /api/v1/posts/{first}/reaction"), &json!({"reaction": "wow"}));
    server.ok(&ada, &format!("POST /api/v1/posts/{first}/report"), &json!({"note": "rude"}));
    server.ok(&bob, "POST /api/v1/users/ada/report", &json!({"note": "by bob 4"}));
    put(&server, &bob, "/users/ada/follow");
    for path in ["/users/eve/block", &format!("/posts/{second}/hide"), &format!("/posts/{first}/hide")] {
        put(&server, &ada, path);
    }

    assert_eq!(server.get(&ada, "/blocks")["items"][0]["handle"], "eve");
    assert_eq!(server.send(&bob, "GET /@ada/blocks").status, 404);
    let page = server.get(&ada, "/hidden?limit=1");
    assert_eq!(texts(&page), ["by bob 1"]);
    assert_eq!(texts(&server.get(&ada, &format!("/hidden?after={}", string(&page["next"])))), ["by bob 2"]);
    lock(&server, &bob);
    assert_eq!(server.get(&ada, "/hidden"), json!({"items": []}));

    let files = unzip(&server.send(&ada, "POST /api/v1/users/me/export"));
    let list = |name: &str| serde_json::from_slice::<Vec<Value>>(&files[name]).unwrap();
    for (name, count, field, value) in [
        ("posts.json", 101, "text", "99"),
        ("comments.json", 1, "text", "\"Grüße\"\n🌊"),
        ("reactions.json", 1, "reaction", "wow"),
        ("hidden.json", 2, "post", first.as_str()),
        ("followers.json", 1, "handle", "bob"),
        ("blocks.json", 1, "handle", "eve"),
        ("reports.json", 1, "note", "rude"),
    ] {
        assert_eq!(list(name).len(), count, "{name}");
        assert_eq!(list(name)[0][field], value, "{name}");
    }
    assert!(list("mutes.json").is_empty());
    assert!(files.values().all(|bytes| !String::from_utf8_lossy(bytes).contains("by bob")));
    assert_eq!(files["avatar.png"], server.send("", &format!("GET {avatar}")).body);
    assert!(files[&string(&list("posts.json")[100]["pictures"][0]["file"])].ends_with(b"\xff\xd9"));
}

#[test]
fn suspended_user_can_export_and_delete() {
    let server = Server::start(&[]);
    for (handle, export, delete, fields) in [
        ("ada", "POST /api/v1/users/me/export", "DELETE /api/v1/users/me", Value::Null),
        ("bob", "POST /me/export", "POST /me/delete", json!({"confirmation": "bob"})),
    ] {
        let token = server.sign_up(handle);
        post(&server, &token, "mine");
        put(&server, OPERATOR, &format!("/operator/suspensions/{handle}"));
        assert_eq!(server.call(&token, "POST /me/avatar", &json!({"do": "remove"})).status, 403);

        assert!(String::from_utf8_lossy(&unzip(&server.send(&token, export))["posts.json"]).contains("mine"));
        server.call(&token, delete, &fields);
        assert_eq!(server.send(&token, "GET /api/v1/users/me").status, 401);
        assert_eq!(server.try_sign_up(handle).status, 409);
    }
}

#[test]
fn deletion_needs_the_password_or_else_the_handle() {
    let server = Server::start(&[]);
    let [ada, bob] = ["ada", "bob"].map(|handle| server.sign_up(handle));
    server.call(&ada, "POST /account", &json!({"do": "password", "password": PASSWORD}));

    for (token, input, status) in [
        (&ada, "", 400),
        (&ada, "ada", 403),
        (&bob, "", 400),
        (&bob, "ada", 400),
        (&bob, " @Bob", 200),
        (&ada, PASSWORD, 200),
    ] {
        let response = server.call(token, "POST /me/delete", &json!({"confirmation": input}));
        assert_eq!(response.status, status, "{input}");
        assert_eq!(server.send(token, "GET /api/v1/users/me").status == 401, status == 200, "{input}");
    }
}

#[test]
fn user_manages_their_data_in_the_browser() {
    needs!(CHROMIUM, AXE);
    let server = Server::start(&[]);
    let [ada, bob, _] = ["ada", "bob", "eve"].map(|handle| server.sign_up(handle));
    server.call(&ada, "POST /account", &json!({"do": "password", "password": PASSWORD}));
    new_avatar(&server, &bob);
    put(&server, &ada, &format!("/posts/{}/hide", post(&server, &bob, "<b>dull")));
    put(&server, &ada, "/users/eve/block");

    let site = &server.up.site;
    let driver = Driver::start(&site.dir);
    let window = driver.open(1280, 800);
    let origin = format!("http://{}", site.feed);
    window.devtools("Network.setCookie", &json!({"name": "seawall_feed", "value": ada, "url": origin}));
    window.devtools("Browser.setDownloadBehavior", &json!({"behavior": "allow", "downloadPath": site.dir}));
    let check = |name: &str| {
        eventually("the page is loaded", || window.script("return document.readyState") == "complete");
        layout::check(&window, &format!("feed-{name}"));
        window.assert_accessible();
    };
    let open = |name: &str, heading: &str| {
        window.navigate(&format!("{origin}/account"));
        window.click(&format!("#pages [href$={name}]"));
        window.wait_for_text("h1", heading);
        check(name);
    };

    window.navigate(&format!("{origin}/@me"));
    window.click(".edit summary");
    window.type_text(".avatar [type=file]", PHOTO_PATH);
    window.click(".avatar button");
    window.wait_for_text(".face img", "");
    window.click(".edit summary");
    check("avatar");
    window.click(".avatar [value=remove]");
    window.wait_for_text(".face.big", "A");

    open("blocks", "Blocked");
    window.click(".one button");
    window.wait_for_text(".empty", "No users");

    open("hidden", "Hidden");
    window.wait_for_text(".post .text", "<b>dull");
    window.click(".choices button");
    window.wait_for_text("#toast", "no longer hidden");
    assert_eq!(server.get(&ada, "/hidden"), json!({"items": []}));

    open("export", "Export");
    // `click` would wait for a new page.
    window.script("document.querySelector('.sheet button').click()");
    eventually("the export is saved", || site.dir.join("feed-ada.zip").exists());

    open("delete", "Delete");
    window.type_text("[name=confirmation]", &format!("{PASSWORD}{ENTER}"));
    window.wait_for_text("h1", "Your account is deleted");
    assert_eq!(server.send("", "GET /@ada").status, 404);
}
