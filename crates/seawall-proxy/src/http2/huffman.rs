//! Reads HPACK's Huffman code (RFC 7541 Appendix B) without allocating. `h2` does not export its decoder.

/// Code lengths in bits, and their symbols. The code is canonical: it counts up in this order.
const CODES: &[(u32, &[u8])] = &[
    (5, b"012aceiost"),
    (6, b" %-./3456789=A_bdfghlmnpru"),
    (7, b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz"),
    (8, b"&*,;XZ"),
    (10, b"!\"()?"),
    (11, b"'+|"),
    (12, b"#>"),
    (13, b"\x00$@[]~"),
    (14, b"^}"),
    (15, b"<`{"),
    (19, b"\\\xc3\xd0"),
    (20, b"\x80\x82\x83\xa2\xb8\xc2\xe0\xe2"),
    (21, b"\x99\xa1\xa7\xac\xb0\xb1\xb3\xd1\xd8\xd9\xe3\xe5\xe6"),
    (22, b"\x81\x84\x85\x86\x88\x92\x9a\x9c\xa0\xa3\xa4\xa9\xaa\xad\xb2\xb5\xb9\xba\xbb\xbd\xbe\xc4"),
    (22, b"\xc6\xe4\xe8\xe9"),
    (23, b"\x01\x87\x89\x8a\x8b\x8c\x8d\x8f\x93\x95\x96\x97\x98\x9b\x9d\x9e\xa5\xa6\xa8\xae\xaf\xb4"),
    (23, b"\xb6\xb7\xbc\xbf\xc5\xe7\xef"),
    (24, b"\x09\x8e\x90\x91\x94\x9f\xab\xce\xd7\xe1\xec\xed"),
    (25, b"\xc7\xcf\xea\xeb"),
    (26, b"\xc0\xc1\xc8\xc9\xca\xcd\xd2\xd5\xda\xdb\xee\xf0\xf2\xf3\xff"),
    (27, b"\xcb\xcc\xd3\xd4\xd6\xdd\xde\xdf\xf1\xf4\xf5\xf6\xf7\xf8\xfa\xfb\xfc\xfd\xfe"),
    (28, b"\x02\x03\x04\x05\x06\x07\x08\x0b\x0c\x0e\x0f\x10\x11\x12\x13\x14\x15\x17\x18\x19\x1a\x1b"),
    (28, b"\x1c\x1d\x1e\x1f\x7f\xdc\xf9"),
    (30, b"\x0a\x0d\x16"),
];

/// The length of the code that starts with each byte, if it has at most 8 bits.
static SHORT_LENGTHS: [u8; 256] = {
    let mut lengths = [u8::MAX; 256];
    let mut byte = 0;
    while byte < 0xfe {
        lengths[byte] = match byte {
            0x00..0x50 => 5,
            0x50..0xb8 => 6,
            0xb8..0xf8 => 7,
            _ => 8,
        };
        byte += 1;
    }
    lengths
};

/// The symbols of a string, up to its padding or its first error.
struct Symbols<'a> {
    input: &'a [u8],
    /// Holds `len` unread bits at its high end.
    bits: u64,
    len: u32,
}

fn symbols(input: &[u8]) -> Symbols<'_> {
    Symbols { input, bits: 0, len: 0 }
}

/// Whether a symbol with a code of over 8 bits passes `test`, which no other may pass. Faster than decoding.
pub(super) fn has_rare(input: &[u8], test: impl Fn(u8) -> bool) -> bool {
    let mut rest = symbols(input);
    loop {
        rest.skip_short();
        match rest.next() {
            Some(symbol) if test(symbol) => return true,
            Some(_) => {}
            None => return false,
        }
    }
}

/// `None` if the string is invalid.
pub(super) fn decode(input: &[u8]) -> Option<Vec<u8>> {
    let mut rest = symbols(input);
    let text: Vec<u8> = rest.by_ref().collect();
    (rest.len < 8 && rest.bits.leading_ones() == rest.len).then_some(text)
}

impl Symbols<'_> {
    /// Skips the short codes among the bits that are loaded.
    #[inline]
    fn skip_short(&mut self) {
        loop {
            let len = u32::from(SHORT_LENGTHS[(self.bits >> 56) as usize]);
            if len > self.len {
                return;
            }
            self.bits <<= len;
            self.len -= len;
        }
    }
}

impl Iterator for Symbols<'_> {
    type Item = u8;

    #[inline]
    fn next(&mut self) -> Option<u8> {
        while self.len <= 56
            && let Some((byte, rest)) = self.input.split_first()
        {
            self.bits |= u64::from(*byte) << (56 - self.len);
            self.len += 8;
            self.input = rest;
        }

        let mut offset = self.bits;
        for &(len, symbols) in CODES {
            if let Some(symbol) = symbols.get((offset >> (64 - len)) as usize) {
                self.len = self.len.checked_sub(len)?;
                self.bits <<= len;
                return Some(*symbol);
            }
            offset -= (symbols.len() as u64) << (64 - len);
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn skipping_misses_no_rare_symbol(input in prop::collection::vec(any::<u8>(), 0..200)) {
            for wanted in *b"\"?<>`" {
                let is_wanted = |symbol: u8| symbol == wanted;
                prop_assert_eq!(has_rare(&input, is_wanted), symbols(&input).any(is_wanted));
            }
        }
    }

    #[test]
    fn valid_strings_are_decoded() {
        assert_eq!(decode(b"\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff").unwrap(), b"www.example.com");
        assert_eq!(decode(b"\x63\xfc\xfe\x7f\xff\x8f\xff\xfb\xbf\xff\x3f").unwrap(), "/?\"é<".as_bytes());
    }

    #[test]
    fn wrong_padding_is_refused() {
        for input in [b"\x00".as_slice(), b"\x07\xff", b"\xff\xff\xff\xff"] {
            assert_eq!(decode(input), None);
        }
    }
}
