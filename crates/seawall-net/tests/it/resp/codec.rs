//! The RESP decoder without a socket: any split of the input yields the same commands.

use proptest::prelude::*;
use seawall_net::resp::decoder::Limits;
use seawall_net::resp::{Decoder, ProtocolError};

use crate::properties::resp::{Args, SMALL, decode};

#[test]
fn large_command_memory_is_released() {
    let mut decoder = Decoder::new(Limits { args_max: 10_000, request_max: 1 << 20 });
    let large = format!("*10000\r\n{}", "$1\r\na\r\n".repeat(10_000));
    assert_eq!(decode(&mut decoder, large.as_bytes(), &[]).0.len(), 1);
    assert!(decoder.heap_size() < 4096, "{}", decoder.heap_size());
}

fn almost_valid_resp() -> impl Strategy<Value = Vec<u8>> {
    let piece = prop_oneof![
        5 => (0..9_usize, "[a-z\\x00\r\n ]{0,9}").prop_map(|(n, text)| format!("${n}\r\n{text}\r\n").into_bytes()),
        5 => "[a-zA-Z.]{1,12}".prop_map(|arg| format!("${}\r\n{arg}\r\n", arg.len()).into_bytes()),
        5 => (-2..5_i64).prop_map(|n| format!("*{n}\r\n").into_bytes()),
        2 => "[a-z\"'\\\\x0-9 ]{0,20}\r?\n".prop_map(String::into_bytes),
        1 => proptest::collection::vec(any::<u8>(), 0..6),
        1 => Just(b"\r\n".to_vec()),
        1 => (0..400_usize).prop_map(|n| format!("${n}\r\n{}\r\n", "x".repeat(n)).into_bytes()),
        1 => (0..40_usize).prop_map(|n| format!("*{n}\r\n").into_bytes()),
    ];
    proptest::collection::vec(piece, 0..30).prop_map(|pieces| pieces.concat())
}

fn commands() -> impl Strategy<Value = Vec<Args>> {
    let arg = proptest::collection::vec(any::<u8>(), 0..30);
    proptest::collection::vec(proptest::collection::vec(arg, 1..6), 0..10)
}

proptest! {
    #[test]
    fn fuzz_any_split_gives_the_same_commands(
        bytes in almost_valid_resp(),
        pieces in proptest::collection::vec(1..12_usize, 0..200),
    ) {
        let whole = decode(&mut Decoder::new(SMALL), &bytes, &[]);
        let split = decode(&mut Decoder::new(SMALL), &bytes, &pieces);
        let bytewise = decode(&mut Decoder::new(SMALL), &bytes, &vec![1; bytes.len()]);
        prop_assert_eq!((&whole.0, whole.1), (&split.0, split.1));
        prop_assert_eq!((whole.0, whole.1), (bytewise.0, bytewise.1));
    }

    #[test]
    fn fuzz_random_bytes_never_panic(
        bytes in proptest::collection::vec(any::<u8>(), 0..600),
        is_unauthenticated: bool,
    ) {
        let mut decoder = Decoder::new(SMALL);
        decoder.set_unauthenticated(is_unauthenticated);
        decode(&mut decoder, &bytes, &[7; 100]);
    }

    #[test]
    fn fuzz_memory_is_bounded_by_the_limits(bytes in almost_valid_resp(), repeats in 1..20_usize) {
        let mut decoder = Decoder::new(SMALL);
        let (_, _, peak_memory) = decode(&mut decoder, &bytes.repeat(repeats), &[64; 1000]);
        // One request, one piece, the argument spans, and an inline command's arguments.
        prop_assert!(peak_memory <= 200 + 64 + 64 * 1024 + 2048, "{peak_memory}");
    }

    #[test]
    fn fuzz_commands_round_trip(
        sent in commands(),
        pieces in proptest::collection::vec(1..40_usize, 0..60),
    ) {
        let mut bytes = Vec::new();
        for args in &sent {
            bytes.extend_from_slice(format!("*{}\r\n", args.len()).as_bytes());
            for arg in args {
                bytes.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
                bytes.extend_from_slice(arg);
                bytes.extend_from_slice(b"\r\n");
            }
        }
        let (decoded, error, _) = decode(&mut Decoder::default(), &bytes, &pieces);
        prop_assert_eq!((decoded, error), (sent, None));
    }
}

#[test]
fn command_size_limit_is_exact() {
    let limits = Limits { args_max: 2, request_max: 100 };
    let encode = |n: usize| format!("*1\r\n${n}\r\n{}\r\n", "x".repeat(n)).into_bytes();
    let longest = (1..100).rev().find(|n| encode(*n).len() <= 100).unwrap();
    let decoded = decode(&mut Decoder::new(limits), &encode(longest), &[]);
    assert_eq!((decoded.0.len(), decoded.1), (1, None));
    assert_eq!(decode(&mut Decoder::new(limits), &encode(longest + 1), &[]).1, Some(ProtocolError::Length));
    assert_eq!(decode(&mut Decoder::new(limits), b"*3\r\n", &[]).1, Some(ProtocolError::Count));
}

#[test]
fn line_limit_matches_redis_under_any_split() {
    let line = |n: usize| [vec![b'x'; n], b"\n".to_vec()].concat();
    for pieces in [vec![], vec![1000; 100], vec![65_536], vec![65_537]] {
        let decoded = decode(&mut Decoder::default(), &line(65_536), &pieces);
        assert_eq!((decoded.0.len(), decoded.1), (1, None), "{}", pieces.len());
        let decoded = decode(&mut Decoder::default(), &line(65_537), &pieces);
        assert_eq!((decoded.0.len(), decoded.1), (0, Some(ProtocolError::LongLine)), "{}", pieces.len());
    }
}

#[test]
fn empty_lines_and_arrays_are_consumed() {
    let mut decoder = Decoder::default();
    let result = decoder.decode(b"\r\n\n*0\r\n*-1\r\n*1\r\n$4").unwrap();
    assert_eq!((result.bytes, result.command.is_none()), (12, true));
    let result = decoder.decode(b"*1\r\n$4\r\nPING\r\nrest").unwrap();
    assert_eq!((result.bytes, result.command.unwrap().name()), (14, &b"PING"[..]));
}
