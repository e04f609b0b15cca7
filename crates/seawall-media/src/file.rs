//! A stored file: its key, its name, its paths and its media type.

use std::fmt;

use serde::{Deserialize, Serialize};

/// No common file system has longer names.
const NAME_CHARS_MAX: usize = 255;
const EXTENSION_CHARS_MAX: usize = 16;
const ID_DIGITS: usize = 32;

/// Types that follow from a name. A browser runs no script in any of them, whatever the bytes are. Pictures get their
/// type from their contents.
const TYPES: &[(&str, &str)] = &[
    ("mp4", "video/mp4"),
    ("mov", "video/quicktime"),
    ("webm", "video/webm"),
    ("mp3", "audio/mpeg"),
    ("m4a", "audio/mp4"),
    ("ogg", "audio/ogg"),
    ("wav", "audio/wav"),
    ("flac", "audio/flac"),
    ("txt", "text/plain"),
    ("log", "text/plain"),
    ("md", "text/markdown"),
    ("csv", "text/csv"),
    ("json", "application/json"),
    ("pdf", "application/pdf"),
    ("zip", "application/zip"),
];

/// What a file is uploaded as, which decides how it is checked and changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// Any file. A picture loses its metadata; other files are stored byte for byte.
    Attachment,
    /// A picture for the public, stored without its metadata.
    Picture,
    /// A picture, stored as a small square.
    Avatar,
    /// An avatar whose path is like that of a picture, so that the same checks of access apply.
    ProfilePicture,
}

/// The guild, direct message or user that a file belongs to. Its row is on that shard, so that one commit can claim it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Owner {
    pub hk: i64,
    pub id: i64,
}

/// Finds a file's row. As text it has 48 hexadecimal digits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Key {
    pub hk: i64,
    /// 128 random bits in hexadecimal.
    pub id: String,
}

impl Key {
    #[must_use]
    pub fn parse(text: &str) -> Option<Key> {
        let is_valid =
            text.len() == 16 + ID_DIGITS && text.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
        let (hk, id) = is_valid.then(|| text.split_at(16))?;
        Some(Key { hk: u64::from_str_radix(hk, 16).ok()?.cast_signed(), id: id.to_owned() })
    }

    /// Its key in the object storage.
    pub(crate) fn object(&self, is_thumbnail: bool) -> String {
        seawall_store::uploads::object_key(&self.id, is_thumbnail)
    }

    /// The keys of all objects of `file`.
    pub(crate) fn objects(&self, file: &File) -> Vec<String> {
        let thumbnail = file.thumbnail.as_ref().map(|_| self.object(true));
        std::iter::once(self.object(false)).chain(thumbnail).collect()
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}{}", self.hk, self.id)
    }
}

/// What is known of a file. It never changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct File {
    pub name: String,
    pub content: Object,
    /// Absent if the picture is small or animated.
    pub thumbnail: Option<Object>,
    /// A picture's width and height when it is upright.
    pub dimensions: Option<(u32, u32)>,
    /// Whether it is served only at a signed URL. The attachments of earlier releases are not.
    #[serde(default)]
    pub needs_signature: bool,
}

/// A file's content or its thumbnail.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Object {
    /// The path of its URL.
    pub path: String,
    pub content_type: String,
    pub size: u64,
}

/// A name that is safe to show and to save under: no directory, no control or direction characters, and not too long.
#[must_use]
pub fn clean_name(name: &str) -> String {
    let is_hidden =
        |c: char| c.is_control() || matches!(c, '\u{202A}'..='\u{202E}' | '\u{2066}'..='\u{2069}');
    let name = name.rsplit(['/', '\\']).next().unwrap_or_default().replace(is_hidden, "");
    let name = name.trim();
    if name.chars().all(|c| c == '.') {
        return "file".to_owned();
    }
    let dot = name.rfind('.').filter(|dot| name[*dot..].chars().count() <= EXTENSION_CHARS_MAX);
    let (stem, extension) = name.split_at(dot.unwrap_or(name.len()));
    stem.chars().take(NAME_CHARS_MAX - extension.chars().count()).chain(extension.chars()).collect()
}

/// A name in characters that no client or proxy escapes, so that a file has one URL, which a purge can name.
pub(crate) fn ascii_name(name: &str) -> String {
    name.replace(|c: char| !c.is_ascii_alphanumeric() && !"._-".contains(c), "_")
}

pub(crate) fn type_of_name(name: &str) -> &'static str {
    let extension = name.rsplit_once('.').unwrap_or_default().1;
    let known = TYPES.iter().find(|(known, _)| known.eq_ignore_ascii_case(extension));
    known.map_or("application/octet-stream", |(_, content_type)| content_type)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_lose_only_what_is_unsafe() {
        for (name, expected) in [
            ("Résumé (final) 2.pdf", "Résumé (final) 2.pdf"),
            ("C:\\Users\\me\\a.png", "a.png"),
            ("../../etc/passwd", "passwd"),
            ("photo\u{202E}gnp.exe", "photognp.exe"),
            ("a\r\nb\0.txt", "ab.txt"),
            (".env", ".env"),
            ("..", "file"),
            (" ", "file"),
        ] {
            assert_eq!(clean_name(name), expected);
        }
        assert_eq!(clean_name(&format!("{}.jpeg", "日".repeat(300))), format!("{}.jpeg", "日".repeat(250)));
    }

    #[test]
    fn keys_survive_their_text_form() {
        let key = Key { hk: -2, id: "0123456789abcdef".repeat(2) };
        assert_eq!(Key::parse(&key.to_string()), Some(key));
        for invalid in ["", &"é".repeat(24), &"F".repeat(48), &"0".repeat(49)] {
            assert_eq!(Key::parse(invalid), None);
        }
    }
}
