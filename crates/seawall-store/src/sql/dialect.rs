//! Translates portable table definitions into each engine's dialect.
//!
//! Systems use BIGINT, DOUBLE PRECISION, TEXT, BYTEA (or BLOB) and BOOLEAN. SQLite accepts almost any type
//! name and then stores anything in any column. STRICT tables check types but know only five names, so the
//! types are translated and every table is made STRICT.
//!
//! PostgreSQL knows these types, but sorts text by a locale that differs between machines, while SQLite sorts
//! by bytes. Every text column therefore gets `COLLATE "C"`.
//!
//! Statements that read or change rows need no translation.

/// The token kinds that translation distinguishes.
#[derive(Clone, Copy, PartialEq)]
enum Token {
    Word,
    /// A quoted string or name, or a comment: copied as it is.
    Opaque,
    Other,
}

/// Translates the table definitions of a migration for SQLite.
pub(crate) fn sqlite(portable: &str) -> String {
    let mut out = String::with_capacity(portable.len() + 64);
    let mut statement: Vec<String> = Vec::new();
    let mut double_at = None;
    for (token, text) in tokenize(portable) {
        if token == Token::Opaque {
            out.push_str(text);
            continue;
        }
        if token == Token::Word {
            let word = text.to_ascii_uppercase();
            match (word.as_str(), double_at.take()) {
                ("BIGINT" | "BOOLEAN", _) => out.push_str("INTEGER"),
                ("BYTEA", _) => out.push_str("BLOB"),
                ("PRECISION", Some(at)) => out.replace_range(at.., "REAL"),
                ("DOUBLE", _) => {
                    double_at = Some(out.len());
                    out.push_str(text);
                }
                _ => out.push_str(text),
            }
            statement.push(word);
            continue;
        }
        if text == ";" {
            end_statement(&mut out, &mut statement);
        }
        out.push_str(text);
    }
    end_statement(&mut out, &mut statement);
    out
}

/// Translates the table definitions of a migration for PostgreSQL.
pub(crate) fn postgres(portable: &str) -> String {
    let mut out = String::with_capacity(portable.len() + 64);
    let mut statement: Vec<String> = Vec::new();
    // A type follows a name, while a name follows a comma or parenthesis. This allows a column named `text`.
    let mut follows_word = false;
    for (token, text) in tokenize(portable) {
        let word = if token == Token::Word { text.to_ascii_uppercase() } else { String::new() };
        let is_table = statement.get(1).is_some_and(|second| second == "TABLE");
        match word.as_str() {
            "TEXT" if is_table && follows_word => out.push_str("TEXT COLLATE \"C\""),
            "BLOB" if is_table && follows_word => out.push_str("BYTEA"),
            _ => out.push_str(text),
        }
        match token {
            Token::Word => {
                statement.push(word);
                follows_word = true;
            }
            Token::Opaque => follows_word |= text.starts_with('"'),
            Token::Other if text == ";" => statement.clear(),
            Token::Other => follows_word &= text.trim().is_empty(),
        }
    }
    out
}

/// Ends a statement, making a table STRICT if it is not already.
fn end_statement(out: &mut String, statement: &mut Vec<String>) {
    let is_table =
        statement.first().is_some_and(|w| w == "CREATE") && statement.contains(&"TABLE".to_owned());
    if is_table && !statement.contains(&"STRICT".to_owned()) {
        // On its own line, so that a comment at the end of the last one does not swallow it.
        out.push_str("\nSTRICT");
    }
    statement.clear();
}

fn tokenize(text: &str) -> impl Iterator<Item = (Token, &str)> {
    let mut rest = text;
    std::iter::from_fn(move || {
        let first = rest.chars().next()?;
        let is_word = |c: char| c.is_alphanumeric() || c == '_';
        let (token, len) = match first {
            '\'' | '"' => (Token::Opaque, rest[1..].find(first).map_or(rest.len(), |i| i + 2)),
            '-' if rest.starts_with("--") => (Token::Opaque, rest.find('\n').unwrap_or(rest.len())),
            '/' if rest.starts_with("/*") => (Token::Opaque, rest.find("*/").map_or(rest.len(), |i| i + 2)),
            c if is_word(c) => (Token::Word, rest.find(|c| !is_word(c)).unwrap_or(rest.len())),
            c => (Token::Other, c.len_utf8()),
        };
        let (text, after) = rest.split_at(len);
        rest = after;
        Some((token, text))
    })
}

#[cfg(test)]
mod tests {
    use super::{postgres, sqlite};

    #[test]
    fn sqlite_translates_types_and_adds_strict() {
        assert_eq!(
            sqlite("CREATE TABLE t (a BIGINT NOT NULL, b Double  Precision, c BYTEA, d boolean, e TEXT);"),
            "CREATE TABLE t (a INTEGER NOT NULL, b REAL, c BLOB, d INTEGER, e TEXT)\nSTRICT;"
        );
    }

    #[test]
    fn sqlite_adds_strict_to_every_table_but_no_index() {
        assert_eq!(
            sqlite("CREATE TABLE a (x BIGINT); CREATE INDEX i ON a (x);\ncreate table b (y TEXT) -- last"),
            "CREATE TABLE a (x INTEGER)\nSTRICT; CREATE INDEX i ON a (x);\ncreate table b (y TEXT) -- last\nSTRICT"
        );
    }

    #[test]
    fn quoted_text_and_comments_are_unchanged() {
        let same = "INSERT INTO t VALUES ('BIGINT; it''s', \"BYTEA\") /* BOOLEAN; */ -- BIGINT;\n";
        assert_eq!(sqlite(same), same);
        assert_eq!(sqlite("CREATE TABLE t (a ANY) STRICT"), "CREATE TABLE t (a ANY) STRICT");
    }

    #[test]
    fn postgres_adds_byte_collation_and_translates_blob() {
        assert_eq!(
            postgres(
                "CREATE TABLE t (a TEXT NOT NULL, -- of text\n text TEXT, b BLOB); ALTER TABLE t ADD c text"
            ),
            "CREATE TABLE t (a TEXT COLLATE \"C\" NOT NULL, -- of text\n text TEXT COLLATE \"C\", b BYTEA); \
             ALTER TABLE t ADD c TEXT COLLATE \"C\""
        );
        let same = "CREATE VIEW v AS SELECT CAST(a AS TEXT) FROM t; CREATE INDEX i ON t (text)";
        assert_eq!(postgres(same), same);
    }
}
