//! The `[chat.files]` and `[feed.files]` sections.

use std::collections::HashSet;
use std::fmt;
use std::path::{Path, PathBuf};

use seawall_policy::size;
use seawall_store::objects::{Location, S3Settings};
use seawall_store::outbox::{Receiver, http_url};
use seawall_store::uploads::FileStore;
use serde::{Deserialize, Serialize};

use crate::cdn::{PurgeKind, Secret};

/// Each cache adds two rows to the outbox for a deleted file.
const CACHES_MAX: usize = 8;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// A directory or `s3://BUCKET/PREFIX`. Empty for `files/` in the data directory.
    pub url: String,
    /// The origin in files' URLs, such as a CDN's. Empty for the system's own.
    pub public_url: String,
    /// Bytes per file.
    #[serde(with = "size")]
    pub size_max: u64,
    pub pixels_max: u64,
    pub s3: S3,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub cdn_purge: Vec<Cache>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct S3 {
    pub endpoint: String,
    pub region: String,
    pub credentials_file: PathBuf,
    pub ca_file: PathBuf,
}

/// A cache to purge when a file is deleted.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Cache {
    pub name: String,
    pub url: String,
    pub secret_file: PathBuf,
    pub ca_file: PathBuf,
    pub kind: PurgeKind,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            url: String::new(),
            public_url: String::new(),
            // Discord's limit, which its libraries assume.
            size_max: 10 << 20,
            // A phone's "50 megapixels" are up to 8192 x 6144.
            pixels_max: 52_000_000,
            s3: S3::default(),
            cdn_purge: Vec::new(),
        }
    }
}

impl Config {
    #[must_use]
    pub fn size_max(&self) -> usize {
        usize::try_from(self.size_max).unwrap_or(usize::MAX)
    }

    /// The system's file store.
    pub fn location(&self, system: &str, data_dir: &Path) -> Result<Location, String> {
        let root = match self.url.as_str() {
            "" => Location::Directory(data_dir.join(seawall_store::uploads::DIRECTORY)),
            url => Location::parse(url).map_err(|error| format!("{system}.files.url: {error}"))?,
        };
        Ok(root.join(system))
    }

    /// What a backup needs to know about the file store. `None` if `url` is invalid, which `check` reports.
    #[must_use]
    pub fn file_store(&self, system: &'static str, data_dir: &Path) -> Option<FileStore> {
        let location = self.location(system, data_dir).ok()?;
        Some(FileStore { system, location, s3: self.s3.settings(), is_shared: !self.url.is_empty() })
    }

    /// Returns every invalid setting with its fix, without reading files.
    #[must_use]
    pub fn check(&self, system: &str) -> Vec<String> {
        let mut errors = Vec::new();
        let mut require = |ok: bool, key: &str, advice: &str| {
            errors.extend((!ok).then(|| format!("{system}.files.{key}: {advice}")));
        };
        let url_error = Location::parse(&self.url).err().filter(|_| !self.url.is_empty());
        require(url_error.is_none(), "url", url_error.as_deref().unwrap_or_default());
        let origin = http_url(&self.public_url).map(|url| url.origin().ascii_serialization());
        require(
            self.public_url.is_empty() || origin.is_some_and(|origin| origin == self.public_url),
            "public_url",
            "use http:// or https:// and a host in lower case, without a path or a trailing slash",
        );
        require(
            self.cdn_purge.is_empty() || !self.public_url.is_empty(),
            "public_url",
            "set it to the CDN's URL, which cdn_purge needs",
        );
        require((1..=100 << 20).contains(&self.size_max), "size_max", "use 1B to 100MiB");
        require((1..=200_000_000).contains(&self.pixels_max), "pixels_max", "use 1 to 200000000");
        require(self.cdn_purge.len() <= CACHES_MAX, "cdn_purge", "use at most 8 entries");
        let mut destinations = HashSet::new();
        for (receiver, kind) in self.caches(system) {
            errors.extend(receiver.check(&mut destinations));
            errors.extend(kind.check(&receiver));
        }
        errors
    }

    /// The problems of the files that it names. It blocks.
    #[must_use]
    pub fn check_files(&self, system: &str) -> Vec<String> {
        let credentials = self.s3.settings().credentials().err();
        let mut errors =
            Vec::from_iter(credentials.map(|e| format!("{system}.files.s3.credentials_file: {e}")));
        for (receiver, _) in self.caches(system) {
            errors.extend(receiver.check_files(Secret::read(receiver.secret_file, receiver.is_signed).err()));
        }
        errors
    }

    pub(crate) fn caches(&self, system: &str) -> Vec<(Receiver<'_>, PurgeKind)> {
        let mut caches = Vec::new();
        for (index, Cache { name, url, secret_file, ca_file, kind }) in self.cdn_purge.iter().enumerate() {
            let (key, is_signed) =
                (format!("{system}.files.cdn_purge[{index}]"), *kind == PurgeKind::Webhook);
            caches.push((Receiver { key, kind: "purge", name, url, secret_file, ca_file, is_signed }, *kind));
        }
        caches
    }
}

impl S3 {
    #[must_use]
    pub fn settings(&self) -> S3Settings {
        let text = |text: &String| (!text.is_empty()).then(|| text.clone());
        let path = |path: &PathBuf| (!path.as_os_str().is_empty()).then(|| path.clone());
        let S3 { endpoint, region, credentials_file, ca_file } = self;
        let (credentials_file, ca_file) = (path(credentials_file), path(ca_file));
        S3Settings { endpoint: text(endpoint), region: text(region), credentials_file, ca_file }
    }
}

/// Leaves out the URL, whose path may be a secret.
impl fmt::Debug for Cache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cache").field("name", &self.name).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_mistake_gets_one_error_that_names_its_key() {
        let cdn = "https://cdn.example.org";
        for (section, expected) in [
            (
                json!({ "url": "s3://b/p", "public_url": cdn, "cdn_purge": [{ "url": "http://a.test" }] }),
                None,
            ),
            (json!({ "url": "gs://bucket" }), Some("url")),
            (json!({ "public_url": "https://cdn.example.org/" }), Some("public_url")),
            (json!({ "cdn_purge": [{ "url": "http://a.test" }] }), Some("public_url")),
            (json!({ "size_max": "1GiB" }), Some("size_max")),
            (json!({ "pixels_max": 0 }), Some("pixels_max")),
            (
                json!({ "public_url": cdn, "cdn_purge": [{ "url": "http://a.test/x" }] }),
                Some("cdn_purge[0].url"),
            ),
        ] {
            let errors = serde_json::from_value::<Config>(section).unwrap().check("chat");
            let keys: Vec<_> =
                errors.iter().filter_map(|e| e.strip_prefix("chat.files.")?.split(':').next()).collect();
            assert_eq!(keys, Vec::from_iter(expected), "{errors:?}");
        }
    }
}
