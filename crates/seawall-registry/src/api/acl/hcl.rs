//! Parses the HCL or JSON of a policy into assignments.
//!
//! Labels and nested objects mean the same in HCL, so both become a path: `key "a" { policy = "read" }` and
//! `{"key": {"a": {"policy": "read"}}}` each assign `read` to `key`, `a`, `policy`. Only strings are values.

/// The longest path. A rule needs three words; five let the caller name what it refuses in a namespace.
const PATH_MAX: usize = 5;
/// Bytes of a word, as for keys and service names.
const WORD_MAX: usize = 2048;
/// Each assignment holds a copy of its path.
const ASSIGNMENTS_MAX: usize = 2048;
/// The deepest nesting of objects and lists. JSON may put each level of a path in a list.
const DEPTH_MAX: usize = 10;

#[derive(Debug, PartialEq)]
pub(super) struct Assignment {
    pub(super) path: Vec<String>,
    pub(super) value: String,
}

pub(super) fn parse(text: &str) -> Result<Vec<Assignment>, String> {
    let rest = text.trim_start_matches('\u{feff}');
    let mut parser = Parser { rest, path: Vec::new(), found: Vec::new() };
    match parser.document() {
        Ok(()) => Ok(parser.found),
        Err(cause) => {
            let line = text[..text.len() - parser.rest.len()].matches('\n').count() + 1;
            Err(format!("line {line}: {cause}"))
        }
    }
}

type Parsed<T> = Result<T, &'static str>;

struct Parser<'a> {
    rest: &'a str,
    path: Vec<String>,
    found: Vec<Assignment>,
}

impl Parser<'_> {
    fn document(&mut self) -> Parsed<()> {
        if self.peek()? == Some('{') {
            self.value(0)?;
            return self.peek()?.map_or(Ok(()), |_| Err("unexpected text after the closing brace"));
        }
        while self.peek()?.is_some() {
            self.item(0)?;
        }
        Ok(())
    }

    /// `WORD = VALUE`, or `WORD… { … }`.
    fn item(&mut self, depth: usize) -> Parsed<()> {
        let outer = self.path.len();
        loop {
            let word = self.word()?;
            if self.path.len() == PATH_MAX {
                return Err("expected `=` or `{`");
            }
            if word.len() > WORD_MAX {
                return Err("this name is too long");
            }
            self.path.push(word);
            if self.eat('=')? || self.eat(':')? || self.peek()? == Some('{') {
                break;
            }
        }
        self.value(depth)?;
        self.path.truncate(outer);
        self.eat(',').map(drop)
    }

    fn value(&mut self, depth: usize) -> Parsed<()> {
        if depth == DEPTH_MAX {
            return Err("nested too deeply");
        }
        if self.eat('{')? {
            let before = self.found.len();
            while !self.eat('}')? {
                self.item(depth + 1)?;
            }
            if self.found.len() == before && self.path.len() > 1 {
                return Err("this rule has no policy");
            }
        } else if self.eat('[')? {
            while !self.eat(']')? {
                self.value(depth + 1)?;
                self.eat(',')?;
            }
        } else if self.found.len() == ASSIGNMENTS_MAX {
            return Err("too many rules");
        } else {
            let value = self.string()?;
            self.found.push(Assignment { path: self.path.clone(), value });
        }
        Ok(())
    }

    fn word(&mut self) -> Parsed<String> {
        if self.peek()?.ok_or("unexpected end")? == '"' {
            return self.string();
        }
        let rest = self.rest.trim_start_matches(|c: char| c.is_alphanumeric() || "_-.".contains(c));
        let word = &self.rest[..self.rest.len() - rest.len()];
        self.rest = rest;
        if word.is_empty() { Err("expected a name") } else { Ok(word.to_owned()) }
    }

    fn string(&mut self) -> Parsed<String> {
        if self.peek()? != Some('"') {
            return Err("expected a string in double quotes");
        }
        let mut strings = serde_json::Deserializer::from_str(self.rest).into_iter::<String>();
        let text = strings.next().and_then(Result::ok).ok_or("unterminated string, or invalid escape")?;
        self.rest = &self.rest[strings.byte_offset()..];
        Ok(text)
    }

    fn eat(&mut self, expected: char) -> Parsed<bool> {
        let is_next = self.peek()? == Some(expected);
        if is_next {
            self.rest = &self.rest[expected.len_utf8()..];
        }
        Ok(is_next)
    }

    /// Skips spaces and comments, and returns the next character.
    fn peek(&mut self) -> Parsed<Option<char>> {
        loop {
            self.rest = self.rest.trim_start();
            if self.rest.starts_with('#') || self.rest.starts_with("//") {
                self.rest = self.rest.trim_start_matches(|c| c != '\n');
            } else if let Some(comment) = self.rest.strip_prefix("/*") {
                self.rest = comment.split_once("*/").ok_or("unterminated comment")?.1;
            } else {
                return Ok(self.rest.chars().next());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_spelling_gives_the_same_assignment() {
        let path = ["key", "é\"", "policy"].map(str::to_owned).into();
        let expected = [Assignment { path, value: "read".into() }];
        for text in [
            r#"key "é\"" { policy = "read" }"#,
            "\u{feff}# a\r\nkey /* b */ \"é\\\"\" {\r\n\tpolicy=\"read\", // c\r\n}",
            r#"key = { "é\"" = { policy = "read" } }"#,
            r#"{"key": {"\u00e9\"": {"policy": "read"}}, "service": {}}"#,
            r#"{"key": [{"é\"": [{"policy": "read"}]}]}"#,
        ] {
            assert_eq!(parse(text).unwrap(), expected, "{text}");
        }
    }

    #[test]
    fn errors_name_their_line() {
        for (text, error) in [
            ("\nkey \"a\" {", "line 2: unexpected end"),
            ("key \"a\" {}", "line 1: this rule has no policy"),
            ("acl = read", "line 1: expected a string in double quotes"),
            ("a b c d e f", "line 1: expected `=` or `{`"),
            (&format!("a = {}", "[".repeat(100_000)), "line 1: nested too deeply"),
        ] {
            assert_eq!(parse(text).unwrap_err(), error);
        }
    }

    proptest::proptest! {
        #[test]
        fn any_text_is_parsed_or_refused(text in r#"(key|é|"a"|[ \n{}\[\]=:,"\\#/*]){0,40}"#) {
            if let Ok(found) = parse(&text) {
                proptest::prop_assert!(found.iter().all(|assignment| assignment.path.len() <= PATH_MAX));
            }
        }
    }
}
