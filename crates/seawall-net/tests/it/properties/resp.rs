//! The RESP decoder for commands, and the parser for replies.

use seawall_net::resp::decoder::Limits;
use seawall_net::resp::{Decoder, ProtocolError, Replies};

pub(super) fn check(input: &[u8]) {
    commands(input, SMALL, false);
    commands(input, Limits::default(), true);
    replies(input);
}

fn commands(input: &[u8], limits: Limits, is_unauthenticated: bool) {
    let decode_in = |pieces: &[usize]| {
        let mut decoder = Decoder::new(limits);
        decoder.set_unauthenticated(is_unauthenticated);
        let (commands, error, _) = decode(&mut decoder, input, pieces);
        (commands, error)
    };

    let whole = decode_in(&[]);
    for size in super::piece_sizes(input) {
        assert_eq!(decode_in(&vec![size; input.len()]), whole, "in pieces of {size}");
    }
}

/// Later bytes never change a value that was complete.
fn replies(input: &[u8]) {
    let whole: Vec<_> = Replies::new(input).collect();
    let half: Vec<_> = Replies::new(&input[..input.len() / 2]).collect();
    assert!(whole.starts_with(&half));

    let mut rest = Replies::new(input);
    rest.skip_value();
    assert!(whole.ends_with(&rest.collect::<Vec<_>>()));
}

pub(crate) type Args = Vec<Vec<u8>>;

/// Decodes `bytes` delivered in pieces of these sizes. Returns the commands, the error if any, and the peak
/// memory of the decoder and its unconsumed input.
pub(crate) fn decode(
    decoder: &mut Decoder,
    bytes: &[u8],
    pieces: &[usize],
) -> (Vec<Args>, Option<ProtocolError>, usize) {
    let (mut decoded, mut unread, mut peak_memory) = (Vec::new(), Vec::new(), 0);
    let mut rest = bytes;
    let mut sizes = pieces.iter().copied().chain(std::iter::repeat(usize::MAX));
    while !rest.is_empty() {
        let (piece, after) = rest.split_at(sizes.next().unwrap().clamp(1, rest.len()));
        rest = after;
        unread.extend_from_slice(piece);
        loop {
            let result = match decoder.decode(&unread) {
                Ok(result) => result,
                Err(error) => return (decoded, Some(error), peak_memory),
            };
            let is_complete = result.command.is_some();
            if let Some(command) = result.command {
                decoded.push(command.from(0).map(<[u8]>::to_vec).collect());
            }
            let bytes = result.bytes;
            assert!(bytes <= unread.len() && (bytes > 0 || !is_complete));
            unread.drain(..bytes);
            peak_memory = peak_memory.max(decoder.heap_size() + unread.len());
            if !is_complete {
                break;
            }
        }
    }
    (decoded, None, peak_memory)
}

pub(crate) const SMALL: Limits = Limits { args_max: 20, request_max: 200 };
