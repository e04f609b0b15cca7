//! Tests uploaded files: chat's attachments and avatars, and the feed's pictures.

mod backups;
mod chat;
mod feed;
mod history;
mod hosts;

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use seawall_testkit::http::Response;
use seawall_testkit::needs;
use serde_json::Value;

use crate::chat_server::string;
use crate::harness::{http_get, stdout_of};

/// 1000 x 64 pixels that are to be turned, with a position and the make "Test Camera".
const PHOTO: &[u8] = include_bytes!("photo.jpg");
pub(crate) const PHOTO_PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/files/photo.jpg");
/// The start of a PNG of 30000 x 30000 pixels.
const BOMB: &[u8] = b"\x89PNG\r\n\x1a\n\0\0\0\rIHDR\0\0\x75\x30\0\0\x75\x30\x08\x02\0\0\0";
pub(crate) const SVG: &[u8] = b"<svg xmlns='http://www.w3.org/2000/svg'><script>alert(1)</script></svg>";
pub(crate) const MULTIPART: &str = "Content-Type: multipart/form-data; boundary=b0undary";

/// A form with text fields, and files by their names.
pub(crate) fn form(fields: &[(&str, &str)], files: &[(&str, &[u8])]) -> Vec<u8> {
    let texts = fields.iter().map(|(name, text)| (format!("name=\"{name}\""), text.as_bytes()));
    let files = (0..)
        .zip(files)
        .map(|(n, (name, bytes))| (format!("name=\"files[{n}]\"; filename=\"{name}\""), *bytes));
    let mut body = Vec::new();
    for (disposition, bytes) in texts.chain(files) {
        body.extend(format!("--b0undary\r\nContent-Disposition: form-data; {disposition}\r\n\r\n").bytes());
        body.extend([bytes, b"\r\n"].concat());
    }
    [&body[..], b"--b0undary--\r\n"].concat()
}

fn has_make(picture: &[u8]) -> bool {
    picture.windows(11).any(|window| window == b"Test Camera")
}

/// Whether a download is [`PHOTO`] without its metadata: the end of a JPEG is its compressed pixels.
fn is_photo(bytes: &[u8]) -> bool {
    bytes.ends_with(&PHOTO[PHOTO.len() - 200..]) && has_make(PHOTO) && !has_make(bytes)
}

fn path_of(url: &Value) -> String {
    url::Url::parse("http://relative").unwrap().join(&string(url)).unwrap().path().to_owned()
}

pub(crate) fn download(addr: SocketAddr, url: &Value) -> Response {
    let query = string(url).split_once('?').map(|(_, query)| format!("?{query}"));
    http_get(addr, &(path_of(url) + &query.unwrap_or_default()))
}

/// The files and thumbnails in a system's directory.
fn stored(directory: &Path) -> Vec<PathBuf> {
    let entries = |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    entries(directory).flat_map(|dir| entries(&dir)).collect()
}

/// Does to a stopped system's files what the passing of an hour would.
fn let_an_hour_pass(database: &Path) {
    let script = "import sqlite3, sys; db = sqlite3.connect(sys.argv[1]); \
                  db.execute('UPDATE media_files SET due_at = due_at - 3600000'); db.commit()";
    stdout_of(&needs::command("python3").args(["-c", script]).arg(database).output().unwrap());
}
