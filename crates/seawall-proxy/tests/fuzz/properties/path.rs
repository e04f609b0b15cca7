//! Properties of path normalisation.

use percent_encoding::percent_decode_str;
use seawall_proxy::path::{match_key, resolve, strip_segments};

/// No backend may find a dot segment: whether or not it decodes escapes, splits at backslashes, or drops
/// `;parameters`.
fn check_no_dot_segment(path: &str) {
    for reading in [path.as_bytes(), &percent_decode_str(path).collect::<Vec<_>>()] {
        assert!(!reading.contains(&0), "{path:?}");
        for segment in reading.split(|byte| b"/\\".contains(byte)) {
            let name = segment.split(|byte| *byte == b';').next();
            assert!(!matches!(name, Some(b"." | b"..")), "{path:?}");
        }
    }
}

fn segments(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    key.split(|byte| *byte == b'/').filter(|segment| !segment.is_empty())
}

/// The input is a path without its first slash.
pub(super) fn check(input: &[u8]) {
    // The head parsers refuse control characters.
    let path = format!("/{}", String::from_utf8_lossy(input).replace(|c: char| c.is_ascii_control(), ""));
    let Ok(resolved) = resolve(&path) else { return };
    assert!(resolved.starts_with('/') && resolved.len() <= path.len(), "{resolved:?}");
    assert_eq!(resolve(&resolved).as_deref(), Ok(&*resolved));
    check_no_dot_segment(&resolved);

    let key = match_key(&resolved);
    assert!(key.starts_with(b"/") && !key.windows(2).any(|pair| pair == b"//"), "{resolved:?}");
    assert!(segments(&key).eq(segments(&percent_decode_str(&resolved).collect::<Vec<_>>())), "{resolved:?}");
    for count in 0..4 {
        let rest = strip_segments(&resolved, count);
        assert!(
            rest.starts_with('/') && !rest.starts_with("//") && resolved.ends_with(&rest[1..]),
            "{rest:?}"
        );
        assert!(segments(&match_key(&rest)).eq(segments(&key).skip(count)), "{resolved:?} less {count}");
        check_no_dot_segment(&rest);
    }
}
