//! Reduces a `Referer` to its host. The rest of the URL can identify a person, and so can an IP address.

/// Stands for an unusable referrer, and for those beyond a limit.
pub(super) const OTHER: &str = "other";
const HOST_LEN_MAX: usize = 100;

/// A table, because every redirect with a referrer tests each byte of its host.
static IS_HOST_BYTE: [bool; 256] = {
    let mut table = [false; 256];
    let mut byte = 0_u8;
    while byte.is_ascii() {
        table[byte as usize] = byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_');
        byte += 1;
    }
    table
};

/// The host without `www.`, in any case; empty for no referrer; or [`OTHER`].
pub(super) fn host(referrer: &[u8]) -> &[u8] {
    if referrer.is_empty() { referrer } else { name(referrer).unwrap_or(OTHER.as_bytes()) }
}

fn name(url: &[u8]) -> Option<&[u8]> {
    let rest = url[url.iter().position(|byte| *byte == b':')?..].strip_prefix(b"://")?;
    let host = bare_host(rest).or_else(|| host_in_authority(rest))?;
    let host = host.strip_suffix(b".").unwrap_or(host);
    let top_level = host.rsplit(|byte| *byte == b'.').next()?;
    let is_name = top_level.first()?.is_ascii_alphabetic()
        && (top_level.len() < host.len() || host == b"localhost")
        && host.len() <= HOST_LEN_MAX;
    is_name.then(|| host.strip_prefix(b"www.").unwrap_or(host))
}

/// The usual case of [`host_in_authority`], in one pass: no user and no port, and then a slash.
fn bare_host(rest: &[u8]) -> Option<&[u8]> {
    let end = rest.iter().position(|byte| !IS_HOST_BYTE[usize::from(*byte)])?;
    (rest[end] == b'/').then_some(&rest[..end])
}

/// `rest` is what follows a URL's `://`.
fn host_in_authority(rest: &[u8]) -> Option<&[u8]> {
    let authority = rest.split(|byte| matches!(byte, b'/' | b'?' | b'#')).next()?;
    let host = authority.rsplit(|byte| *byte == b'@').next()?.split(|byte| *byte == b':').next()?;
    host.iter().all(|byte| IS_HOST_BYTE[usize::from(*byte)]).then_some(host)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_host_name_is_kept() {
        for (referrer, expected) in [
            ("", ""),
            ("https://www.example.org/a?user=ada#b", "example.org"),
            ("https://ada:secret@example.org.:8443", "example.org"),
            ("https://ada.lovelace@example.org/", "example.org"),
            ("https://a-b_c.Example.org./@ada", "a-b_c.Example.org"),
            ("https://example.org?next=/a", "example.org"),
            ("https://example.org", "example.org"),
            ("https://example.orgé/", OTHER),
            ("https:///example.org/", OTHER),
            ("android-app://com.google.android.gm/", "com.google.android.gm"),
            ("http://localhost:3000/", "localhost"),
            ("http://203.0.113.7/", OTHER),
            ("http://[2001:db8::1]/", OTHER),
            ("https://<script>.org/", OTHER),
            ("https://direct/", OTHER),
            ("https://", OTHER),
            ("=1+1", OTHER),
            (&format!("https://{}.org/", "a".repeat(300)), OTHER),
        ] {
            assert_eq!(host(referrer.as_bytes()), expected.as_bytes(), "{referrer}");
        }
    }
}
