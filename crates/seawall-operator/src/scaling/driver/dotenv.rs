//! Reads `.env` files.
//!
//! The format has no standard. As in python-dotenv, only `${NAME}` is expanded, and `#` starts a comment only after a
//! space, because passwords contain `$` and `#`. As in a shell, single quotes keep their text as it is.

use std::collections::BTreeMap;

pub(super) type Variables = BTreeMap<String, String>;

/// It does not quote the line, which may be a secret.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {kind}")]
pub(in crate::scaling) struct SyntaxError {
    line: usize,
    kind: Kind,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Kind {
    #[error("expected NAME=value, with a name of letters, digits and _")]
    Assignment,
    #[error("the closing quote is missing")]
    Unclosed,
    #[error("there is text after the closing quote")]
    Trailing,
    #[error("it refers to a variable that is not set; set that first, or put the value in single quotes")]
    Unset,
}

/// The variables that `text` sets. A value may refer to earlier ones, and to those in `outer`.
pub(super) fn parse(text: &str, outer: &Variables) -> Result<Variables, SyntaxError> {
    let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n");
    let mut parser = Parser { rest: text.trim_start(), outer, variables: Variables::new() };

    while !parser.rest.is_empty() {
        let before = &text[..text.len() - parser.rest.len()];
        parser.statement().map_err(|kind| SyntaxError { line: before.matches('\n').count() + 1, kind })?;
        parser.rest = parser.rest.trim_start();
    }
    Ok(parser.variables)
}

/// Whether a shell passes on a variable of this name.
pub(super) fn is_name(name: &str) -> bool {
    name.starts_with(|first: char| !first.is_ascii_digit())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

/// Text that is pasted from a web page has no-break spaces.
fn is_blank(character: char) -> bool {
    character.is_whitespace() && character != '\n'
}

struct Parser<'a> {
    rest: &'a str,
    outer: &'a Variables,
    variables: Variables,
}

impl<'a> Parser<'a> {
    fn statement(&mut self) -> Result<(), Kind> {
        if self.rest.starts_with('#') {
            self.take_line();
            return Ok(());
        }

        let (name, rest) = self.rest.split_once('=').ok_or(Kind::Assignment)?;
        let name = name.trim_end_matches(is_blank);
        let exported = name.strip_prefix("export").filter(|rest| rest.starts_with(is_blank));
        let name = exported.unwrap_or(name).trim_start_matches(is_blank);
        if !is_name(name) {
            return Err(Kind::Assignment);
        }

        self.rest = rest;
        let value = match rest.trim_start_matches(is_blank).chars().next() {
            Some(quote @ ('"' | '\'' | '`')) => self.quoted(quote)?,
            _ => self.unquoted()?,
        };
        self.variables.insert(name.to_owned(), value);
        Ok(())
    }

    fn take_line(&mut self) -> &'a str {
        let (line, rest) = self.rest.split_once('\n').unwrap_or((self.rest, ""));
        self.rest = rest;
        line
    }

    fn unquoted(&mut self) -> Result<String, Kind> {
        let line = self.take_line();
        let comment = line.match_indices('#').map(|(at, _)| at).find(|at| line[..*at].ends_with(is_blank));
        self.expand(line[..comment.unwrap_or(line.len())].trim(), false)
    }

    fn quoted(&mut self, quote: char) -> Result<String, Kind> {
        let text = &self.rest.trim_start()[1..];
        let end = closing_quote(text, quote).ok_or(Kind::Unclosed)?;

        self.rest = &text[end + 1..];
        let after = self.take_line().trim_start();
        if !after.is_empty() && !after.starts_with('#') {
            return Err(Kind::Trailing);
        }
        if quote == '"' { self.expand(&text[..end], true) } else { Ok(text[..end].to_owned()) }
    }

    fn expand(&self, mut text: &str, has_escapes: bool) -> Result<String, Kind> {
        let mut value = String::new();
        while let Some(first) = text.chars().next() {
            if has_escapes && let Some(escaped) = escape(text) {
                value.push(escaped);
                text = &text[2..];
            } else if let Some((reference, rest)) =
                text.strip_prefix("${").and_then(|rest| rest.split_once('}'))
            {
                value.push_str(&self.look_up(reference)?);
                text = rest;
            } else {
                value.push(first);
                text = &text[first.len_utf8()..];
            }
        }
        Ok(value)
    }

    /// `reference` is `NAME` or `NAME:-default`.
    fn look_up(&self, reference: &str) -> Result<String, Kind> {
        let get = |name: &str| self.variables.get(name).or(self.outer.get(name)).cloned();
        match reference.split_once(":-") {
            Some((name, default)) => {
                Ok(get(name).filter(|value| !value.is_empty()).unwrap_or(default.to_owned()))
            }
            None => get(reference).ok_or(Kind::Unset),
        }
    }
}

fn closing_quote(text: &str, quote: char) -> Option<usize> {
    let mut is_escaped = false;
    for (index, character) in text.char_indices() {
        if character == quote && !is_escaped {
            return Some(index);
        }
        is_escaped = quote == '"' && character == '\\' && !is_escaped;
    }
    None
}

fn escape(text: &str) -> Option<char> {
    match text.strip_prefix('\\')?.chars().next()? {
        'n' => Some('\n'),
        'r' => Some('\r'),
        't' => Some('\t'),
        same @ ('"' | '\\' | '$') => Some(same),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_read_as_users_write_them() {
        let outer = Variables::from([("HOME".to_owned(), "/srv/shop".to_owned())]);
        for (text, expected) in [
            ("\u{feff}# comment\r\n\r\nexport A = two words \r\n", "two words"),
            ("A=1\nA=2 # the last one counts", "2"),
            ("A=\nB='x'", ""),
            ("A= # empty", ""),
            ("B=1\nC=2\rA=3\r", "3"),
            ("A=Bob's shop\u{a0}#\u{a0}name", "Bob's shop"),
            ("export\tA\u{a0}=\u{a0}'a\u{a0}#b'", "a\u{a0}#b"),
            ("A=#fff", "#fff"),
            ("A=postgres://u:pä$s#1@db/shop?ssl=on", "postgres://u:pä$s#1@db/shop?ssl=on"),
            (r#"A={"it's": "a\n"}"#, r#"{"it's": "a\n"}"#),
            (r"A='${B} \n # \' # comment", r"${B} \n # \"),
            (r#"A="a\n\"b\" \${B} \d\\""#, "a\n\"b\" ${B} \\d\\"),
            ("A=\"-----BEGIN\nabc==\n-----END\"\nB=1", "-----BEGIN\nabc==\n-----END"),
            ("A=`'a' \"b\"`", "'a' \"b\""),
            ("B=db\nA=${HOME}/${B}:${C:-5432}", "/srv/shop/db:5432"),
        ] {
            assert_eq!(parse(text, &outer).unwrap()["A"], expected, "{text}");
        }
    }

    #[test]
    fn error_gives_the_line_without_its_text() {
        for (statement, kind) in [
            ("hunter2", Kind::Assignment),
            ("=hunter2", Kind::Assignment),
            ("a.b=hunter2", Kind::Assignment),
            ("A='hunter2", Kind::Unclosed),
            ("A='a'hunter2", Kind::Trailing),
            ("A=${hunter2}", Kind::Unset),
        ] {
            let error = parse(&format!("\nB=1\n{statement}\nC=2"), &Variables::new()).unwrap_err();

            assert!(!error.to_string().contains("hunter2"));
            assert_eq!(error, SyntaxError { line: 3, kind });
        }
    }
}
