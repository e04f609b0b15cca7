//! Builds the response for the result of a search.

use std::hash::{BuildHasher, RandomState};
use std::ops::Range;

use bytes::Bytes;
use http::{Method, StatusCode};
use seawall_net::problem::Problem;
use seawall_proxy::content::{FileRange, Part};
use seawall_proxy::encoding::Encoder;
use seawall_proxy::{Fields, Reply, Request, path};

use super::open::Body;
use super::search::Asset;
use super::{Found, Served};
use crate::compress::{self, Accepted};
use crate::config::Compress;

impl Served {
    fn complete(reply: impl Into<Reply>) -> Served {
        Served { reply: reply.into(), parts: Vec::new(), encoder: None }
    }

    fn head(status: StatusCode, fields: Fields) -> Served {
        Served::complete(Reply { status, fields, body: Bytes::new() })
    }
}

impl Found {
    /// `request` has the target that the client sent.
    pub(crate) fn respond(&self, request: &Request, compression: Option<&Compress>) -> Served {
        match self {
            Found::Missing => Served::complete(Problem::not_found("no such file")),
            Found::ErrorPage(asset) => asset.not_found(),
            Found::Forbidden => {
                let message = "the file is not readable, or the directory has no index file";
                Served::complete(Problem::new(StatusCode::FORBIDDEN, "forbidden", message))
            }
            Found::Unavailable => {
                Served::complete(Problem::unavailable("cannot read the file; retry shortly").retry_after(1))
            }
            _ if !matches!(request.method, Method::GET | Method::HEAD) => {
                let mut reply = Reply::from(Problem::method_not_allowed("files accept only GET and HEAD"));
                reply.fields.set("allow", "GET, HEAD");
                Served::complete(reply)
            }
            Found::Directory => redirect_with_slash(request),
            Found::File(asset) => asset.respond(request, compression),
        }
    }
}

fn redirect_with_slash(request: &Request) -> Served {
    // Browsers read a leading `//` or `/\` as another host.
    let directory = path::strip_segments(request.path(), 0).replace('\\', "%5C");
    let query = &request.target[request.path().len()..];

    let mut fields = Fields::default();
    fields.push("location", format!("{}/{query}", directory.trim_end_matches('/')));
    Served::head(StatusCode::MOVED_PERMANENTLY, fields)
}

impl Asset {
    fn respond(&self, request: &Request, compression: Option<&Compress>) -> Served {
        let length = self.body.length();
        let compression = compression.filter(|config| {
            self.encoding.is_none() && compress::applies_to(config, &self.content_type, Some(length))
        });
        let chosen = compression.and_then(|config| compress::choose(config, Accepted::of(request)));

        let mut fields = Fields::with_capacity(6, 192);
        fields.push("etag", &self.validators.etag);
        fields.push("last-modified", &self.validators.last_modified);
        if self.varies || compression.is_some() {
            compress::add_vary(&mut fields);
        }
        if let Some(status) = self.validators.evaluate(&request.fields) {
            if chosen.is_some() {
                compress::weaken_etag(&mut fields);
            }
            return Served::head(status, fields);
        }

        let ranges = self.validators.ranges(&request.fields, length);
        if ranges.as_ref().is_some_and(Vec::is_empty) {
            fields.push("content-range", format!("bytes */{length}"));
            return Served::head(StatusCode::RANGE_NOT_SATISFIABLE, fields);
        }

        fields.push("content-type", &*self.content_type);
        fields.push("accept-ranges", "bytes");
        if let Some(encoding) = self.encoding {
            fields.push("content-encoding", encoding.name());
        }
        match ranges.as_deref() {
            Some([range]) => {
                fields.push("content-range", self.content_range(range));
                single(StatusCode::PARTIAL_CONTENT, fields, self.part(range), None)
            }
            // Clients would apply `Content-Encoding` to the multipart body as a whole.
            Some(ranges) if self.encoding.is_none() => self.multipart(fields, ranges),
            _ => {
                let encoder = compression.zip(chosen).and_then(|(config, encoding)| {
                    compress::begin(config, encoding, Some(length), &mut fields)
                });
                single(StatusCode::OK, fields, self.part(&(0..length)), encoder)
            }
        }
    }

    /// Conditions and ranges concern the missing file, so they do not apply.
    fn not_found(&self) -> Served {
        let mut fields = Fields::default();
        fields.push("content-type", &*self.content_type);
        if self.varies {
            compress::add_vary(&mut fields);
        }
        if let Some(encoding) = self.encoding {
            fields.push("content-encoding", encoding.name());
        }
        single(StatusCode::NOT_FOUND, fields, self.part(&(0..self.body.length())), None)
    }

    fn multipart(&self, mut fields: Fields, ranges: &[Range<u64>]) -> Served {
        // Random, so that no file contains it.
        let boundary = format!("{:020}", RandomState::new().hash_one(&self.validators.etag));
        fields.set("content-type", format!("multipart/byteranges; boundary={boundary}"));

        let mut parts = Vec::new();
        for range in ranges {
            let head = format!(
                "\r\n--{boundary}\r\nContent-Type: {}\r\nContent-Range: {}\r\n\r\n",
                self.content_type,
                self.content_range(range)
            );
            parts.extend([Part::Bytes(head.into()), self.part(range)]);
        }
        parts.push(Part::Bytes(format!("\r\n--{boundary}--\r\n").into()));
        Served { parts, ..Served::head(StatusCode::PARTIAL_CONTENT, fields) }
    }

    fn content_range(&self, range: &Range<u64>) -> String {
        format!("bytes {}-{}/{}", range.start, range.end - 1, self.body.length())
    }

    fn part(&self, range: &Range<u64>) -> Part {
        match &self.body {
            Body::Memory(bytes) => Part::Bytes(bytes.slice(range.start as usize..range.end as usize)),
            Body::Disk { file, is_remote, .. } => Part::File(FileRange {
                file: file.clone(),
                offset: range.start,
                len: range.end - range.start,
                is_remote: *is_remote,
            }),
        }
    }
}

fn single(status: StatusCode, fields: Fields, part: Part, encoder: Option<Box<dyn Encoder>>) -> Served {
    match part {
        Part::Bytes(body) if encoder.is_none() => Served::complete(Reply { status, fields, body }),
        part => Served { parts: vec![part], encoder, ..Served::head(status, fields) },
    }
}
