//! Serves files. They come from the same origin as the pages, so nothing uploaded may run as script or style: only
//! pictures, video and audio keep their type, and everything else is a download of plain bytes.

use std::ops::Range;
use std::time::Duration;

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt, future};
use http::header::{
    ACCEPT_RANGES, ACCESS_CONTROL_ALLOW_ORIGIN, CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_LENGTH,
    CONTENT_RANGE, CONTENT_SECURITY_POLICY, CONTENT_TYPE, ETAG, IF_NONE_MATCH, RANGE, X_CONTENT_TYPE_OPTIONS,
};
use http::request::Parts;
use http::response::Builder;
use http::{Method, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use seawall_net::problem::Problem;

use crate::file::ascii_name;
use crate::{Error, Key, Media, Object};

/// `media-src` lets a browser play a video that is opened by itself.
const POLICY: &str = "default-src 'none'; media-src 'self'; style-src 'unsafe-inline'; sandbox";

impl Media {
    /// Responds to a GET or HEAD; `None` if there is no such file, or it lacks a signature. `name` is the path after the
    /// key. `signed_for` is the remaining lifetime of the URL's signature, if that is valid.
    pub async fn serve(
        &self,
        key: &Key,
        name: &str,
        signed_for: Option<Duration>,
        head: &Parts,
    ) -> Option<Response> {
        let response = Box::pin(self.respond(key, name.starts_with("thumbnail/"), signed_for, head));
        self.outage.watch(response).await.unwrap_or_else(|error| {
            self.report("download", &error);
            Some(uncached(error.into()))
        })
    }

    /// A file's content; `None` if the storage lacks it. The caller checks access.
    pub async fn read(&self, key: &Key) -> Result<Option<BoxStream<'static, Result<Bytes, Error>>>, Error> {
        let store = self.location.store(&self.table).await?;
        match store.objects.download(&key.object(false)).await {
            Err(error) if error.is_not_found() => Ok(None),
            chunks => Ok(Some(chunks?.map_err(Error::from).boxed())),
        }
    }

    #[must_use]
    pub fn not_found() -> Response {
        uncached(Problem::not_found(
            "there is no such file; it may have been deleted, or its URL has expired",
        ))
    }

    async fn respond(
        &self,
        key: &Key,
        is_thumbnail: bool,
        signed_for: Option<Duration>,
        head: &Parts,
    ) -> Result<Option<Response>, Error> {
        let Some((file, _)) = self.table.find(key).await? else { return Ok(None) };
        let Some(object) = (if is_thumbnail { file.thumbnail } else { Some(file.content) }) else {
            return Ok(None);
        };
        let cache_control = match signed_for {
            // A shared cache may ignore the query, and would then serve the file to anyone.
            Some(remaining) => format!("private, max-age={}, immutable", remaining.as_secs()),
            None if file.needs_signature => return Ok(None),
            None => self.cache_control(&object, head).to_owned(),
        };
        let header = |name| head.headers.get(name).and_then(|value| value.to_str().ok());
        let tag = format!("\"{}\"", key.id);
        let response = Response::builder().header(CACHE_CONTROL, cache_control).header(ETAG, &tag);
        if header(IF_NONE_MATCH).is_some_and(|tags| tags.contains(&tag)) {
            return finish(response.status(StatusCode::NOT_MODIFIED), Body::empty());
        }
        let size = object.size;
        let (response, range) = match header(RANGE).and_then(|range| parse_range(range, size)) {
            None => (response, 0..size),
            Some(range) if range.is_empty() => {
                let response = Response::builder().status(StatusCode::RANGE_NOT_SATISFIABLE);
                return finish(response.header(CONTENT_RANGE, format!("bytes */{size}")), Body::empty());
            }
            Some(range) => {
                let text = format!("bytes {}-{}/{size}", range.start, range.end - 1);
                (response.status(StatusCode::PARTIAL_CONTENT).header(CONTENT_RANGE, text), range)
            }
        };
        let response =
            describe(response, &file.name, &object).header(CONTENT_LENGTH, range.end - range.start);
        let store = self.location.store(&self.table).await?;
        let chunks = match store.objects.download(&key.object(is_thumbnail)).await {
            Err(error) if error.is_not_found() => return self.require_deleted(key).await.map(|()| None),
            chunks => chunks?,
        };
        if head.method == Method::HEAD {
            return finish(response, Body::empty());
        }
        let mut offset = 0;
        let within = chunks.map_ok(move |chunk| {
            let (start, length) = (offset, chunk.len() as u64);
            offset += length;
            let index = |at: u64| at.saturating_sub(start).min(length) as usize;
            (start < range.end).then(|| chunk.slice(index(range.start)..index(range.end)))
        });
        let within = within.try_take_while(|chunk| future::ready(Ok(chunk.is_some())));
        finish(response, Body::from_stream(within.map_ok(Option::unwrap_or_default)))
    }

    /// A file that the storage lacks was deleted just now, or has yet to be put back after a restore or a failover.
    /// Clients take 404 as final, so the latter is an error.
    async fn require_deleted(&self, key: &Key) -> Result<(), Error> {
        if self.table.find(key).await?.is_some() {
            return Err(Error::Storage("a file is missing; run `seawall files restore`".to_owned()));
        }
        Ok(())
    }

    /// A purge names one URL, so a shared cache may keep no other. Without purges, it keeps a deleted file for a day.
    fn cache_control(&self, object: &Object, head: &Parts) -> &'static str {
        match head.uri.path() == object.path && head.uri.query().is_none() {
            false => "private, max-age=86400, immutable",
            true if self.config.cdn_purge.is_empty() => "public, max-age=86400, immutable",
            true => "public, max-age=86400, s-maxage=31536000, immutable",
        }
    }
}

fn describe(response: Builder, name: &str, object: &Object) -> Builder {
    let is_shown = ["image/", "video/", "audio/"].iter().any(|kind| object.content_type.starts_with(kind));
    let (disposition, content_type) =
        if is_shown { ("inline", &*object.content_type) } else { ("attachment", "application/octet-stream") };
    let (ascii, encoded) = (ascii_name(name), utf8_percent_encode(name, NON_ALPHANUMERIC));
    response
        .header(CONTENT_TYPE, content_type)
        .header(
            CONTENT_DISPOSITION,
            format!("{disposition}; filename=\"{ascii}\"; filename*=UTF-8''{encoded}"),
        )
        .header(X_CONTENT_TYPE_OPTIONS, "nosniff")
        .header(CONTENT_SECURITY_POLICY, POLICY)
        .header(ACCEPT_RANGES, "bytes")
        .header(ACCESS_CONTROL_ALLOW_ORIGIN, "*")
        .header("x-robots-tag", "noindex")
}

fn finish(response: Builder, body: Body) -> Result<Option<Response>, Error> {
    response.body(body).map(Some).map_err(|error| Error::Storage(error.to_string()))
}

fn uncached(problem: Problem) -> Response {
    ([(CACHE_CONTROL, "no-store")], problem).into_response()
}

/// One range of bytes, which is empty if it lies beyond the file. `None` means the whole file.
fn parse_range(header: &str, size: u64) -> Option<Range<u64>> {
    match header.strip_prefix("bytes=")?.split_once('-')? {
        ("", length) => Some(size.saturating_sub(length.parse().ok()?)..size),
        (first, "") => Some(first.parse().ok()?..size),
        (first, last) => {
            let (first, last): (u64, u64) = (first.parse().ok()?, last.parse().ok()?);
            (first <= last).then(|| first..last.saturating_add(1).min(size))
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn ranges_are_cut_to_the_file_or_ignored() {
        for (header, expected) in [
            ("bytes=0-1", Some(0..2)),
            ("bytes=4-", Some(4..10)),
            ("bytes=-3", Some(7..10)),
            ("bytes=-30", Some(0..10)),
            ("bytes=8-18446744073709551615", Some(8..10)),
            ("bytes=10-", Some(10..10)),
            ("bytes=5-2", None),
            ("bytes=0-1,4-5", None),
            ("lines=0-1", None),
        ] {
            assert_eq!(super::parse_range(header, 10), expected, "{header}");
        }
    }
}
