//! Parses an expression by recursive descent. Only parentheses recurse.
//!
//! ```text
//! or         = and {"or" and}
//! and        = operand {"and" operand}
//! operand    = {"not"} ("(" or ")" | comparison)
//! comparison = selector ("==" | "!=" | ["not"] "contains" | ["not"] "matches") value
//!            | selector "is" ["not"] "empty"
//!            | value ["not"] "in" selector
//! selector   = name {"." name | "[" string "]"} | a JSON pointer in a string
//! value      = selector | number | string
//! ```

use super::comparison::{Comparison, Operator};
use super::{Expression, Kind};

pub(super) const BYTES_MAX: usize = 8192;
/// Levels of parentheses.
pub(super) const DEPTH_MAX: usize = 32;
/// Each comparison is evaluated for every record.
pub(super) const COMPARISONS_MAX: usize = 256;
pub(super) const PATTERNS_MAX: usize = 16;

type Result<T> = std::result::Result<T, String>;

pub(super) fn parse(kind: Kind, text: &str) -> Result<Expression> {
    if text.len() > BYTES_MAX {
        return Err(format!("The expression is {} bytes long; the maximum is {BYTES_MAX}", text.len()));
    }
    let mut parser = Parser { kind, text, rest: text, comparisons: 0, patterns: 0 };
    let expression = parser.or(0)?;
    parser.skip_space();
    if parser.rest.is_empty() { Ok(expression) } else { Err(parser.expected("\"and\", \"or\" or the end")) }
}

/// Either side of a comparison. The operator decides which is the selector.
enum Term {
    Path(Vec<String>),
    Literal(String),
}

impl Term {
    fn into_value(self) -> String {
        match self {
            Term::Path(path) => path.join("."),
            Term::Literal(text) => text,
        }
    }

    fn into_selector(self) -> Result<Vec<String>> {
        let unescape = |part: &str| part.replace("~1", "/").replace("~0", "~");
        match self {
            Term::Path(path) => Ok(path),
            Term::Literal(text) => match text.strip_prefix('/') {
                Some(pointer) => Ok(pointer.split('/').map(unescape).collect()),
                None => Err(format!("Expected a selector, found the value {text:?}")),
            },
        }
    }
}

struct Parser<'a> {
    kind: Kind,
    text: &'a str,
    rest: &'a str,
    comparisons: usize,
    patterns: usize,
}

impl<'a> Parser<'a> {
    fn or(&mut self, depth: usize) -> Result<Expression> {
        let mut alternatives = Vec::new();
        loop {
            let mut operands = vec![self.operand(depth)?];
            while self.keyword("and") {
                operands.push(self.operand(depth)?);
            }
            alternatives.push(Expression::And(operands));
            if !self.keyword("or") {
                return Ok(Expression::Or(alternatives));
            }
        }
    }

    fn operand(&mut self, depth: usize) -> Result<Expression> {
        let mut is_negated = false;
        while self.keyword("not") {
            is_negated = !is_negated;
        }
        let operand = if !self.symbol("(") {
            Expression::Comparison(self.comparison()?)
        } else if depth == DEPTH_MAX {
            return Err(format!("Parentheses may be nested at most {DEPTH_MAX} deep"));
        } else {
            let inner = self.or(depth + 1)?;
            self.require(")")?;
            inner
        };
        Ok(if is_negated { Expression::Not(Box::new(operand)) } else { operand })
    }

    fn comparison(&mut self) -> Result<Comparison> {
        count(&mut self.comparisons, COMPARISONS_MAX, "comparisons")?;
        let left = self.term()?;
        let (operator, is_negated) = if self.symbol("==") {
            (Operator::Equal, false)
        } else if self.symbol("!=") {
            (Operator::Equal, true)
        } else {
            let (has_is, is_negated) = (self.keyword("is"), self.keyword("not"));
            if has_is && self.keyword("empty") {
                return Comparison::new(self.kind, left.into_selector()?, Operator::IsEmpty, is_negated, "");
            } else if has_is {
                return Err(self.expected("\"empty\""));
            } else if self.keyword("in") {
                let selector = self.term()?.into_selector()?;
                return Comparison::new(self.kind, selector, Operator::In, is_negated, &left.into_value());
            } else if self.keyword("contains") {
                (Operator::In, is_negated)
            } else if self.keyword("matches") {
                count(&mut self.patterns, PATTERNS_MAX, "regular expressions")?;
                (Operator::Matches, is_negated)
            } else {
                return Err(self.expected("an operator"));
            }
        };
        let value = self.term()?.into_value();
        Comparison::new(self.kind, left.into_selector()?, operator, is_negated, &value)
    }

    fn term(&mut self) -> Result<Term> {
        self.skip_space();
        match self.rest.chars().next() {
            Some('"' | '`') => self.string().map(Term::Literal),
            Some('-' | '0'..='9') => self.number().map(Term::Literal),
            _ => self.path().map(Term::Path),
        }
    }

    fn path(&mut self) -> Result<Vec<String>> {
        let mut path = vec![self.name()?];
        loop {
            if self.take(".") {
                path.push(self.name()?);
            } else if self.take("[") {
                self.skip_space();
                path.push(self.string()?);
                self.require("]")?;
            } else {
                return Ok(path);
            }
        }
    }

    fn name(&mut self) -> Result<String> {
        if !self.rest.starts_with(|c: char| c.is_ascii_alphabetic()) {
            return Err(self.expected("a name, or a value in quotes"));
        }
        Ok(self.take_while(is_name_char).to_owned())
    }

    fn number(&mut self) -> Result<String> {
        let number = self.take_while(|c| is_name_char(c) || "-.".contains(c));
        let unsigned = number.strip_prefix('-').unwrap_or(number);
        let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, "0"));
        let is_digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        if is_digits(whole) && is_digits(fraction) && (whole == "0" || !whole.starts_with('0')) {
            return Ok(number.to_owned());
        }
        Err(format!("Invalid number literal {number}; put the value in quotes"))
    }

    /// A string in Go's syntax.
    fn string(&mut self) -> Result<String> {
        if self.take("`") {
            let raw = self.take_while(|c| c != '`').replace('\r', "");
            return self.require("`").map(|()| raw);
        }
        self.require("\"")?;
        let mut bytes = Vec::new();
        loop {
            bytes.extend(self.take_while(|c| c != '"' && c != '\\').bytes());
            if !self.take("\\") {
                self.require("\"")?;
                return String::from_utf8(bytes).map_err(|_| "A string is not valid UTF-8".to_owned());
            }
            self.escape(&mut bytes).ok_or_else(|| self.expected("an escape sequence; or use backticks"))?;
        }
    }

    /// Decodes what follows a backslash.
    fn escape(&mut self, bytes: &mut Vec<u8>) -> Option<()> {
        let first = self.rest.chars().next()?;
        let (digits, radix) = match first {
            'x' => (1..3, 16),
            'u' => (1..5, 16),
            'U' => (1..9, 16),
            '0'..='7' => (0..3, 8),
            _ => {
                bytes.push(b"\x07\x08\x0c\n\r\t\x0b\\\""["abfnrtv\\\"".find(first)?]);
                self.rest = &self.rest[1..];
                return Some(());
            }
        };
        let text = self.rest.get(digits.clone()).filter(|text| !text.starts_with('+'))?;
        let code = u32::from_str_radix(text, radix).ok()?;
        match first {
            'u' | 'U' => bytes.extend(char::from_u32(code)?.to_string().bytes()),
            _ => bytes.push(u8::try_from(code).ok()?),
        }
        self.rest = &self.rest[digits.end..];
        Some(())
    }

    fn keyword(&mut self, word: &str) -> bool {
        self.skip_space();
        let continues = |c: char| is_name_char(c) || ".[".contains(c);
        self.rest.strip_prefix(word).is_some_and(|after| !after.starts_with(continues)) && self.take(word)
    }

    fn symbol(&mut self, symbol: &str) -> bool {
        self.skip_space();
        self.take(symbol)
    }

    fn require(&mut self, symbol: &str) -> Result<()> {
        if self.symbol(symbol) { Ok(()) } else { Err(self.expected(symbol)) }
    }

    fn skip_space(&mut self) {
        self.take_while(|c| " \t\r\n".contains(c));
    }

    fn take(&mut self, prefix: &str) -> bool {
        self.rest.strip_prefix(prefix).map(|rest| self.rest = rest).is_some()
    }

    fn take_while(&mut self, is_wanted: fn(char) -> bool) -> &'a str {
        let (taken, rest) = self.rest.split_at(self.rest.find(|c| !is_wanted(c)).unwrap_or(self.rest.len()));
        self.rest = rest;
        taken
    }

    fn expected(&self, what: &str) -> String {
        format!("Syntax error at byte {}: expected {what}", self.text.len() - self.rest.len())
    }
}

fn is_name_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

fn count(counter: &mut usize, max: usize, what: &str) -> Result<()> {
    *counter += 1;
    if *counter > max { Err(format!("Too many {what}; the maximum is {max}")) } else { Ok(()) }
}
