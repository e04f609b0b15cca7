//! WebSocket frame headers and masking: RFC 6455, section 5.2.

/// Longest payload of a control frame; section 5.5.
pub(super) const CONTROL_MAX: usize = 125;

/// The type of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Opcode {
    /// A UTF-8 text message.
    Text,
    /// A binary message.
    Binary,
    /// The sender's last frame.
    Close,
    /// Requests a pong with the same payload.
    Ping,
    /// A response to a ping, or an unsolicited heartbeat.
    Pong,
}

impl Opcode {
    const fn bits(self) -> u8 {
        match self {
            Opcode::Text => 1,
            Opcode::Binary => 2,
            Opcode::Close => 8,
            Opcode::Ping => 9,
            Opcode::Pong => 10,
        }
    }
}

/// A protocol violation that closes the connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// A reserved bit is set, but no extension was negotiated.
    #[error("a reserved bit is set")]
    Reserved,
    /// An undefined opcode.
    #[error("the opcode {0} is unknown")]
    Opcode(u8),
    /// A client frame is not masked.
    #[error("a frame is not masked")]
    Unmasked,
    /// A length is not minimally encoded, or has its top bit set.
    #[error("a length is not written in the shortest form")]
    Length,
    /// A control frame exceeds 125 bytes.
    #[error("a control frame is longer than 125 bytes")]
    LongControl,
    /// A control frame is fragmented.
    #[error("a control frame is fragmented")]
    FragmentedControl,
    /// A continuation frame arrived outside a fragmented message.
    #[error("a continuation frame has no message to continue")]
    NothingToContinue,
    /// A new message started before the previous one ended.
    #[error("a message begins inside another")]
    Interleaved,
    /// A close frame of one byte, or with a code that must not be sent.
    #[error("the close frame is malformed")]
    Close,
    /// Text that is not UTF-8.
    #[error("text is not UTF-8")]
    Text,
    /// The message is valid, but exceeds the size limit.
    #[error("a message is longer than {max} bytes")]
    TooLong {
        /// The limit, in bytes.
        max: u32,
    },
}

impl ProtocolError {
    /// The close code for this error; section 7.4.1. An application protocol may use its own for
    /// [`ProtocolError::TooLong`].
    #[must_use]
    pub fn close_code(self) -> u16 {
        match self {
            ProtocolError::Text => 1007,
            ProtocolError::TooLong { .. } => 1009,
            ProtocolError::Reserved
            | ProtocolError::Opcode(_)
            | ProtocolError::Unmasked
            | ProtocolError::Length
            | ProtocolError::LongControl
            | ProtocolError::FragmentedControl
            | ProtocolError::NothingToContinue
            | ProtocolError::Interleaved
            | ProtocolError::Close => 1002,
        }
    }
}

/// Appends the header of a final, unmasked server frame. Exactly `len` bytes of payload must follow.
pub fn header(opcode: Opcode, len: usize, out: &mut Vec<u8>) {
    out.push(0x80 | opcode.bits());
    match len {
        0..=125 => out.push(len as u8),
        126..=0xffff => {
            out.push(126);
            out.extend_from_slice(&(len as u16).to_be_bytes());
        }
        _ => {
            out.push(127);
            out.extend_from_slice(&(len as u64).to_be_bytes());
        }
    }
}

/// Constraints on the next frame, given the earlier ones.
#[derive(Debug, Clone, Copy)]
pub(super) struct Limits {
    /// The size so far of the fragmented message in progress, if any.
    pub(super) partial_len: Option<usize>,
    pub(super) message_max: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FrameHeader {
    /// `None` for a continuation frame.
    pub(super) opcode: Option<Opcode>,
    pub(super) is_final: bool,
    pub(super) key: [u8; 4],
    pub(super) header_len: usize,
    /// Length of the header and payload.
    pub(super) frame_len: usize,
}

/// A parsed header, or the total number of bytes needed to continue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ParsedHeader {
    Incomplete(usize),
    Complete(FrameHeader),
}

/// Parses a header from the start of `bytes`. Validates each byte in order as soon as it is available, so
/// that the error does not depend on how the input was split.
pub(super) fn parse_header(bytes: &[u8], limits: Limits) -> Result<ParsedHeader, ProtocolError> {
    let Some(first) = bytes.first() else { return Ok(ParsedHeader::Incomplete(2)) };
    let (opcode, is_final) = parse_first_byte(*first, limits.partial_len.is_some())?;
    let is_control = matches!(opcode, Some(Opcode::Close | Opcode::Ping | Opcode::Pong));
    let Some(second) = bytes.get(1) else { return Ok(ParsedHeader::Incomplete(2)) };
    if second & 0x80 == 0 {
        return Err(ProtocolError::Unmasked);
    }
    let short_len = second & 0x7f;
    if is_control && usize::from(short_len) > CONTROL_MAX {
        return Err(ProtocolError::LongControl);
    }
    let extended = match short_len {
        126 => 2,
        127 => 8,
        _ => 0,
    };
    let Some(extended) = bytes.get(2..2 + extended) else {
        return Ok(ParsedHeader::Incomplete(2 + extended));
    };
    let len = if extended.is_empty() {
        u64::from(short_len)
    } else {
        extended.iter().fold(0, |len, byte| len << 8 | u64::from(*byte))
    };
    let is_shortest = match extended.len() {
        0 => true,
        2 => len > CONTROL_MAX as u64,
        _ => len > 0xffff && len >> 63 == 0,
    };
    if !is_shortest {
        return Err(ProtocolError::Length);
    }
    let remaining =
        u64::from(limits.message_max).saturating_sub(limits.partial_len.unwrap_or_default() as u64);
    if !is_control && len > remaining {
        return Err(ProtocolError::TooLong { max: limits.message_max });
    }
    let header_len = 2 + extended.len() + 4;
    let Some(&[a, b, c, d]) = bytes.get(header_len - 4..header_len) else {
        return Ok(ParsedHeader::Incomplete(header_len));
    };
    // The cast is safe: `len` is at most `message_max`, a `u32`.
    let frame_len = header_len + len as usize;
    Ok(ParsedHeader::Complete(FrameHeader { opcode, is_final, key: [a, b, c, d], header_len, frame_len }))
}

fn parse_first_byte(byte: u8, in_message: bool) -> Result<(Option<Opcode>, bool), ProtocolError> {
    let is_final = byte & 0x80 != 0;
    if byte & 0x70 != 0 {
        return Err(ProtocolError::Reserved);
    }
    let opcode = match byte & 0x0f {
        0 => None,
        1 => Some(Opcode::Text),
        2 => Some(Opcode::Binary),
        8 => Some(Opcode::Close),
        9 => Some(Opcode::Ping),
        10 => Some(Opcode::Pong),
        unknown => return Err(ProtocolError::Opcode(unknown)),
    };
    match opcode {
        None if !in_message => Err(ProtocolError::NothingToContinue),
        Some(Opcode::Text | Opcode::Binary) if in_message => Err(ProtocolError::Interleaved),
        Some(Opcode::Close | Opcode::Ping | Opcode::Pong) if !is_final => {
            Err(ProtocolError::FragmentedControl)
        }
        _ => Ok((opcode, is_final)),
    }
}

/// Unmasks a payload in place, eight bytes at a time.
pub(super) fn unmask(payload: &mut [u8], key: [u8; 4]) {
    let [a, b, c, d] = key;
    let wide_key = u64::from_ne_bytes([a, b, c, d, a, b, c, d]);
    let (chunks, rest) = payload.as_chunks_mut::<8>();
    for chunk in chunks {
        *chunk = (u64::from_ne_bytes(*chunk) ^ wide_key).to_ne_bytes();
    }
    for (byte, key) in rest.iter_mut().zip(key.iter().cycle()) {
        *byte ^= key;
    }
}

#[cfg(test)]
mod tests;

#[doc(hidden)]
#[deprecated = "use `ProtocolError`"]
pub use self::ProtocolError as Fault;
