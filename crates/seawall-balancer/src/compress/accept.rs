//! Reads `Accept-Encoding`.

use http::Method;
use seawall_proxy::Request;

use crate::config::Encoding;

const HEAD: u8 = 1 << 7;

/// The encodings that a request accepts, a bit each, and whether it asks only for the head.
///
/// As in nginx, an encoding must be named, and a weight matters only if it is zero.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(crate) struct Accepted(u8);

impl Accepted {
    pub(crate) fn of(request: &Request) -> Accepted {
        let mut bits = if request.method == Method::HEAD { HEAD } else { 0 };
        for element in request.fields.list("accept-encoding") {
            let mut parts = element.split(|byte| *byte == b';').map(<[u8]>::trim_ascii);
            let name = parts.next().unwrap_or_default();
            if !parts.all(is_positive_weight) {
                continue;
            }

            for encoding in [Encoding::Br, Encoding::Zstd, Encoding::Gzip] {
                if name.eq_ignore_ascii_case(encoding.name().as_bytes()) {
                    bits |= bit(encoding);
                }
            }
        }
        Accepted(bits)
    }

    pub(crate) fn contains(self, encoding: Encoding) -> bool {
        self.0 & bit(encoding) != 0
    }

    pub(super) fn is_head(self) -> bool {
        self.0 & HEAD != 0
    }
}

fn bit(encoding: Encoding) -> u8 {
    1 << (encoding as u8)
}

fn is_positive_weight(parameter: &[u8]) -> bool {
    let [b'q' | b'Q', b'=', weight @ ..] = parameter else { return false };
    str::from_utf8(weight).ok().and_then(|text| text.parse::<f32>().ok()).is_some_and(|weight| weight > 0.0)
}
