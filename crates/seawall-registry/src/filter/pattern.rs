//! Compiles a client's regular expression, which is written for Go.

use regex::{Regex, RegexBuilder};

/// Maximum bytes of a compiled expression. It bounds the time to compile it, and to match one byte.
const COMPILED_BYTES_MAX: usize = 256 * 1024;
/// The compiler recurses this deep.
const NESTING_MAX: u32 = 32;

pub(crate) fn compile(pattern: &str) -> Result<Regex, String> {
    let mut builder = RegexBuilder::new(&with_ascii_classes(pattern));
    builder.size_limit(COMPILED_BYTES_MAX).dfa_size_limit(COMPILED_BYTES_MAX).nest_limit(NESTING_MAX);
    builder.build().map_err(|error| {
        // The earlier lines quote the rewritten expression.
        let text = error.to_string();
        format!(
            "Failed to compile regular expression {pattern:?}: {}",
            text.lines().last().unwrap_or_default()
        )
    })
}

/// Go's `\d`, `\s`, `\w` and `\b` are ASCII. Their Unicode forms would also reach the size limit after a few repeats.
fn with_ascii_classes(pattern: &str) -> String {
    let (mut rewritten, mut chars) = (String::new(), pattern.chars());
    while let Some(c) = chars.next() {
        match (c == '\\').then(|| chars.next()).flatten() {
            Some('d') => rewritten.push_str("[0-9]"),
            Some('D') => rewritten.push_str("[^0-9]"),
            Some('s') => rewritten.push_str(r"[\t\n\f\r ]"),
            Some('S') => rewritten.push_str(r"[^\t\n\f\r ]"),
            Some('w') => rewritten.push_str("[0-9A-Za-z_]"),
            Some('W') => rewritten.push_str("[^0-9A-Za-z_]"),
            Some('b') => rewritten.push_str(r"(?-u:\b)"),
            // Literals in Go, but word boundaries here.
            Some(bracket @ ('<' | '>')) => rewritten.push(bracket),
            escaped => rewritten.extend([c].into_iter().chain(escaped)),
        }
    }
    rewritten
}
