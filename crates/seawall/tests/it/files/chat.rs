//! Attachments and avatars.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use seawall_testkit::http::Response;
use seawall_testkit::http::receiver::Receiver;
use seawall_testkit::needs;
use seawall_testkit::servers::seaweedfs::{BUCKET, SeaweedFs};
use serde_json::{Value, json};

use super::{BOMB, MULTIPART, PHOTO, SVG, download, form, is_photo, let_an_hour_pass, path_of, stored};
use crate::chat_server::{ChatServer, string};
use crate::harness::{CHAT_NO_SHEDDING, Site, eventually, http_get, request, seawall, stdout_of};

pub(super) const UNLIMITED: [&str; 6] = [
    "--set",
    "chat.rates.messages.burst=1000",
    "--set",
    "chat.rates.changes.burst=1000",
    "--set",
    "chat.rates.global.burst=1000",
];

pub(super) struct Member<'a> {
    chat: &'a ChatServer,
    authorization: String,
}

impl Member<'_> {
    pub(super) fn new<'a>(chat: &'a ChatServer, token: &str) -> Member<'a> {
        Member { chat, authorization: format!("Authorization: {token}") }
    }

    fn request(&self, method: &str, path: &str, content_type: &str, body: &[u8]) -> Response {
        request(
            self.chat.addr,
            method,
            &format!("/api/v10{path}"),
            "localhost",
            &[&self.authorization, content_type],
            body,
        )
    }

    #[track_caller]
    pub(super) fn call(&self, method: &str, path: &str, body: &Value) -> Value {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let response = self.request(method, path, "Content-Type: application/json", body.as_bytes());
        assert!((200..300).contains(&response.status), "{method} {path}: {response:?}");
        serde_json::from_slice(&response.body).unwrap_or_default()
    }

    pub(super) fn send(&self, channel: &str, payload: &Value, files: &[(&str, &[u8])]) -> Response {
        let body = form(&[("payload_json", &payload.to_string())], files);
        self.request("POST", &format!("/channels/{channel}/messages"), MULTIPART, &body)
    }

    /// Returns the URL of a new file.
    #[track_caller]
    fn send_note(&self, channel: &str) -> Value {
        let url =
            self.send(channel, &json!({}), &[("note.txt", b"a note")]).json()["attachments"][0]["url"].take();
        assert_eq!(download(self.chat.addr, &url).body, b"a note");
        url
    }

    fn set_avatar(&self) -> Value {
        let avatar = json!({ "avatar": format!("data:image/jpeg;base64,{}", STANDARD.encode(PHOTO)) });
        let user = self.call("PATCH", "/users/@me", &avatar);
        format!("/avatars/{}/{}.png", string(&user["id"]), string(&user["avatar"])).into()
    }
}

#[test]
fn photo_with_too_many_pixels_is_a_download_without_its_metadata() {
    let chat = ChatServer::start(&["--set", "chat.files.pixels_max=1000"]);
    let alice = Member::new(&chat, &chat.user("alice"));
    let channel = chat.guild("crew", "alice").1;

    let file = alice.send(&channel, &json!({}), &[("large.jpg", PHOTO)]).json()["attachments"][0].take();
    assert_eq!(file["width"], Value::Null);
    let response = download(chat.addr, &file["url"]);
    assert!(response.header("content-disposition").unwrap().starts_with("attachment;"));
    assert!(is_photo(&response.body));
    assert_eq!(file["size"], response.body.len());
}

#[test]
fn files_are_checked_served_safely_and_survive_a_crash_and_a_restore() {
    needs!(PYTHON);
    let chat = ChatServer::start(&[&UNLIMITED[..], &["--set", "chat.files.size_max=1MiB"]].concat());
    let (token, site) = (chat.user("alice"), chat.up.site.clone());
    let (alice, channel) = (Member::new(&chat, &token), chat.guild("crew", "alice").1);
    let payload = json!({
        "attachments": [{ "id": 0, "description": "a harbour" }],
        "embeds": [{ "image": { "url": "attachment://IMG_1.JPG" } }],
    });
    let files: [(&str, &[u8]); 4] =
        [("IMG_1.JPG", PHOTO), ("../größe 1.svg", SVG), ("fake.png", SVG), ("empty", b"")];
    let message = alice.send(&channel, &payload, &files).json();
    let (all, photo) = (message["attachments"].as_array().unwrap(), &message["attachments"][0]);
    assert_eq!(
        json!([photo["width"], photo["height"], photo["description"]]),
        json!([64, 1000, "a harbour"])
    );
    assert_eq!(
        (&message["embeds"][0]["image"]["url"], &all[1]["filename"]),
        (&photo["url"], &json!("größe 1.svg"))
    );
    for (index, (attachment, (_, bytes))) in all.iter().zip(files).enumerate() {
        let response = download(chat.addr, &attachment["url"]);
        let content_type = if index == 0 { "image/jpeg" } else { "application/octet-stream" };
        assert!(if index == 0 { is_photo(&response.body) } else { response.body == bytes });
        assert_eq!(response.header("content-type"), Some(content_type));
        assert_eq!(attachment["size"], response.body.len());
        assert_eq!(response.header("x-content-type-options"), Some("nosniff"));
        assert_eq!(response.header("content-disposition").unwrap().starts_with("attachment;"), index > 0);
        assert!(response.header("cache-control").unwrap().starts_with("private"));
    }
    assert_eq!(download(chat.addr, &photo["thumbnail_url"]).header("content-type"), Some("image/jpeg"));
    let path = path_of(&photo["url"]);
    let signed = string(&photo["url"]).replace(&format!("http://{}", chat.addr), "");
    let part = request(chat.addr, "GET", &format!("{signed}&x"), "localhost", &["Range: bytes=2-5"], b"");
    assert_eq!((part.status, &*part.body), (206, &download(chat.addr, &photo["url"]).body[2..6]));
    assert!(part.header("cache-control").unwrap().starts_with("private"));
    let guess = format!("{}{}/IMG_1.JPG", &path[.."/attachments/".len() + 16], "0".repeat(32));
    assert_eq!(http_get(chat.addr, &guess).status, 404);

    for size in [(1 << 20) + 1, 3 << 20, 14 << 20] {
        assert_eq!(alice.send(&channel, &json!({}), &[("large", &vec![0; size])]).json()["code"], 40005);
    }
    assert!(alice.send(&channel, &json!({}), &[("bomb.png", BOMB)]).text().contains("picture is too large"));
    // The refusal does not wait for the body.
    let mut stream = TcpStream::connect(chat.addr).unwrap();
    let head =
        format!("Host: localhost\r\n{}\r\n{MULTIPART}\r\nContent-Length: 50000000", alice.authorization);
    write!(stream, "POST /api/v10/channels/{channel}/messages HTTP/1.1\r\n{head}\r\n\r\n--").unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(25))).unwrap();
    assert!(BufReader::new(stream).lines().next().unwrap().unwrap().contains(" 413 "));
    // These files are stored, and no message claims them.
    assert_eq!(alice.send(&channel, &json!({}), &[("a", &b"a"[..]); 11]).status, 400);
    let directory = site.dir.join("data/files/chat");
    assert_eq!(stored(&directory).len(), 15);

    drop(chat);
    let_an_hour_pass(&site.dir.join("data/chat-0.db"));
    let restarted = site.start(&CHAT_NO_SHEDDING);
    eventually("only the message's files are left", || stored(&directory).len() == 5);
    assert!(is_photo(&download(site.chat, &photo["url"]).body));

    let copy = Site::temporary();
    let [data, backups, restored] = [site.dir.join("data"), site.dir.join("backups"), copy.dir.join("data")]
        .map(|path| path.display().to_string());
    stdout_of(&seawall(&["backup", "run", "--data", &data, "--url", &backups]));
    drop(restarted);
    stdout_of(&seawall(&["restore", "--data", &restored, "--url", &backups]));
    let chat = ChatServer { addr: copy.chat, up: copy.start(&CHAT_NO_SHEDDING) };
    let moved =
        &Member::new(&chat, &token).call("GET", &format!("/channels/{channel}/messages"), &Value::Null)[0];
    let url = &moved["attachments"][0]["url"];
    assert!(string(url).starts_with(&format!("http://{}{path}?ex=", copy.chat)), "{url}");
    assert_eq!(&moved["embeds"][0]["image"]["url"], url);
    assert!(is_photo(&download(copy.chat, url).body));
    assert!(is_photo(&http_get(copy.chat, &signed).body), "the signing key is restored");
}

#[test]
fn every_kind_of_deletion_ends_a_file_and_purges_it() {
    let cdn = Receiver::start();
    let purge = format!("chat.files.cdn_purge=[{{url='{}'}}]", cdn.url("/"));
    let chat = ChatServer::start(
        &[&UNLIMITED[..], &["--set", "chat.files.public_url=https://cdn.test", "--set", &purge]].concat(),
    );
    let [alice, bob, carol] = ["alice", "bob", "carol"].map(|name| Member::new(&chat, &chat.user(name)));
    let (guild, general) = chat.guild("crew", "alice");
    for name in ["bob", "carol"] {
        chat.run_ok(None, &["guild", "add", &guild, name]);
    }
    let (none, mut deleted) = (Value::Null, Vec::new());
    let id_of = |member: &Member<'_>| string(&member.call("GET", "/users/@me", &none)["id"]);
    let create = |path: String| string(&alice.call("POST", &path, &json!({ "name": "new" }))["id"]);
    let mut assert_gone = |urls: &[&Value]| {
        for url in urls {
            assert_eq!(download(chat.addr, url).status, 404, "{url}");
            deleted.push(path_of(url));
        }
    };
    let kept = alice.send_note(&general);

    let message = alice.send(&general, &json!({}), &[("a.jpg", PHOTO), ("b.txt", b"b")]).json();
    let (path, [a, b]) = (
        format!("/channels/{general}/messages/{}", string(&message["id"])),
        [0, 1].map(|n| &message["attachments"][n]),
    );
    alice.call("PATCH", &path, &json!({ "attachments": [{ "id": b["id"] }] }));
    assert_gone(&[&a["url"], &a["thumbnail_url"]]);
    assert_eq!(alice.call("PATCH", &path, &json!({ "content": "text" }))["attachments"][0]["id"], b["id"]);
    assert_eq!(download(chat.addr, &b["url"]).body, b"b");
    alice.call("DELETE", &path, &none);
    assert_gone(&[&b["url"]]);

    let channel = create(format!("/guilds/{guild}/channels"));
    let thread = || {
        string(
            &alice.call("POST", &format!("/channels/{channel}/threads"), &json!({ "name": "t", "type": 11 }))
                ["id"],
        )
    };
    let (first, second) = (thread(), thread());
    let urls = [&first, &second, &channel].map(|channel| alice.send_note(channel));
    let no_files = json!({ "type": 0, "deny": (1 << 15).to_string() });
    alice.call("PUT", &format!("/channels/{channel}/permissions/{guild}"), &no_files);
    assert_eq!(bob.send(&channel, &json!({}), &[("a", b"a")]).json()["code"], 50013);
    alice.call("DELETE", &format!("/channels/{first}"), &none);
    assert_gone(&[&urls[0]]);
    alice.call("DELETE", &format!("/channels/{channel}"), &none);
    assert_gone(&[&urls[1], &urls[2]]);

    // More messages than get a statement each.
    let spam = bob.send_note(&general);
    for _ in 0..100 {
        bob.call("POST", &format!("/channels/{general}/messages"), &json!({ "content": "spam" }));
    }
    alice.call(
        "PUT",
        &format!("/guilds/{guild}/bans/{}", id_of(&bob)),
        &json!({ "delete_message_seconds": 3600 }),
    );
    assert_gone(&[&spam]);

    let (old, new) = (carol.set_avatar(), carol.set_avatar());
    assert!(string(&new).ends_with(download(chat.addr, &old).header("location").unwrap()));
    assert_eq!(download(chat.addr, &new).header("content-type"), Some("image/png"));
    let direct =
        string(&alice.call("POST", "/users/@me/channels", &json!({ "recipient_id": id_of(&carol) }))["id"]);
    let urls = [carol.send_note(&general), carol.send_note(&direct)];
    let sent_to_carol = alice.send_note(&direct);
    let erase =
        request(chat.addr, "DELETE", &format!("/api/admin/users/{}", id_of(&carol)), "localhost", &[], b"");
    assert!(erase.status < 300, "{erase:?}");
    eventually("the account is erased", || urls.iter().all(|url| download(chat.addr, url).status == 404));
    assert_gone(&[&old, &new, &urls[0], &urls[1]]);
    assert_eq!(download(chat.addr, &sent_to_carol).status, 200);

    assert_eq!(download(chat.addr, &kept).status, 200);
    alice.call("DELETE", &format!("/guilds/{guild}"), &none);
    chat.run_ok(None, &["user", "delete", "alice", "--yes", "--wait"]);
    assert_gone(&[&kept, &sent_to_carol]);
    eventually("the objects are deleted", || stored(&chat.up.site.dir.join("data/files/chat")).is_empty());
    eventually("every URL is purged", || {
        let purged = cdn.requests();
        deleted.iter().all(|path| {
            purged
                .iter()
                .any(|it| it.line.starts_with(&format!("PURGE {path}")) && it.header("host") == "cdn.test")
        })
    });
}

#[test]
fn files_go_to_a_bucket_and_a_process_with_other_storage_refuses_them() {
    needs!(SEAWEEDFS);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let s3 = runtime.block_on(SeaweedFs::start());
    let settings = [
        format!("--set=chat.files.url=s3://{BUCKET}/files"),
        format!("--set=chat.files.s3.endpoint=http://{}", s3.address()),
        format!("--set=chat.files.s3.credentials_file={}", s3.credentials_file().display()),
    ];
    let chat = ChatServer::start(&settings.each_ref().map(String::as_str));
    let (token, site) = (chat.user("alice"), chat.up.site.clone());
    let (alice, channel) = (Member::new(&chat, &token), chat.guild("crew", "alice").1);
    let (kept, message) =
        (alice.send_note(&channel), alice.send(&channel, &json!({}), &[("a", b"a")]).json());
    let id = &path_of(&message["attachments"][0]["url"])["/attachments/".len() + 16..][..32];
    let object = format!("files/chat/{}/{id}", &id[..2]);
    assert!(s3.head(&object).is_some());
    alice.call("DELETE", &format!("/channels/{channel}/messages/{}", string(&message["id"])), &Value::Null);
    eventually("the object is deleted", || s3.head(&object).is_none());

    drop(chat);
    let chat = ChatServer { addr: site.chat, up: site.start(&CHAT_NO_SHEDDING) };
    assert!(
        Member::new(&chat, &token).send(&channel, &json!({}), &[("a", b"a")]).text().contains("files.url")
    );
    assert_eq!(download(chat.addr, &kept).status, 503);
    eventually("the log names the cause", || chat.up.log().contains("the files are stored elsewhere"));
}
