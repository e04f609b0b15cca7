//! Finds the numeric literals in a presets file and generates replacements for them.
//!
//! This is a scanner, not a parser. It skips comments, attributes and tests, and treats a digit after a
//! letter as part of an identifier. In strings such digits do count, because `"p95(ranking) > 100ms"` holds
//! two preset values. The exception is a lone `s` followed by one digit.

use std::ops::Range;

use crate::tidy::source::{code, code_and_comments};

/// A number in the text of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Number {
    /// In characters, not bytes.
    range: Range<usize>,
    /// One-based.
    pub line: usize,
    /// The original literal.
    pub old: String,
    /// Replacement values. The first that compiles is used.
    pub replacements: Vec<String>,
}

impl Number {
    pub(super) fn replaced(&self, text: &str, new: &str) -> String {
        let before = text.chars().take(self.range.start);
        before.chain(new.chars()).chain(text.chars().skip(self.range.end)).collect()
    }
}

/// Every number in `text`, in order.
pub(super) fn find(text: &str) -> Vec<Number> {
    let source = Source::new(text);
    let mut numbers = Vec::new();
    let mut at = 0;
    while at < source.end {
        let Some(literal) = source.literal(at) else {
            at += 1;
            continue;
        };
        at += literal.len();
        numbers.extend(source.number(at - literal.len(), literal));
    }
    numbers
}

struct Source {
    text: Vec<char>,
    kinds: Vec<Kind>,
    /// Where tests begin, or the end.
    end: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Code,
    String,
    /// A comment or an attribute.
    Ignored,
}

impl Source {
    fn new(text: &str) -> Source {
        let code_only: Vec<char> = code(text).chars().collect();
        let commented: Vec<char> = code_and_comments(text).chars().collect();
        let text: Vec<char> = text.chars().collect();
        // A character that neither view blanks is code, one that both blank is in a string, and the rest is
        // comment.
        let kind = |((all, code_only), commented): ((&char, &char), &char)| {
            if all == code_only {
                Kind::Code
            } else if all == commented {
                Kind::Ignored
            } else {
                Kind::String
            }
        };
        let mut kinds: Vec<Kind> = text.iter().zip(&code_only).zip(&commented).map(kind).collect();
        let code_only: String = code_only.iter().map(|c| if c.is_ascii() { *c } else { '?' }).collect();
        for (start, _) in code_only.match_indices("#[").chain(code_only.match_indices("#![")) {
            kinds[start..attribute_end(&code_only, start)].fill(Kind::Ignored);
        }
        let end = code_only.find("#[cfg(test)]").unwrap_or(text.len());
        Source { text, kinds, end }
    }

    /// The literal starting at `at`, including a fraction or a radix prefix.
    fn literal(&self, at: usize) -> Option<String> {
        let kind = self.kinds[at];
        let digit = |at: usize| self.text.get(at).is_some_and(char::is_ascii_digit);
        if kind == Kind::Ignored || !digit(at) || self.is_in_identifier(at) {
            return None;
        }
        let mut end = at;
        let has_radix = self.text[at] == '0' && matches!(self.text.get(at + 1), Some('x' | 'o' | 'b'));
        if has_radix && kind == Kind::Code {
            end += 2;
            while self.text.get(end).is_some_and(|c| c.is_ascii_hexdigit() || *c == '_') {
                end += 1;
            }
        } else {
            end = self.digits_end(at);
            // `0..5` is a range and `5.max(1)` a call.
            if self.text.get(end) == Some(&'.') && digit(end + 1) {
                end = self.digits_end(end + 1);
            }
        }
        Some(self.text[at..end].iter().collect())
    }

    fn digits_end(&self, from: usize) -> usize {
        let is_part = |c: &char| c.is_ascii_digit() || *c == '_';
        let all = self.text[from..].iter().take_while(|c| is_part(c)).count();
        // In `2.0_f64` the trailing underscore belongs to the type suffix.
        from + all - self.text[from..from + all].iter().rev().take_while(|c| **c == '_').count()
    }

    fn is_in_identifier(&self, at: usize) -> bool {
        let before = |n: usize| at.checked_sub(n).map(|i| self.text[i]);
        let is_name = |c: char| c.is_alphanumeric() || c == '_';
        let Some(last) = before(1) else { return false };
        match self.kinds[at] {
            // `pair.0` names a field; `0..5` ends with a number.
            Kind::Code if last == '.' => before(2).is_some_and(|c| is_name(c) || c == ')' || c == ']'),
            // The number in a preset name such as `in-flight-100` is not a value.
            Kind::String => {
                let digits = self.text[..at].iter().rev().take_while(|c| c.is_ascii_digit()).count();
                before(digits + 1) == Some('-') && before(digits + 2).is_some_and(char::is_alphabetic)
            }
            Kind::Code | Kind::Ignored => is_name(last),
        }
    }

    fn number(&self, start: usize, literal: String) -> Option<Number> {
        let line = 1 + self.text[..start].iter().filter(|c| **c == '\n').count();
        let replacements = replacements(&literal)?;
        Some(Number { range: start..start + literal.len(), line, old: literal, replacements })
    }
}

/// The offset just past the `]` that closes the attribute at `start`.
fn attribute_end(code: &str, start: usize) -> usize {
    let mut depth = 0_usize;
    for (at, c) in code[start..].char_indices() {
        match c {
            '[' => depth += 1,
            ']' if depth <= 1 => return start + at + 1,
            ']' => depth -= 1,
            _ => (),
        }
    }
    code.len()
}

/// The value plus one, minus one and doubled. The step is in the last written digit, which exposes tests that
/// compare only roughly.
fn replacements(literal: &str) -> Option<Vec<String>> {
    let plain = literal.replace('_', "");
    let mut replacements = match plain.split_once('.') {
        Some((_, decimals)) => {
            let (value, step) = (plain.parse::<f64>().ok()?, 0.1_f64.powi(decimals.len() as i32));
            let all = [value + step, (value - step).max(0.0), value * 2.0];
            all.map(|value| format!("{value:.*}", decimals.len())).to_vec()
        }
        None => {
            let base = match plain.get(..2) {
                Some("0x") => 16,
                Some("0o") => 8,
                Some("0b") => 2,
                _ => 10,
            };
            let digits = if base == 10 { &plain } else { &plain[2..] };
            let value = u128::from_str_radix(digits, base).ok()?;
            let all = [value.checked_add(1), value.checked_sub(1), value.checked_mul(2)];
            all.into_iter().flatten().map(|value| value.to_string()).collect()
        }
    };
    let mut seen = vec![plain];
    replacements.retain(|new| {
        let is_new = !seen.contains(new);
        seen.push(new.clone());
        is_new
    });
    Some(replacements)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each number found, with its line and its first replacement.
    fn first_replacements(text: &str) -> Vec<(usize, String, String)> {
        find(text).into_iter().map(|n| (n.line, n.old, n.replacements[0].clone())).collect()
    }

    fn numbers(text: &str) -> Vec<String> {
        find(text).into_iter().map(|n| n.old).collect()
    }

    const FILE: &str = r#"//! 1 comment.
use std::time::Duration;

/// 2 of a doc comment: `Trip::Failures(5)`.
#[expect(clippy::x, reason = "3 reasons")]
pub fn s0_chat(u64: u64) -> Policy {
    let pair = (Trip::Failures(5), 0.5); // 4
    let [base, max] = [10, 5_000].map(Duration::from_millis);
    let share = pair.1 + 2.0_f64 + 1e3; /* 5 */
    for _ in 0..10 {}
    when("p95(ranking) > 100ms for 10s", "in-flight-50", "cache-ttl=4x", "0.2%", "ratio-s12")
}

#[cfg(test)]
mod tests {
    const N: u32 = 77;
}
"#;

    #[test]
    fn finds_numbers_only_in_code_and_strings() {
        let lines: Vec<_> = first_replacements(FILE).into_iter().map(|(line, old, _)| (line, old)).collect();
        let expected = [
            (7, "5"),
            (7, "0.5"),
            (8, "10"),
            (8, "5_000"),
            (9, "2.0"),
            (9, "1"),
            (10, "0"),
            (10, "10"),
            (11, "95"),
            (11, "100"),
            (11, "10"),
            (11, "4"),
            (11, "0.2"),
            (11, "12"),
        ];
        assert_eq!(lines, expected.map(|(line, old)| (line, old.to_owned())));
    }

    #[test]
    fn replacement_changes_only_the_number() {
        let text = "// ±1\nf(5, \"±100ms\")\n";
        let all: Vec<_> = find(text).iter().map(|n| n.replaced(text, &n.replacements[0])).collect();
        assert_eq!(all, ["// ±1\nf(6, \"±100ms\")\n", "// ±1\nf(5, \"±101ms\")\n"]);
        assert!(FILE.contains("Failures(5), 0.5"));
        let numbers = find(FILE);
        assert!(numbers[1].replaced(FILE, &numbers[1].replacements[0]).contains("Failures(5), 0.6"));
        for number in numbers {
            assert!(number.replacements.iter().all(|new| number.replaced(FILE, new) != FILE), "{number:?}");
        }
    }

    #[test]
    fn distinguishes_identifiers_fields_ranges_and_calls() {
        for (text, expected) in [
            ("let p4 = x.0 + f().1 + a[0].1;", &["0"][..]),
            ("0..5; 1..=2; 3.max(4)", &["0", "5", "1", "2", "3", "4"]),
            ("Level::p99_step_1(u8::MAX, 7u8)", &["7"]),
            ("0x1F + 0b11", &["0x1F", "0b11"]),
            ("const D: [&str; 9] = A;", &["9"]),
            (r#"("in-flight-100", "p2=-1", "ms100")"#, &["2", "1", "100"]),
        ] {
            assert_eq!(numbers(text), expected, "{text}");
        }
    }

    #[test]
    fn replacements_differ_in_last_digit() {
        for (old, new) in [
            ("5", &["6", "4", "10"][..]),
            ("0", &["1"]),
            ("1", &["2", "0"]),
            ("5_000", &["5001", "4999", "10000"]),
            ("0x10", &["17", "15", "32"]),
            ("0.5", &["0.6", "0.4", "1.0"]),
            ("0.70", &["0.71", "0.69", "1.40"]),
            ("0.9", &["1.0", "0.8", "1.8"]),
            ("2.0", &["2.1", "1.9", "4.0"]),
            ("0.0", &["0.1"]),
        ] {
            assert_eq!(replacements(old).unwrap(), new, "{old}");
        }
    }
}
