//! What must hold for any input to the parsers. Each check panics on a violation.

mod body;
mod head;
mod path;
mod proxy_protocol;
mod reference;

pub(crate) type Check = fn(&[u8]);

/// Each target's seeds are in `tests/corpus/NAME/`.
pub(crate) const TARGETS: &[(&str, Check)] = &[
    ("proxy-chunked", body::chunked),
    ("proxy-path", path::check),
    ("proxy-protocol", proxy_protocol::check),
    ("proxy-request", head::request),
    ("proxy-response", head::response),
];
