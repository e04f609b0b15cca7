//! Conditional requests and ranges (RFC 9110 §13 and §14).

use std::ops::Range;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use http::StatusCode;
use seawall_proxy::Fields;

use crate::config::Encoding;

/// A request for more ranges gets the whole file.
const RANGES_MAX: usize = 64;
/// The end of the year 9999, the last that an HTTP date can express.
const SECONDS_MAX: i64 = 253_402_300_799;

pub(super) struct Validators {
    pub(super) etag: String,
    pub(super) last_modified: String,
    modified: SystemTime,
}

impl Validators {
    /// The tag is nginx's, so caches stay valid across a migration, and across machines whose files have equal times.
    pub(super) fn new(modified_seconds: i64, length: u64, encoding: Option<Encoding>) -> Validators {
        let modified =
            UNIX_EPOCH + Duration::from_secs(modified_seconds.clamp(0, SECONDS_MAX).unsigned_abs());
        let suffix = encoding.map_or("", Encoding::file_suffix);
        Validators {
            etag: format!("\"{modified_seconds:x}-{length:x}{suffix}\""),
            last_modified: httpdate::fmt_http_date(modified),
            modified,
        }
    }

    /// 412 or 304, if the request's conditions call for one.
    pub(super) fn evaluate(&self, request: &Fields) -> Option<StatusCode> {
        let is_own = |tag: &[u8]| tag == b"*" || tag == self.etag.as_bytes();

        let has_failed = if request.contains("if-match") {
            !request.list("if-match").any(is_own)
        } else {
            date(request, "if-unmodified-since").is_some_and(|since| self.modified > since)
        };
        if has_failed {
            return Some(StatusCode::PRECONDITION_FAILED);
        }

        let is_current = if request.contains("if-none-match") {
            request.list("if-none-match").any(|tag| is_own(tag.strip_prefix(b"W/").unwrap_or(tag)))
        } else {
            // Exact, as in nginx: after a rollback the file is older than the client's copy.
            date(request, "if-modified-since") == Some(self.modified)
        };
        is_current.then_some(StatusCode::NOT_MODIFIED)
    }

    /// The requested ranges that a file of `length` bytes has, or `None` for the whole file.
    pub(super) fn ranges(&self, request: &Fields, length: u64) -> Option<Vec<Range<u64>>> {
        let (unit, specs) = request.get_str("range")?.split_once('=')?;
        let is_current = request.get_str("if-range").is_none_or(|tag| tag == self.etag)
            || date(request, "if-range") == Some(self.modified);
        if !is_current
            || length == 0
            || !unit.eq_ignore_ascii_case("bytes")
            || specs.split(',').count() > RANGES_MAX
        {
            return None;
        }

        let specs = specs.split(',').map(str::trim).filter(|spec| !spec.is_empty());
        let parsed: Option<Vec<Range<u64>>> = specs.map(|spec| parse_range(spec, length)).collect();
        let mut ranges = parsed.unwrap_or_default();
        ranges.retain(|range| !range.is_empty());

        // Overlapping ranges must not multiply the response.
        let total = ranges.iter().map(|range| range.end - range.start).fold(0, u64::saturating_add);
        (total <= length).then_some(ranges)
    }
}

fn date(request: &Fields, name: &str) -> Option<SystemTime> {
    httpdate::parse_http_date(request.get_str(name)?).ok()
}

fn parse_range(spec: &str, length: u64) -> Option<Range<u64>> {
    Some(match spec.split_once('-')? {
        ("", count) => length.saturating_sub(parse_position(count)?)..length,
        (first, "") => parse_position(first)?..length,
        (first, last) => parse_position(first)?..parse_position(last)?.saturating_add(1).min(length),
    })
}

fn parse_position(text: &str) -> Option<u64> {
    let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then(|| text.parse().unwrap_or(u64::MAX))
}
