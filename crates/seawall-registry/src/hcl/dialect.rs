//! Respells HCL 1 and JSON as one object in HCL 2, keeping the line numbers.
//!
//! Rust's libraries read only HCL 2, which refuses much of what Consul's users write: commas between attributes, several
//! attributes on a line, quoted or repeated names, blocks inside objects, and a literal `${`. So every entry becomes
//! `[POSITION, "name", "label"] = VALUE,`, whose key is unique.

use std::sync::LazyLock;

use regex::Regex;

use super::HclError;

/// Nesting of objects and lists, which the parser follows by recursion.
const DEPTH_MAX: usize = 16;
/// A name and its labels.
const PATH_MAX: usize = 5;
/// Entries of one object. The parser compares each key with all before it.
const ENTRIES_MAX: usize = 4096;

/// Spaces and comments, and then a string, a word, the first line of a heredoc, a character, or the end.
static TOKEN: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r#"^(?:[ \t\r\n]|#.*|//.*|/\*(?s:.*?)\*/)*("(?:[^"\\\n]|\\.)*"|[-+.0-9A-Za-z_\x{80}-\x{10FFFF}]+|<<.+\n|.|)"#;
    Regex::new(pattern).expect("the pattern is valid")
});

type Respelled = Result<(), &'static str>;

struct Respeller<'a> {
    /// Empty at the end.
    token: &'a str,
    rest: &'a str,
    line: usize,
    output: String,
    output_line: usize,
}

pub(super) fn respell(text: &str) -> Result<String, HclError> {
    let mut respeller = Respeller { token: "", rest: text, line: 1, output: String::new(), output_line: 1 };
    match respeller.document() {
        Ok(()) => Ok(respeller.output),
        Err(cause) => {
            let cause = if respeller.token.is_empty() { "unexpected end" } else { cause };
            Err(HclError { line: respeller.line, cause: cause.to_owned() })
        }
    }
}

impl Respeller<'_> {
    fn document(&mut self) -> Respelled {
        self.advance();
        let end = if self.eat("{") { "}" } else { "" };
        self.object(end, 0)?;
        if self.token.is_empty() { Ok(()) } else { Err("unexpected text after the closing brace") }
    }

    fn object(&mut self, end: &str, depth: usize) -> Respelled {
        self.output.push('{');
        for position in 0..=ENTRIES_MAX {
            if self.eat(end) {
                self.output.push('}');
                return Ok(());
            }
            self.keep_line();
            self.key(position)?;
            self.value(depth + 1)?;
        }
        Err("too many entries")
    }

    fn key(&mut self, position: usize) -> Respelled {
        self.output.push_str(&format!("[{position}"));
        for _ in 0..PATH_MAX {
            let is_word = self.token.starts_with(|c: char| c.is_alphanumeric() || "_-.".contains(c));
            let name = if is_word { quote(self.token) } else { self.string().ok_or("expected a name")? };
            self.output.push_str(&format!(",{name}"));
            self.advance();

            if self.eat("=") || self.eat(":") || self.token == "{" {
                self.output.push_str("]=");
                return Ok(());
            }
        }
        Err("expected `=` or `{`")
    }

    /// A value and its comma.
    fn value(&mut self, depth: usize) -> Respelled {
        if depth > DEPTH_MAX {
            return Err("nested too deeply");
        }

        if self.eat("{") {
            self.object("}", depth)?;
        } else if self.eat("[") {
            self.output.push('[');
            while !self.eat("]") {
                self.keep_line();
                self.value(depth + 1)?;
            }
            self.output.push(']');
        } else {
            let literal = self.literal()?;
            self.output.push_str(&literal);
            self.advance();
        }

        self.eat(",");
        self.output.push(',');
        Ok(())
    }

    fn literal(&mut self) -> Result<String, &'static str> {
        let token = self.token;
        if let Some(marker) = token.strip_prefix("<<") {
            return self.heredoc(marker.trim_end());
        }
        if matches!(token, "true" | "false" | "null") || token.parse::<serde_json::Number>().is_ok() {
            return Ok(token.to_owned());
        }
        self.string().ok_or("expected a value; a string needs double quotes, on one line")
    }

    fn string(&self) -> Option<String> {
        if self.token.len() < 2 || !self.token.starts_with('"') {
            return None;
        }
        Some(match serde_json::from_str::<String>(self.token) {
            // JSON has escapes that HCL 2 lacks.
            Ok(text) => quote(&text),
            Err(_) => self.token.replace('{', "\\u007b"),
        })
    }

    /// After `<<-`, the lines lose the indentation of the closing marker.
    fn heredoc(&mut self, marker: &str) -> Result<String, &'static str> {
        let rest = self.rest;
        let is_end = |line: &&str| line.trim() == marker.trim_start_matches('-');
        let end = rest.split_inclusive('\n').find(is_end).ok_or("unterminated heredoc")?.trim_end();
        let indent = if marker.starts_with('-') { &end[..end.len() - end.trim_start().len()] } else { "" };

        let mut text = String::new();
        for line in rest.split_inclusive('\n').take_while(|line| !is_end(line)) {
            text.push_str(line.strip_prefix(indent).unwrap_or(line));
            self.skip(line.len());
        }
        self.skip(end.len());
        Ok(quote(&text))
    }

    fn keep_line(&mut self) {
        self.output.push_str(&"\n".repeat(self.line - self.output_line));
        self.output_line = self.line;
    }

    fn eat(&mut self, token: &str) -> bool {
        let is_next = self.token == token;
        if is_next {
            self.advance();
        }
        is_next
    }

    fn advance(&mut self) {
        let found = TOKEN.captures(self.rest).and_then(|groups| groups.get(1));
        self.token = found.map_or("", |token| token.as_str());
        self.skip(found.map_or(0, |token| token.end()));
    }

    fn skip(&mut self, bytes: usize) {
        let (skipped, rest) = self.rest.split_at(bytes);
        self.line += skipped.matches('\n').count();
        self.rest = rest;
    }
}

/// A string in which nothing starts a template.
fn quote(text: &str) -> String {
    let mut quoted = String::from('"');
    for c in text.chars() {
        if c.is_control() || "\"\\$%".contains(c) {
            quoted.push_str(&format!("\\u{:04x}", u32::from(c)));
        } else {
            quoted.push(c);
        }
    }
    quoted + "\""
}
