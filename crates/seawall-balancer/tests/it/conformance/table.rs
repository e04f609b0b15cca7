//! Reads the tables of cases: one case per line, with ` :: ` between columns.
//!
//! In a message, `|` is CRLF, `\xNN` is a byte, `<3*ab>` is `ababab`, and `$NAME` is one of [`SHORTHANDS`].
//! In a result, `$SAME` is the column before it. A chunked body appears decoded, followed by CRLF and its
//! trailers if it has any.

use std::collections::BTreeSet;

pub(super) const REQUESTS: &str = include_str!("cases/requests.txt");
pub(super) const RESPONSES: &str = include_str!("cases/responses.txt");
pub(super) const TRANSLATED: &str = include_str!("cases/translated.txt");
pub(super) const HTTP2_REQUESTS: &str = include_str!("cases/http2_requests.txt");
pub(super) const HTTP2_RESPONSES: &str = include_str!("cases/http2_responses.txt");

/// Replaced in this order.
const SHORTHANDS: [(&str, &str); 9] = [
    ("$CHUNKED", "$POST$TE|"),
    ("$GET", "GET / HTTP/1.1|Host: a|"),
    ("$HEAD", "HEAD / HTTP/1.1|Host: a|"),
    ("$POST", "POST / HTTP/1.1|Host: a|"),
    ("$TE", "Transfer-Encoding: chunked|"),
    ("$OK", "HTTP/1.1 200 OK|"),
    ("$get", ":method=GET|$origin|:path=/"),
    ("$post", ":method=POST|$origin|:path=/"),
    ("$origin", ":scheme=http|:authority=a"),
];

pub(super) fn rows<const N: usize>(table: &str) -> Vec<[&str; N]> {
    let lines = table.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(|line| line.split(" :: ").collect::<Vec<_>>().try_into().unwrap()).collect()
}

pub(super) fn without_shorthands(text: &str) -> String {
    SHORTHANDS.iter().fold(text.to_owned(), |text, (name, value)| text.replace(name, value))
}

/// The bytes that `text` stands for.
pub(super) fn bytes(text: &str) -> Vec<u8> {
    let text = without_shorthands(text);
    let (mut rest, mut out) = (&*text, Vec::new());
    while let Some(at) = rest.find(['|', '\\', '<']) {
        out.extend(rest[..at].bytes());
        let after = &rest[at + 1..];
        rest = match rest.as_bytes()[at] {
            b'|' => {
                out.extend(b"\r\n");
                after
            }
            b'\\' => {
                out.push(u8::from_str_radix(&after[1..3], 16).unwrap());
                &after[3..]
            }
            _ => {
                let (repeat, after) = after.split_once('>').unwrap();
                let (count, unit) = repeat.split_once('*').unwrap();
                out.extend(bytes(unit).repeat(count.parse().unwrap()));
                after
            }
        };
    }
    out.extend(rest.bytes());
    out
}

/// The start of `bytes`, in the notation of the tables.
pub(super) fn show(bytes: &[u8]) -> String {
    bytes[..bytes.len().min(200)].escape_ascii().to_string().replace("\\r\\n", "|")
}

/// Runs every case and reports all that fail. The last column is the expected result.
pub(super) fn check<const N: usize>(table: &str, mut run: impl FnMut(usize, [&str; N]) -> Vec<u8>) {
    let mut failures = Vec::new();
    for (index, row) in rows::<N>(table).into_iter().enumerate() {
        let (expected, actual) = (bytes(&row[N - 1].replace("$SAME", row[N - 2])), run(index, row));
        if expected != actual {
            failures.push(format!(
                "{}\n  expected {}\n  actual   {}",
                row[0],
                show(&expected),
                show(&actual)
            ));
        }
    }
    assert!(failures.is_empty(), "{} cases failed:\n{}", failures.len(), failures.join("\n"));
}

#[test]
fn there_are_300_distinct_cases_that_name_their_section() {
    let (mut names, mut inputs) = (BTreeSet::new(), BTreeSet::new());
    for (index, table) in
        [REQUESTS, RESPONSES, TRANSLATED, HTTP2_REQUESTS, HTTP2_RESPONSES].iter().enumerate()
    {
        for (name, rest) in
            table.lines().filter(|line| !line.starts_with('#')).filter_map(|l| l.split_once(" :: "))
        {
            assert!(["9110 §", "9112 §", "9113 §"].iter().any(|rfc| name.starts_with(rfc)), "{name}");
            let input = rest.rsplit_once(" :: ").unwrap().0;
            assert!(names.insert((index, name)) && inputs.insert((index, input)), "{name} is a duplicate");
        }
    }
    assert!(names.len() >= 300, "{} cases", names.len());
}
