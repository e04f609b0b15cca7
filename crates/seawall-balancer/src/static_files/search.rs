//! Finds the file for a request, as nginx's `try_files`, `index` and `gzip_static` do.

use std::borrow::Cow;
use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

use super::conditions::Validators;
use super::open::{Body, Root};
use super::{Found, Query};
use crate::config::{Encoding, StaticFiles};

/// A file that is ready to be sent.
pub(crate) struct Asset {
    /// Its path under the root, unless that is the path that was looked up.
    pub(crate) other_path: Option<Vec<u8>>,
    /// Whether `index` led to it.
    pub(crate) is_index: bool,
    pub(super) body: Body,
    pub(super) validators: Validators,
    pub(super) content_type: Cow<'static, str>,
    /// Set for a precompressed copy.
    pub(super) encoding: Option<Encoding>,
    /// Whether another client may get another copy.
    pub(super) varies: bool,
}

pub(super) struct Search<'a> {
    pub(super) root: Root<'a>,
    pub(super) config: &'a StaticFiles,
    pub(super) query: &'a Query,
}

impl Search<'_> {
    pub(super) fn run(&self) -> io::Result<Found> {
        for candidate in &self.config.candidates {
            let around = candidate.split_once(StaticFiles::PATH);
            let path = match around {
                Some((before, after)) => {
                    [before.as_bytes(), self.query.path.as_slice(), after.as_bytes()].concat()
                }
                None => candidate.as_bytes().to_vec(),
            };

            let found = if candidate.ends_with('/') {
                self.directory(&path, around.is_some() && self.query.lacks_slash)?
            } else {
                self.file(&path, false)?
            };
            if !found.is_missing() {
                return Ok(found);
            }
        }

        let Some(page) = &self.config.not_found else { return Ok(Found::Missing) };
        Ok(match self.file(page.as_bytes(), false)? {
            Found::File(asset) => Found::ErrorPage(asset),
            other => other,
        })
    }

    /// `path` ends with a slash.
    fn directory(&self, path: &[u8], redirects: bool) -> io::Result<Found> {
        if !redirects {
            for name in &self.config.index {
                let found = self.file(&[path, name.as_bytes()].concat(), true)?;
                if !found.is_missing() {
                    return Ok(found);
                }
            }
        }

        Ok(match self.root.open(path)?.filter(|(_, metadata)| metadata.is_dir()) {
            Some(_) if redirects => Found::Directory,
            Some(_) => Found::Forbidden,
            None => Found::Missing,
        })
    }

    fn file(&self, path: &[u8], is_index: bool) -> io::Result<Found> {
        if path.ends_with(b"/") {
            return Ok(Found::Missing);
        }
        let Some(original) = self.open_regular(path)? else { return Ok(Found::Missing) };

        for &encoding in &self.config.precompressed {
            if self.query.accepted.contains(encoding)
                && let Some(copy) = self.open_regular(&[path, encoding.file_suffix().as_bytes()].concat())?
            {
                return self.load(path, is_index, copy, Some(encoding));
            }
        }
        self.load(path, is_index, original, None)
    }

    fn open_regular(&self, path: &[u8]) -> io::Result<Option<(File, Metadata)>> {
        Ok(self.root.open(path)?.filter(|(_, metadata)| metadata.is_file()))
    }

    fn load(
        &self,
        path: &[u8],
        is_index: bool,
        (file, metadata): (File, Metadata),
        encoding: Option<Encoding>,
    ) -> io::Result<Found> {
        let body = self.root.body(file, metadata.len())?;
        Ok(Found::File(Arc::new(Asset {
            other_path: (path != self.query.path.as_slice()).then(|| path.to_vec()),
            validators: Validators::new(metadata.mtime(), body.length(), encoding),
            is_index,
            body,
            content_type: content_type(path, self.config.charset.as_deref()),
            encoding,
            varies: !self.config.precompressed.is_empty(),
        })))
    }
}

fn content_type(path: &[u8], charset: Option<&str>) -> Cow<'static, str> {
    let media_type = media_type(path);
    match charset {
        Some(charset) if media_type.starts_with("text/") => format!("{media_type}; charset={charset}").into(),
        _ => media_type.into(),
    }
}

fn media_type(path: &[u8]) -> &'static str {
    let extension = path.rsplit(|byte| *byte == b'.').next().unwrap_or_default();
    match str::from_utf8(extension).unwrap_or_default() {
        // The crate has obsolete types for these.
        "m3u8" => "application/vnd.apple.mpegurl",
        "ts" => "video/mp2t",
        "m4a" => "audio/mp4",
        "mjs" => "text/javascript",
        "otf" => "font/otf",
        "woff" => "font/woff",
        other => mime_guess::from_ext(other).first_raw().unwrap_or("application/octet-stream"),
    }
}
