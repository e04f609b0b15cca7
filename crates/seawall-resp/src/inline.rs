//! Parses inline commands, as typed into telnet: space-separated arguments on one line, optionally quoted.

use crate::decoder::Span;

/// Splits `line`, appending the unescaped arguments to `args` and their ranges to `spans`. Returns false if a
/// quote is unterminated or followed by anything but whitespace. Follows Redis's rules, including its quirks:
/// a quote may open inside an argument, and a vertical tab is whitespace only outside an argument.
pub(crate) fn split(line: &[u8], args: &mut Vec<u8>, spans: &mut Vec<Span>) -> bool {
    let at = |n: usize| line.get(n).copied();
    let mut n = 0;
    loop {
        while at(n).is_some_and(is_space) {
            n += 1;
        }
        if n >= line.len() {
            return true;
        }
        let begin = args.len();
        let mut quote = None;
        loop {
            let Some(byte) = at(n) else {
                if quote.is_some() {
                    return false;
                }
                break;
            };
            n += 1;
            match (quote, byte) {
                (Some(b'"'), b'\\') => n += unescape(&line[n..], args),
                (Some(b'\''), b'\\') if at(n) == Some(b'\'') => {
                    args.push(b'\'');
                    n += 1;
                }
                (Some(open), byte) if open == byte => {
                    if at(n).is_some_and(|next| !is_space(next)) {
                        return false;
                    }
                    break;
                }
                (None, b' ' | b'\n' | b'\r' | b'\t') => break,
                (None, b'"' | b'\'') => quote = Some(byte),
                (_, byte) => args.push(byte),
            }
        }
        spans.push(Span::new(begin, args.len()));
    }
}

/// Decodes the escape after a backslash in double quotes. Returns the number of bytes consumed.
fn unescape(rest: &[u8], args: &mut Vec<u8>) -> usize {
    if let [b'x', high, low, ..] = rest
        && let (Some(high), Some(low)) = (hex(*high), hex(*low))
    {
        args.push(high << 4 | low);
        return 3;
    }
    let Some(byte) = rest.first() else {
        // A trailing backslash is literal, and the quote is then unterminated.
        args.push(b'\\');
        return 0;
    };
    args.push(match byte {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'b' => 8,
        b'a' => 7,
        other => *other,
    });
    1
}

fn hex(byte: u8) -> Option<u8> {
    char::from(byte).to_digit(16).map(|digit| digit as u8)
}

/// Same as C's `isspace`.
fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\n' | b'\r' | 0x0b | 0x0c)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split_args(line: &[u8]) -> Option<Vec<Vec<u8>>> {
        let mut args = Vec::new();
        let mut spans = Vec::new();
        split(line, &mut args, &mut spans)
            .then(|| spans.iter().map(|span| args[span.range()].to_vec()).collect())
    }

    #[test]
    fn inline_arguments_are_split_as_in_redis() {
        for (line, expected) in [
            (&b"set a b"[..], Some(vec![&b"set"[..], b"a", b"b"])),
            (b"  set\t a  ", Some(vec![b"set", b"a"])),
            (b"", Some(vec![])),
            (b"   ", Some(vec![])),
            (b"\"\" ''", Some(vec![b"", b""])),
            (b"\"a b\" 'c d'", Some(vec![b"a b", b"c d"])),
            (b"fo\"o b\"", Some(vec![b"foo b"])),
            (br#""\x41\n\r\t\b\a\q\x4""#, Some(vec![b"A\n\r\t\x08\x07qx4"])),
            (br"'it\'s' '\n'", Some(vec![b"it's", b"\\n"])),
            (b"a\x0bb \x0bc", Some(vec![b"a\x0bb", b"c"])),
            (b"\"a\"b", None),
            (b"\"a", None),
            (b"'a", None),
            (br#""a\""#, None),
            (br#""a\"#, None),
            (b"a'b'c", None),
        ] {
            let expected = expected.map(|args| args.into_iter().map(<[u8]>::to_vec).collect());
            assert_eq!(split_args(line), expected, "{}", line.escape_ascii());
        }
    }
}
