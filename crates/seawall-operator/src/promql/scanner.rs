//! Reads the tokens of an expression.

use regex::{Regex, RegexBuilder};

use super::ParseError;
use crate::tsdb::labels::{is_label_name, is_name_byte};

const REGEX_BYTES_MAX: usize = 256 << 10;
const UNITS: [(&str, i64); 7] = [
    ("ms", 1),
    ("s", 1000),
    ("m", 60_000),
    ("h", 3_600_000),
    ("d", 86_400_000),
    ("w", 7 * 86_400_000),
    ("y", 365 * 86_400_000),
];

pub(super) type Parsed<T> = Result<T, ParseError>;

/// Always stands at the start of a token.
pub(super) struct Scanner<'a> {
    text: &'a str,
    pub at: usize,
}

impl<'a> Scanner<'a> {
    pub(super) fn new(text: &'a str) -> Scanner<'a> {
        let mut scanner = Scanner { text, at: 0 };
        scanner.advance(0);
        scanner
    }

    pub(super) fn rest(&self) -> &'a str {
        &self.text[self.at..]
    }

    /// Skips `bytes`, and the spaces and comments after them.
    pub(super) fn advance(&mut self, bytes: usize) {
        let mut rest = self.rest()[bytes..].trim_start();
        while rest.starts_with('#') {
            rest = rest.split_once('\n').map_or("", |(_, next)| next.trim_start());
        }
        self.at = self.text.len() - rest.len();
    }

    pub(super) fn error(&self, at: usize, message: impl Into<String>) -> ParseError {
        ParseError { position: self.text[..at].chars().count() + 1, message: message.into() }
    }

    pub(super) fn expected(&self, what: &str) -> ParseError {
        let found = match (self.word(), self.rest().chars().next()) {
            (_, None) => "the end".to_owned(),
            ("", Some(symbol)) => format!("`{symbol}`"),
            (word, _) => format!("`{word}`"),
        };
        self.error(self.at, format!("expected {what}, found {found}"))
    }

    /// The name or keyword that follows, if any.
    pub(super) fn word(&self) -> &'a str {
        &self.rest()[..self.rest().bytes().take_while(|byte| is_name_byte(*byte)).count()]
    }

    /// Whether a symbol or a keyword follows. Keywords ignore case.
    pub(super) fn is_at(&self, token: &str) -> bool {
        match token.bytes().all(is_name_byte) {
            true => self.word().eq_ignore_ascii_case(token),
            false => self.rest().starts_with(token),
        }
    }

    pub(super) fn eat(&mut self, token: &str) -> bool {
        self.is_at(token).then(|| self.advance(token.len())).is_some()
    }

    pub(super) fn expect(&mut self, token: &str) -> Parsed<()> {
        if self.eat(token) { Ok(()) } else { Err(self.expected(&format!("`{token}`"))) }
    }

    /// After an item of a list: reads the comma, unless the list ends here.
    pub(super) fn separator(&mut self, close: &str) -> Parsed<()> {
        if self.eat(",") || self.is_at(close) {
            Ok(())
        } else {
            Err(self.expected(&format!("`,` or `{close}`")))
        }
    }

    pub(super) fn label(&mut self) -> Parsed<String> {
        let word = self.word();
        if !is_label_name(word) {
            return Err(self.expected("a label name"));
        }
        self.advance(word.len());
        Ok(word.to_owned())
    }

    /// `(a, b)`
    pub(super) fn labels(&mut self) -> Parsed<Vec<String>> {
        self.expect("(")?;
        let mut labels = Vec::new();
        while !self.eat(")") {
            labels.push(self.label()?);
            self.separator(")")?;
        }
        Ok(labels)
    }

    pub(super) fn number(&mut self) -> Parsed<f64> {
        let (rest, mut previous) = (self.rest(), 0);
        let in_number = |byte: &u8| {
            let follows_e = std::mem::replace(&mut previous, *byte).eq_ignore_ascii_case(&b'e');
            byte.is_ascii_alphanumeric() || *byte == b'.' || (follows_e && matches!(byte, b'+' | b'-'))
        };
        let text = &rest[..rest.bytes().take_while(in_number).count()];
        let number =
            text.parse().map_err(|_| self.error(self.at, format!("`{text}` is not a decimal number")))?;
        self.advance(text.len());
        Ok(number)
    }

    /// Milliseconds.
    pub(super) fn duration(&mut self) -> Parsed<i64> {
        let text = self.word().split(':').next().unwrap_or_default();
        let millis =
            duration(text).ok_or_else(|| self.expected("a duration such as 30s, 5m, 1h30m or 3d"))?;
        self.advance(text.len());
        Ok(millis)
    }

    pub(super) fn string(&mut self) -> Parsed<String> {
        let mut chars = self.rest().chars();
        let quote =
            chars.next().filter(|c| "\"'`".contains(*c)).ok_or_else(|| self.expected("a quoted string"))?;
        let mut value = String::new();
        while let Some(c) = chars.next() {
            if c == quote {
                self.advance(self.rest().len() - chars.as_str().len());
                return Ok(value);
            }
            value.push(match (c == '\\' && quote != '`').then(|| chars.next()) {
                None => c,
                Some(Some('n')) => '\n',
                Some(Some('t')) => '\t',
                Some(Some(c)) if c == quote || c == '\\' => c,
                Some(_) => {
                    return Err(
                        self.error(self.at, r"unsupported escape in a string; write \\ for a backslash")
                    );
                }
            });
        }
        Err(self.error(self.at, "the string has no closing quote"))
    }

    /// Compiles `pattern`, which was read at `at`, to match whole values.
    pub(super) fn regex(&self, at: usize, pattern: &str) -> Parsed<Regex> {
        let pattern = escape_braces(pattern);
        RegexBuilder::new(&format!("^(?:{pattern})$")).size_limit(REGEX_BYTES_MAX).build().map_err(|error| {
            let error = error.to_string();
            let reason = error.lines().last().unwrap_or_default().trim_start_matches("error: ");
            self.error(at, format!("invalid regular expression: {reason}"))
        })
    }
}

/// At most 100 years, so that arithmetic on times cannot overflow.
fn duration(mut text: &str) -> Option<i64> {
    let mut total = None;
    while !text.is_empty() {
        let (number, rest) = text.split_at(text.bytes().take_while(u8::is_ascii_digit).count());
        let (unit, millis) = UNITS.iter().find(|(unit, _)| rest.starts_with(unit))?;
        total = Some(number.parse::<i64>().ok()?.checked_mul(*millis)?.checked_add(total.unwrap_or(0))?);
        text = &rest[unit.len()..];
    }
    total.filter(|total| *total <= 100 * UNITS[6].1)
}

/// In Prometheus's dialect a `{` that starts no repetition stands for itself, as in `/users/{id}`.
fn escape_braces(pattern: &str) -> String {
    let mut escaped = String::new();
    let mut chars = pattern.chars();
    while let Some(c) = chars.next() {
        let rest = chars.as_str();
        if c == '{' && !is_repetition(rest) {
            escaped.push('\\');
        }
        escaped.push(c);

        if c == '\\' {
            let has_argument = ["p{", "P{", "x{"].iter().any(|start| rest.starts_with(start));
            escaped.extend(chars.by_ref().take(1 + usize::from(has_argument)));
        }
    }
    escaped
}

/// Whether the text after a `{` begins like `2}`, `2,}` or `2,5}`.
fn is_repetition(rest: &str) -> bool {
    let Some((counts, _)) = rest.split_once('}') else { return false };
    let (min, max) = counts.split_once(',').unwrap_or((counts, ""));
    !min.is_empty() && min.bytes().chain(max.bytes()).all(|byte| byte.is_ascii_digit())
}
