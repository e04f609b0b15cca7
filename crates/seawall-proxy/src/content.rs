//! A response that the handler assembles from files and bytes.

use std::fs::File;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use seawall_policy::Mono;

use crate::encoding::Encoder;
use crate::fields::Fields;
use crate::handler::End;

/// Called when a response has ended, with the number of body bytes sent.
pub type OnEnd = Box<dyn FnOnce(End, u64, Mono)>;

/// A response whose body is read while it is sent.
pub struct Content {
    pub status: StatusCode,
    /// Without `Content-Length`, which the engine computes.
    pub fields: Fields,
    /// The body. For HEAD, only its length is used.
    pub parts: Vec<Part>,
    pub encoder: Option<Box<dyn Encoder>>,
    /// The longest time without progress.
    pub idle_timeout: Duration,
    pub on_end: Option<OnEnd>,
}

/// A piece of a body.
#[derive(Debug, Clone)]
pub enum Part {
    Bytes(Bytes),
    File(FileRange),
}

impl Part {
    pub(crate) fn size(&self) -> u64 {
        match self {
            Part::Bytes(bytes) => bytes.len() as u64,
            Part::File(range) => range.len,
        }
    }
}

/// Bytes of a regular file. If the file turns out shorter, the response ends with [`End::Broken`].
#[derive(Debug, Clone)]
pub struct FileRange {
    pub file: Arc<File>,
    pub offset: u64,
    pub len: u64,
    /// Whether even a cached read may block, as on NFS or FUSE. Such a file is never read on the event loop.
    pub is_remote: bool,
}
