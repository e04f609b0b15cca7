//! Properties of the PROXY protocol's parser.

use seawall_proxy::proxy_protocol::{HEADER_BYTES_MAX, Header, Version, encode, parse};

/// Prefixes checked one by one: more than any header without TLVs.
const PREFIXES_MAX: usize = 256;

/// The input is the start of a connection.
pub(super) fn check(input: &[u8]) {
    let parsed = parse(input);
    // Once a prefix is accepted or refused, more input changes nothing.
    for len in 0..input.len().min(PREFIXES_MAX) {
        let early = parse(&input[..len]);
        assert!(early == Ok(None) || early == parsed, "{early:?} after {len} bytes, then {parsed:?}");
    }
    match parsed {
        Err(_) => {}
        Ok(None) => assert!(input.len() < HEADER_BYTES_MAX),
        Ok(Some(Header { addresses, len })) => {
            assert!(len <= HEADER_BYTES_MAX);
            assert_eq!((parse(&input[..len - 1]), parse(&input[..len])), (Ok(None), parsed));
            for version in [Version::V1, Version::V2] {
                let encoded = encode(version, addresses);
                assert_eq!(parse(&encoded), Ok(Some(Header { addresses, len: encoded.len() })));
            }
        }
    }
}
