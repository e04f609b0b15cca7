//! A route's `files` and `compress`, and `[balancer.access_log]`.

use std::path::PathBuf;

use seawall_proxy::fields::is_token;
use serde::{Deserialize, Serialize};

use super::units::Size;

/// Entries of `try` and of `index`. Each may cost a request a system call.
const CANDIDATES_MAX: usize = 16;
/// Compression runs on the event loop, which zstd's higher levels would hold up.
const LEVEL_MAX: u8 = 9;
const TEXT_TYPES: [&str; 11] = [
    "text/*",
    "*+json",
    "*+xml",
    "application/json",
    "application/javascript",
    "application/x-javascript",
    "application/xml",
    "application/wasm",
    "font/ttf",
    "font/otf",
    "image/x-icon",
];

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct StaticFiles {
    /// The suffix `_dir` restricts a document in the registry to the roots that the file has.
    pub root_dir: PathBuf,
    /// What to look for under the root, in order. An entry that ends with `/` matches a directory.
    #[serde(rename = "try")]
    pub candidates: Vec<String>,
    /// The files that stand for their directory.
    pub index: Vec<String>,
    /// The compressed copies to look for beside a file, in order of preference.
    pub precompressed: Vec<Encoding>,
    /// The file under the root that is the body of a 404.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub not_found: Option<String>,
    /// Declared in the `Content-Type` of `text/*` files.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub charset: Option<String>,
}

impl Default for StaticFiles {
    fn default() -> StaticFiles {
        StaticFiles {
            root_dir: PathBuf::new(),
            candidates: vec!["{path}".to_owned(), "{path}/".to_owned()],
            index: vec!["index.html".to_owned()],
            precompressed: Vec::new(),
            not_found: None,
            charset: None,
        }
    }
}

impl StaticFiles {
    /// Stands for the request's path in a candidate.
    pub(crate) const PATH: &str = "{path}";

    /// Whether a request for `path` may get the file of that name.
    pub(crate) fn tries(&self, path: &[u8]) -> bool {
        self.candidates
            .iter()
            .any(|candidate| candidate.trim_start_matches('/') == Self::PATH || candidate.as_bytes() == path)
    }

    /// The problems, each starting with its key in the route.
    #[must_use]
    pub fn check(&self) -> Vec<String> {
        let mut problems = Vec::new();
        if !self.root_dir.is_absolute() {
            problems.push("files.root_dir: use an absolute path, such as \"/srv/www\"".to_owned());
        }
        if !(1..=CANDIDATES_MAX).contains(&self.candidates.len()) {
            problems.push(format!("files.try: list 1 to {CANDIDATES_MAX} paths"));
        }
        if self.index.len() > CANDIDATES_MAX {
            problems.push(format!("files.index: list at most {CANDIDATES_MAX} names"));
        }
        if has_duplicate(&self.precompressed) {
            problems.push("files.precompressed: list each encoding once".to_owned());
        }
        if self.not_found.as_ref().is_some_and(|path| !is_plain_path(path) || path.ends_with('/')) {
            problems.push(
                "files.not_found: use the path of a file under the root, such as \"/404.html\"".to_owned(),
            );
        }
        if self.charset.as_ref().is_some_and(|name| !is_token(name.as_bytes())) {
            problems.push("files.charset: use a name such as \"utf-8\"".to_owned());
        }

        for candidate in &self.candidates {
            if !is_plain_path(&candidate.replacen(Self::PATH, "/a", 1)) {
                problems.push(format!(
                    "files.try: invalid entry {candidate:?}; use a path such as \"{{path}}.html\" or \"/index.html\""
                ));
            }
        }
        for name in &self.index {
            if matches!(name.as_str(), "" | "." | "..") || name.contains(['/', '\0']) {
                problems.push(format!("files.index: {name:?} is not a file name"));
            }
        }
        problems
    }
}

fn is_plain_path(path: &str) -> bool {
    let has_dots = path.split('/').any(|segment| matches!(segment, "." | ".."));
    path.starts_with('/') && !has_dots && !path.contains(['{', '$', '?', '\0'])
}

/// A content coding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Encoding {
    /// Only for precompressed files.
    Br,
    Zstd,
    Gzip,
}

impl Encoding {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Encoding::Br => "br",
            Encoding::Zstd => "zstd",
            Encoding::Gzip => "gzip",
        }
    }

    pub(crate) fn file_suffix(self) -> &'static str {
        match self {
            Encoding::Br => ".br",
            Encoding::Zstd => ".zst",
            Encoding::Gzip => ".gz",
        }
    }
}

fn has_duplicate(encodings: &[Encoding]) -> bool {
    encodings.iter().enumerate().any(|(i, encoding)| encodings[..i].contains(encoding))
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Compress {
    /// In order of preference.
    pub encodings: Vec<Encoding>,
    /// Media types, each of which may start or end with `*`.
    pub types: Vec<String>,
    pub min_length: Size,
    pub gzip_level: u8,
    pub zstd_level: u8,
}

impl Default for Compress {
    fn default() -> Compress {
        Compress {
            encodings: vec![Encoding::Zstd, Encoding::Gzip],
            types: TEXT_TYPES.map(str::to_owned).to_vec(),
            min_length: Size(256),
            // Level 1 of zlib-rs uses fixed Huffman codes. Its level 2 corresponds to zlib's 1, nginx's default.
            gzip_level: 2,
            zstd_level: 1,
        }
    }
}

impl Compress {
    /// The problems, each starting with its key in the route.
    #[must_use]
    pub fn check(&self) -> Vec<String> {
        let mut problems = Vec::new();
        if self.encodings.is_empty()
            || self.encodings.contains(&Encoding::Br)
            || has_duplicate(&self.encodings)
        {
            problems.push("compress.encodings: list \"zstd\", \"gzip\" or both".to_owned());
        }
        for (key, level) in [("gzip_level", self.gzip_level), ("zstd_level", self.zstd_level)] {
            if !(1..=LEVEL_MAX).contains(&level) {
                problems.push(format!("compress.{key}: use 1 to {LEVEL_MAX}, not {level}"));
            }
        }

        if self.types.is_empty() {
            problems.push("compress.types: list at least one media type".to_owned());
        }
        for pattern in self.types.iter().filter(|pattern| !is_type_pattern(pattern)) {
            problems.push(format!(
                "compress.types: invalid entry {pattern:?}; use a form such as \"text/css\", \"text/*\", \"*+json\" or \"*\""
            ));
        }
        problems
    }
}

fn is_type_pattern(pattern: &str) -> bool {
    let fixed = pattern.strip_prefix('*').or(pattern.strip_suffix('*')).unwrap_or(pattern);
    pattern.contains(['/', '*'])
        && !fixed.contains('*')
        && pattern.splitn(2, '/').all(|part| is_token(part.as_bytes()))
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AccessLog {
    /// A file to append to, or `-` for standard output; empty disables the log. Off by default because it
    /// records client addresses and paths, which is the operator's decision.
    pub path: PathBuf,
    pub format: LogFormat,
    /// Send `X-Request-ID` to backends, and log it.
    pub request_id: bool,
}

impl AccessLog {
    /// Whether requests are logged.
    #[must_use]
    pub fn is_on(&self) -> bool {
        !self.path.as_os_str().is_empty()
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    #[default]
    Json,
    /// As in nginx and Apache.
    Combined,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_values_are_reported_by_key() {
        let assert_reported = |text: &str, problems: Vec<String>| {
            let key = text.split(' ').next().unwrap();
            assert!(
                problems.len() == 1 && problems[0].contains(&format!(".{key}: ")),
                "{text}: {problems:?}"
            );
        };

        assert_reported("root_dir", StaticFiles::default().check());
        for text in ["try = []", "try = ['$uri']", "try = ['/../a']", "try = ['/{host}']", "index = ['a/b']"]
        {
            let files: StaticFiles = toml::from_str(&format!("root_dir = '/srv'\n{text}")).unwrap();
            assert_reported(text, files.check());
        }
        for text in
            ["encodings = ['br']", "gzip_level = 0", "zstd_level = 19", "types = ['css']", "types = ['*/*']"]
        {
            assert_reported(text, toml::from_str::<Compress>(text).unwrap().check());
        }
    }
}
