//! Close frames: RFC 6455, sections 5.5.1 and 7.4.

use super::frame::{CONTROL_MAX, Opcode, ProtocolError, header};

/// Parses a close frame's status code and reason.
pub(super) fn parse(payload: &[u8]) -> Result<(Option<u16>, &str), ProtocolError> {
    match payload {
        [] => Ok((None, "")),
        [a, b, reason @ ..] => {
            let code = u16::from_be_bytes([*a, *b]);
            if !is_sendable(code) {
                return Err(ProtocolError::Close);
            }
            Ok((Some(code), std::str::from_utf8(reason).map_err(|_| ProtocolError::Text)?))
        }
        [_] => Err(ProtocolError::Close),
    }
}

/// Whether `code` may appear on the wire. The others are reserved or only for local reporting.
fn is_sendable(code: u16) -> bool {
    matches!(code, 1000..=1003 | 1007..=1014 | 3000..=4999)
}

/// Appends a close frame. `reason` is truncated to the 123 bytes that fit.
///
/// # Panics
/// If `code` must not be sent, such as 1005 or 1006.
pub fn close_frame(code: u16, reason: &str, out: &mut Vec<u8>) {
    assert!(is_sendable(code), "close code {code} must not be sent");
    let mut end = reason.len().min(CONTROL_MAX - 2);
    while !reason.is_char_boundary(end) {
        end -= 1;
    }
    let reason = &reason[..end];
    header(Opcode::Close, 2 + reason.len(), out);
    out.extend_from_slice(&code.to_be_bytes());
    out.extend_from_slice(reason.as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_reason_is_truncated_at_a_char_boundary() {
        let mut out = Vec::new();
        close_frame(4002, &"ü".repeat(100), &mut out);
        assert_eq!((out.len(), &out[..4]), (2 + 2 + 122, &[0x88, 124, 0x0f, 0xa2][..]));
        assert_eq!(parse(&out[2..]), Ok((Some(4002), "ü".repeat(61).as_str())));
    }

    #[test]
    fn protocol_errors_have_sendable_close_codes() {
        for error in [ProtocolError::Reserved, ProtocolError::Text, ProtocolError::TooLong { max: 1 }] {
            close_frame(error.close_code(), &error.to_string(), &mut Vec::new());
        }
    }

    #[test]
    #[should_panic(expected = "must not be sent")]
    fn local_only_close_code_panics() {
        close_frame(1006, "", &mut Vec::new());
    }
}
