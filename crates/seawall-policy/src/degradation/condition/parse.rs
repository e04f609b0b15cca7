//! Parses conditions. Errors give the column and the expected input.

use std::str::FromStr;
use std::time::Duration;

use super::{CLAUSES_MAX, Clause, Condition, DURATION_MAX, NAME_MAX, Op, Signal, TEXT_MAX, Unit, Value};
use crate::duration;

/// Maximum length of a number: more digits than an `f64` can distinguish.
const NUMBER_CHARS_MAX: usize = 24;
/// The largest plain number. An `f64` holds integers exactly up to nine times this.
const NUMBER_MAX: f64 = 1e15;
/// Reserved words, not allowed as signal names or values.
const KEYWORDS: [&str; 3] = ["and", "or", "for"];
/// Two-character operators come first, so that `>=` is not parsed as `>`.
const OPS: [(&str, Op); 7] = [
    (">=", Op::AtLeast),
    ("<=", Op::AtMost),
    ("==", Op::Is),
    ("!=", Op::IsNot),
    (">", Op::Above),
    ("<", Op::Below),
    ("=", Op::Is),
];

/// Error for an invalid condition.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid condition {text:?} at column {column}: {reason}; write SIGNAL OP VALUE [for DURATION], \
         joined by `and` or `or`, such as \"load >= 70% for 30s\""
)]
pub struct ParseError {
    /// The input, truncated if it is too long.
    text: String,
    column: usize,
    reason: String,
}

impl ParseError {
    /// The 1-based character position of the error.
    #[must_use]
    pub fn column(&self) -> usize {
        self.column
    }
}

impl FromStr for Condition {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Condition, ParseError> {
        let fail = |(pos, reason): (usize, String)| ParseError {
            text: text.chars().take(TEXT_MAX).collect(),
            column: text[..pos].chars().count() + 1,
            reason,
        };
        let too_long = || (0, format!("longer than {TEXT_MAX} bytes: compute a custom signal instead"));
        if text.len() > TEXT_MAX {
            return Err(fail(too_long()));
        }
        let condition = Cursor { text, pos: 0 }.condition().map_err(fail)?;
        // The canonical form must fit too, so that a printed configuration can be loaded again.
        if condition.to_string().len() > TEXT_MAX { Err(fail(too_long())) } else { Ok(condition) }
    }
}

impl TryFrom<String> for Condition {
    type Error = ParseError;

    fn try_from(text: String) -> Result<Condition, ParseError> {
        text.parse()
    }
}

/// Parser state. Errors are a byte offset and a reason.
struct Cursor<'a> {
    text: &'a str,
    pos: usize,
}

type ParseResult<T> = Result<T, (usize, String)>;

impl<'a> Cursor<'a> {
    fn condition(&mut self) -> ParseResult<Condition> {
        let (mut any, mut all) = (Vec::new(), vec![self.clause()?]);
        for _ in 1..=CLAUSES_MAX {
            self.skip_whitespace();
            let pos = self.pos;
            match self.word() {
                _ if pos == self.text.len() => {
                    any.push(all);
                    return Ok(Condition { any });
                }
                "and" => all.push(self.clause()?),
                "or" => any.push(std::mem::replace(&mut all, vec![self.clause()?])),
                _ => return Err((pos, "expected `and`, `or`, `for` or the end".to_owned())),
            }
        }
        Err((self.pos, format!("more than {CLAUSES_MAX} clauses: compute a custom signal instead")))
    }

    fn clause(&mut self) -> ParseResult<Clause> {
        let signal = self.signal()?;
        let op_pos = self.skip_whitespace();
        let op = self.op()?;
        let (value, unit) = self.value()?;
        if matches!(value, Value::Word(_)) && !matches!(op, Op::Is | Op::IsNot) {
            return Err((op_pos, "words have no order: compare them with == or !=".to_owned()));
        }
        let before = self.skip_whitespace();
        let for_ = if self.word() == "for" {
            self.duration()?
        } else {
            self.pos = before;
            Duration::ZERO
        };
        Ok(Clause { signal, op, value, unit, for_ })
    }

    fn signal(&mut self) -> ParseResult<Signal> {
        let pos = self.skip_whitespace();
        let what = self.name(pos, "a signal is missing, such as load or p95(ranking)")?;
        if !self.eat("(") {
            return Ok(Signal { what, of: None });
        }
        let pos = self.skip_whitespace();
        let of = self.take_while(is_name).to_owned();
        if of.is_empty() || of.len() > NAME_MAX {
            let reason =
                format!("expected a name of 1 to {NAME_MAX} letters, digits, - _ or . in the parentheses");
            return Err((pos, reason));
        }
        let pos = self.skip_whitespace();
        if self.eat(")") {
            Ok(Signal { what, of: Some(of) })
        } else {
            Err((pos, "a ) is missing".to_owned()))
        }
    }

    fn op(&mut self) -> ParseResult<Op> {
        let pos = self.skip_whitespace();
        let found = OPS.iter().find(|(text, _)| self.eat(text));
        found.map(|(_, op)| *op).ok_or_else(|| (pos, "use one of > >= < <= == !=".to_owned()))
    }

    fn value(&mut self) -> ParseResult<(Value, Unit)> {
        let pos = self.skip_whitespace();
        if !self.rest().starts_with(|c: char| c.is_ascii_digit() || c == '.') {
            let reason =
                "a value is missing: a number that is not negative, 1%, 100ms, or a word such as closed";
            return Ok((Value::Word(self.name(pos, reason)?), Unit::Plain));
        }
        let number = self.take_while(is_number);
        if number.len() > NUMBER_CHARS_MAX {
            return Err((pos, format!("use at most {NUMBER_CHARS_MAX} characters for a number")));
        }
        if self.eat("%") {
            // Shift in decimal, so that 70% is exactly the literal 0.7.
            let share = format!("{number}e-2").parse().ok().filter(|share: &f64| *share <= NUMBER_MAX);
            let share = share.ok_or_else(|| (pos, format!("{number} is not a number")))?;
            return Ok((Value::Number(share), Unit::Percent));
        }
        if number.contains(|c: char| c.is_alphabetic()) {
            self.pos = pos;
            return Ok((Value::Number(self.duration()?.as_secs_f64()), Unit::Seconds));
        }
        match number.parse() {
            Ok(plain) if plain <= NUMBER_MAX => Ok((Value::Number(plain), Unit::Plain)),
            _ => Err((pos, format!("{number} is not a number up to {NUMBER_MAX}"))),
        }
    }

    fn duration(&mut self) -> ParseResult<Duration> {
        let pos = self.skip_whitespace();
        let text = self.take_while(is_number);
        let parsed = duration::parse(text).map_err(|error| (pos, error.to_string()))?;
        if parsed > DURATION_MAX {
            return Err((pos, format!("use at most {}", duration::format(DURATION_MAX))));
        }
        Ok(parsed)
    }

    /// Parses a signal name or a word value.
    fn name(&mut self, pos: usize, missing: &str) -> ParseResult<String> {
        let word = self.word();
        if word.is_empty() || KEYWORDS.contains(&word) {
            return Err((pos, missing.to_owned()));
        }
        if word.len() > NAME_MAX {
            return Err((pos, format!("use a name of at most {NAME_MAX} characters")));
        }
        Ok(word.to_owned())
    }

    /// Consumes a word; empty if none starts here.
    fn word(&mut self) -> &'a str {
        if self.rest().starts_with(|c: char| c.is_ascii_alphabetic()) { self.take_while(is_name) } else { "" }
    }

    fn take_while(&mut self, predicate: fn(char) -> bool) -> &'a str {
        let rest = self.rest();
        let matched = &rest[..rest.find(|c| !predicate(c)).unwrap_or(rest.len())];
        self.pos += matched.len();
        matched
    }

    fn eat(&mut self, text: &str) -> bool {
        let found = self.rest().starts_with(text);
        self.pos += if found { text.len() } else { 0 };
        found
    }

    fn skip_whitespace(&mut self) -> usize {
        self.take_while(char::is_whitespace);
        self.pos
    }

    fn rest(&self) -> &'a str {
        &self.text[self.pos..]
    }
}

fn is_name(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.')
}

/// Characters of numbers and durations. Accepts both the micro sign and the Greek letter mu.
fn is_number(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '.' | 'µ' | 'μ')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Condition, ParseError> {
        text.parse()
    }

    #[test]
    fn and_binds_tighter_than_or() {
        let condition = parse("a > 1 and b < 2 or c == up and d != 3").unwrap();
        let shape: Vec<Vec<&str>> =
            condition.any.iter().map(|all| all.iter().map(|c| c.signal.what.as_str()).collect()).collect();
        assert_eq!(shape, [["a", "b"], ["c", "d"]]);
    }

    #[test]
    fn percentages_become_fractions_and_durations_seconds() {
        for (text, number, unit) in [
            ("x > 1%", 0.01, Unit::Percent),
            ("x > 0.2%", 0.002, Unit::Percent),
            ("x > 28.9%", 0.289, Unit::Percent),
            ("x > 100ms", 0.1, Unit::Seconds),
            ("x > 1m30s", 90.0, Unit::Seconds),
            ("x > 3", 3.0, Unit::Plain),
            ("x > .5", 0.5, Unit::Plain),
        ] {
            let condition = parse(text).unwrap();
            let clause = &condition.any[0][0];
            assert_eq!((&clause.value, clause.unit), (&Value::Number(number), unit), "{text}");
        }
    }

    #[test]
    fn whitespace_and_single_equals_are_accepted() {
        let same = parse("p95(ranking) > 100ms for 10s or breaker(s1.ranking) = half-open").unwrap();
        assert_eq!(
            parse("p95( ranking )>100ms  for\t10s or breaker(s1.ranking)==half-open "),
            Ok(same.clone())
        );
        assert_eq!(same.to_string(), "p95(ranking) > 100ms for 10s or breaker(s1.ranking) == half-open");
    }

    #[test]
    fn errors_give_column_and_expected_input() {
        for (text, column, expected) in [
            ("", 1, "a signal is missing"),
            ("load", 5, "use one of > >="),
            ("load >", 7, "a value is missing"),
            ("load > -1", 8, "not negative"),
            ("load > 70 %", 11, "`and`, `or`, `for` or the end"),
            ("load > 1,000", 9, "`and`, `or`, `for` or the end"),
            ("load > high", 6, "words have no order"),
            ("load > 70% for", 15, "it is empty"),
            ("load > 70% for 10", 16, "no unit"),
            ("load > 70% for 25h", 16, "at most 24h"),
            ("load > 10x", 8, "unit is unknown"),
            ("load > 1.2.3%", 8, "is not a number"),
            ("load > 70% and", 15, "a signal is missing"),
            ("load > 70% or or x > 1", 15, "a signal is missing"),
            ("(load > 70%)", 1, "a signal is missing"),
            ("p95() > 1s", 5, "in the parentheses"),
            ("p95(a b) > 1s", 7, "a ) is missing"),
            ("größe > 1", 3, "use one of > >="),
            ("x => 1", 4, "a value is missing"),
        ] {
            let error = parse(text).unwrap_err();
            assert_eq!(error.column(), column, "{error}");
            let message = error.to_string();
            assert!(
                message.contains(expected) && message.contains("such as \"load >= 70% for 30s\""),
                "{message}"
            );
        }
    }

    #[test]
    fn size_limits_are_enforced() {
        let clauses = |n: usize| vec!["load > 1"; n].join(" or ");
        assert!(parse(&clauses(CLAUSES_MAX)).is_ok());
        assert!(parse(&clauses(CLAUSES_MAX + 1)).unwrap_err().to_string().contains("more than 8 clauses"));
        let long = parse(&"x".repeat(TEXT_MAX + 1)).unwrap_err();
        assert!(long.to_string().contains("longer than 256 bytes") && long.to_string().len() < 512, "{long}");
        assert!(parse(&format!("{} > 1", "x".repeat(NAME_MAX))).is_ok());
        assert!(parse(&format!("{} > 1", "x".repeat(NAME_MAX + 1))).is_err());
        assert!(parse(&format!("x({}) > 1", "x".repeat(NAME_MAX + 1))).is_err());
        assert!(parse(&format!("x > {}", "9".repeat(NUMBER_CHARS_MAX + 1))).is_err());
        assert!(parse("x > 1000000000000000").is_ok());
        assert!(parse("x > 1000000000000001").is_err());
    }
}
