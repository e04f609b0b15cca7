//! Reads request bodies that carry files, in bounded memory.
//!
//! A request holds one file at a time. It reserves memory as its bytes arrive, not by its `Content-Length`, so a slow
//! client holds only what it has sent.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, BodyDataStream, HttpBody};
use bytes::{Bytes, BytesMut};
use futures_util::{FutureExt, StreamExt, stream};
use http::HeaderMap;
use http::header::{CONTENT_TYPE, EXPECT};
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use tokio::sync::Semaphore;

use crate::{Error, File, Key, Media, Owner, Purpose};

const PARTS_MAX: usize = 32;
/// What a part may take beyond its content: its head, and a chunk of the next part.
const PART_SLACK: usize = 1 << 20;
/// Bytes of a refused body that are read and dropped. Closing a connection with unread bytes resets it, and many
/// clients then report the reset instead of the response.
const DISCARDED_MAX: usize = 128 << 20;
/// As nginx's `lingering_time`.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(30);

/// What a form may hold.
#[derive(Debug, Clone, Copy)]
pub struct Expected {
    pub owner: Owner,
    pub purpose: Purpose,
    pub files_max: usize,
    /// For all other fields together.
    pub text_bytes_max: usize,
}

/// A form whose files are stored.
#[derive(Debug, Default)]
pub struct Received {
    pub fields: Vec<(String, Bytes)>,
    /// Each with the name of its field.
    pub files: Vec<(String, Key, File)>,
}

/// A request's share of the memory for uploads.
pub struct Reservation {
    budget: Arc<Semaphore>,
    bytes: usize,
}

impl Reservation {
    fn grow(&mut self, bytes: usize) -> Result<(), Error> {
        let permits = u32::try_from(bytes).map_err(|_| Error::Busy)?;
        self.budget.try_acquire_many(permits).map_err(|_| Error::Busy)?.forget();
        self.bytes += bytes;
        Ok(())
    }

    fn clear(&mut self) {
        self.budget.add_permits(std::mem::take(&mut self.bytes));
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.clear();
    }
}

#[must_use]
pub fn is_multipart(headers: &HeaderMap) -> bool {
    content_type(headers)
        .split(';')
        .next()
        .is_some_and(|it| it.trim().eq_ignore_ascii_case("multipart/form-data"))
}

fn content_type(headers: &HeaderMap) -> &str {
    headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

impl Media {
    /// Drops the unread body of a refused request, so that its client receives the response.
    pub fn discard(&self, headers: &HeaderMap, body: Body) {
        // A client that waits for 100 Continue sends nothing.
        if !headers.contains_key(EXPECT) {
            self.discard_rest(body.into_data_stream());
        }
    }

    /// In a task, so that the response does not wait for it.
    fn discard_rest(&self, mut chunks: BodyDataStream) {
        let read = async move {
            let mut total = 0;
            while total <= DISCARDED_MAX {
                let Some(Ok(chunk)) = chunks.next().await else { return };
                total += chunk.len();
            }
        };
        self.host.tasks.connection("files-discard", tokio::time::timeout(DISCARD_TIMEOUT, read).map(drop));
    }

    /// Reads a body of up to `max` bytes that is or contains one file. Keep the reservation for as long as the bytes.
    pub async fn read_body(
        &self,
        headers: &HeaderMap,
        body: Body,
        max: usize,
    ) -> Result<(Bytes, Reservation), Error> {
        let mut chunks = self.check_length(headers, body, max)?;
        let (mut bytes, mut reservation) = (BytesMut::new(), self.reservation());
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk.map_err(|_| Error::Malformed)?;
            if let Err(error) = self.reserve(&mut reservation, chunk.len(), max) {
                self.discard_rest(chunks);
                return Err(error);
            }
            bytes.extend_from_slice(&chunk);
        }
        Ok((bytes.freeze(), reservation))
    }

    /// Reads a multipart form, and [stores](Media::store) each of its files as it ends.
    pub async fn read_form(
        &self,
        headers: &HeaderMap,
        body: Body,
        expected: Expected,
    ) -> Result<Received, Error> {
        let max = expected.files_max * self.config.size_max() + expected.text_bytes_max + PART_SLACK;
        let mut chunks = self.check_length(headers, body, max)?;
        let received = Box::pin(self.read_parts(headers, &mut chunks, expected)).await;
        if received.is_err() {
            self.discard_rest(chunks);
        }
        received
    }

    async fn read_parts(
        &self,
        headers: &HeaderMap,
        chunks: &mut BodyDataStream,
        expected: Expected,
    ) -> Result<Received, Error> {
        let boundary =
            multer::parse_boundary(content_type(headers)).ok().filter(|it| (1..=70).contains(&it.len()));
        let reservation = Mutex::new(self.reservation());
        let part_max = self.config.size_max().max(expected.text_bytes_max) + PART_SLACK;
        // The parser reports an incomplete form if one of its polls yields both the first boundary and the end.
        let metered = chunks.chain(stream::iter([Ok(Bytes::new())])).then(|chunk| async {
            // The parser would otherwise read ahead for as long as chunks are ready.
            tokio::task::yield_now().await;
            let chunk = chunk.map_err(|_| Error::Malformed)?;
            self.reserve(&mut reservation.lock(), chunk.len(), part_max).map(|()| chunk)
        });
        let mut form = multer::Multipart::new(metered, boundary.ok_or(Error::Malformed)?);
        let (mut received, mut text_bytes) = (Received::default(), 0);
        while let Some(part) = form.next_field().await.map_err(form_error)? {
            let field = part.name().filter(|_| part.index() < PARTS_MAX).ok_or(Error::Malformed)?.to_owned();
            let name = part.file_name().filter(|_| field != "payload_json").map(file_name);
            let bytes = part.bytes().await.map_err(form_error)?;
            match name {
                // A browser's file input without a choice.
                Some(name) if name.is_empty() && bytes.is_empty() => {}
                Some(_) if received.files.len() == expected.files_max => {
                    return Err(Error::TooManyFiles(expected.files_max));
                }
                Some(name) => {
                    let (key, file) = self.store(expected.owner, expected.purpose, &name, bytes).await?;
                    received.files.push((field, key, file));
                    reservation.lock().clear();
                }
                None if text_bytes + bytes.len() > expected.text_bytes_max => {
                    return Err(Error::TooLarge(self.config.size_max()));
                }
                None => {
                    text_bytes += bytes.len();
                    received.fields.push((field, bytes));
                }
            }
        }
        Ok(received)
    }

    fn check_length(&self, headers: &HeaderMap, body: Body, max: usize) -> Result<BodyDataStream, Error> {
        if body.size_hint().lower() <= max as u64 {
            return Ok(body.into_data_stream());
        }
        self.discard(headers, body);
        Err(Error::TooLarge(self.config.size_max()))
    }

    fn reservation(&self) -> Reservation {
        Reservation { budget: self.buffered.clone(), bytes: 0 }
    }

    fn reserve(&self, reservation: &mut Reservation, bytes: usize, max: usize) -> Result<(), Error> {
        if reservation.bytes + bytes > max {
            return Err(Error::TooLarge(self.config.size_max()));
        }
        reservation.grow(bytes)
    }
}

/// Browsers percent-encode quotes and line ends in a name, and aiohttp every byte that is not a letter.
fn file_name(name: &str) -> String {
    percent_decode_str(name).decode_utf8().map_or_else(|_| name.to_owned(), String::from)
}

fn form_error(error: multer::Error) -> Error {
    match error {
        multer::Error::StreamReadFailed(cause) => {
            cause.downcast::<Error>().map_or(Error::Malformed, |error| *error)
        }
        _ => Error::Malformed,
    }
}
