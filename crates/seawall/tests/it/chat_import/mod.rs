//! `seawall chat import` and `export` against a running server.

mod archives;
mod discord;
mod scale;
mod slack;

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;

use serde_json::Value;
use zip::write::SimpleFileOptions;
use zip::{CompressionMethod, ZipWriter};

use crate::chat_server::{ChatServer, string};
use crate::harness::{http_get, request};

/// The names and contents of an export's files.
type Files = Vec<(&'static str, String)>;

/// Returns the directory's path.
fn write_directory(chat: &ChatServer, name: &str, files: &[(&str, String)]) -> String {
    let root = chat.up.site.dir.join(name);
    for (name, content) in files {
        let path = root.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }
    root.display().to_string()
}

/// Returns the archive's path.
fn write_zip(chat: &ChatServer, name: &str, files: &[(&str, String)]) -> String {
    let path = chat.up.site.dir.join(name);
    let mut zip = ZipWriter::new(File::create(&path).unwrap());
    for (name, content) in files {
        zip.start_file(*name, SimpleFileOptions::default().compression_method(CompressionMethod::Deflated))
            .unwrap();
        zip.write_all(content.as_bytes()).unwrap();
    }
    zip.finish().unwrap();
    path.display().to_string()
}

/// Imports with alice as the owner, and returns the totals. Every skipped item must have had a line.
fn import(chat: &ChatServer, path: impl AsRef<Path>, options: &[&str]) -> Value {
    let command = ["import", path.as_ref().to_str().unwrap(), "--owner", "alice"];
    let mut lines = chat.json(None, &[command.as_slice(), options].concat());
    let totals = lines.pop().unwrap();

    let skipped: u64 = totals["skipped"].as_object().unwrap().values().filter_map(Value::as_u64).sum();
    assert_eq!(lines.len() as u64, skipped, "{totals}");
    totals
}

fn column(list: &Value, field: &str) -> Vec<String> {
    list.as_array()
        .unwrap_or_else(|| panic!("not a list: {list}"))
        .iter()
        .map(|it| string(&it[field]))
        .collect()
}

/// An account's view of an imported guild.
struct Member<'a> {
    chat: &'a ChatServer,
    token: String,
    guild: String,
}

impl<'a> Member<'a> {
    fn new(chat: &'a ChatServer, name: &str, totals: &Value) -> Member<'a> {
        let token = string(&chat.json(None, &["user", "token", name])[0]["token"]);
        Member { chat, token, guild: string(&totals["guild_id"]) }
    }

    fn call(&self, method: &str, path: &str) -> Value {
        let authorization = format!("Authorization: {}", self.token);
        let response =
            request(self.chat.addr, method, &format!("/api/v10{path}"), "localhost", &[&authorization], b"");
        serde_json::from_slice(&response.body).unwrap_or_default()
    }

    fn get(&self, path: &str) -> Value {
        self.call("GET", path)
    }

    fn id(&self) -> String {
        string(&self.get("/users/@me")["id"])
    }

    fn channel_names(&self) -> Vec<String> {
        let mut names = column(&self.get(&format!("/guilds/{}/channels", self.guild)), "name");
        names.sort();
        names
    }

    fn channel(&self, name: &str) -> Value {
        let channels = self.get(&format!("/guilds/{}/channels", self.guild));
        channels.as_array().unwrap().iter().find(|channel| channel["name"] == name).unwrap().clone()
    }

    /// The oldest first, or the error.
    fn history(&self, channel: &Value) -> Value {
        let mut page = self.get(&format!("/channels/{}/messages", string(&channel["id"])));
        if let Some(messages) = page.as_array_mut() {
            messages.reverse();
        }
        page
    }

    fn hits(&self, word: &str) -> Value {
        self.get(&format!("/guilds/{}/messages/search?content={word}", self.guild))["total_results"].clone()
    }

    fn first_file(&self, message: &Value) -> String {
        let url = string(&message["attachments"][0]["url"]);
        let response = http_get(self.chat.addr, &url[url.find("/attachments/").unwrap()..]);
        String::from_utf8_lossy(&response.body).into_owned()
    }
}
