use proptest::prelude::*;

use super::*;

const NO_PARTIAL_MESSAGE: Limits = Limits { partial_len: None, message_max: u32::MAX };

/// The header of an unfragmented binary client frame.
fn client_header(len: usize) -> Vec<u8> {
    let mut head = Vec::new();
    header(Opcode::Binary, len, &mut head);
    head[1] |= 0x80;
    head.extend_from_slice(&[1, 2, 3, 4]);
    head
}

#[test]
fn lengths_use_the_shortest_encoding() {
    for (len, expected) in [
        (0, &[0x82, 0][..]),
        (125, &[0x82, 125]),
        (126, &[0x82, 126, 0, 126]),
        (127, &[0x82, 126, 0, 127]),
        (65_535, &[0x82, 126, 0xff, 0xff]),
        (65_536, &[0x82, 127, 0, 0, 0, 0, 0, 1, 0, 0]),
    ] {
        let mut out = Vec::new();
        header(Opcode::Binary, len, &mut out);
        assert_eq!(out, expected, "{len}");
    }
}

#[test]
fn headers_round_trip() {
    for len in [0, 125, 126, 127, 65_535, 65_536, 1 << 24] {
        let head = client_header(len);
        let Ok(ParsedHeader::Complete(parsed)) = parse_header(&head, NO_PARTIAL_MESSAGE) else {
            panic!("{len}")
        };
        assert_eq!((parsed.opcode, parsed.is_final, parsed.key), (Some(Opcode::Binary), true, [1, 2, 3, 4]));
        assert_eq!((parsed.header_len, parsed.frame_len), (head.len(), head.len() + len));
    }
}

#[test]
fn partial_header_never_requests_too_many_bytes() {
    for len in [0, 200, 70_000] {
        let head = client_header(len);
        for n in 0..head.len() {
            let Ok(ParsedHeader::Incomplete(needed)) = parse_header(&head[..n], NO_PARTIAL_MESSAGE) else {
                panic!("{n} of {len}")
            };
            assert!(needed > n && needed <= head.len(), "{n} of {len}: {needed}");
        }
    }
}

#[test]
fn only_text_and_size_errors_have_specific_codes() {
    assert_eq!(ProtocolError::Text.close_code(), 1007);
    assert_eq!(ProtocolError::TooLong { max: 1 }.close_code(), 1009);
    assert_eq!(ProtocolError::Unmasked.close_code(), 1002);
}

proptest! {
    #[test]
    fn unmask_equals_bytewise_xor(
        bytes in proptest::collection::vec(any::<u8>(), 0..100),
        begin in 0..9usize,
        key: [u8; 4],
    ) {
        let begin = begin.min(bytes.len());
        let mut fast = bytes.clone();
        unmask(&mut fast[begin..], key);
        let slow = bytes[begin..].iter().enumerate().map(|(i, byte)| byte ^ key[i % 4]);
        prop_assert_eq!(&fast[..begin], &bytes[..begin]);
        prop_assert_eq!(fast[begin..].to_vec(), slow.collect::<Vec<_>>());
    }
}
