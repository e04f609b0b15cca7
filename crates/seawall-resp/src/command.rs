//! Static command metadata, for argument checks, admission control and `COMMAND` introspection.

use seawall_policy::priority::Priority;

/// A command's documentation and argument rules.
#[derive(Debug, Clone, Copy)]
pub struct Spec {
    /// The lowercase name. A subcommand is prefixed with its command, as in `client|id`.
    pub name: &'static str,
    /// A one-line description.
    pub summary: &'static str,
    /// The server version that introduced it.
    pub since: &'static str,
    /// The group of related commands.
    pub group: &'static str,
    /// Its time complexity.
    pub complexity: &'static str,
    /// The number of arguments, including the name. A negative value `-n` means at least `n`.
    pub arity: i32,
    /// Redis command flags: `readonly`, `write`, `fast` …
    pub flags: &'static [&'static str],
    /// Positions of the first and last key, and the step between keys. `None` if it takes no keys.
    pub keys: Option<(i32, i32, i32)>,
    /// Argument descriptions, for hints in clients.
    pub arguments: &'static [Argument],
    /// Subcommands, selected by the second argument.
    pub subcommands: &'static [Spec],
    /// Its priority for load shedding.
    pub priority: Priority,
    /// How it is ordered relative to other commands on the connection.
    pub order: Order,
}

/// How a command is ordered relative to other commands on its connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// May run concurrently with earlier commands of this kind.
    Free,
    /// Starts only after all earlier commands have completed: it depends on their effects, or they must not
    /// see its own.
    Alone,
    /// Like `Alone`, and modifies shared data. Where tokens are required, it needs the system's `write` scope.
    Write,
}

/// An argument of a command.
#[derive(Debug, Clone, Copy)]
pub struct Argument {
    /// The name shown in hints.
    pub name: &'static str,
    /// Its type.
    pub kind: Kind,
    /// The keyword that precedes it.
    pub token: Option<&'static str>,
    /// Whether it may be omitted.
    pub is_optional: bool,
    /// Whether it may be repeated.
    pub is_multiple: bool,
    /// The nested arguments of a `OneOf` or `Block`.
    pub parts: &'static [Argument],
}

/// The type of an argument.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// An integer.
    Integer,
    /// A binary-safe string.
    Text,
    /// A keyword without a value.
    Token,
    /// One of its parts.
    OneOf,
    /// All of its parts.
    Block,
}

impl Spec {
    /// Default values, for `..Spec::NONE`.
    pub const NONE: Spec = Spec {
        name: "",
        summary: "",
        since: "0.1.0",
        group: "generic",
        complexity: "O(1)",
        arity: 1,
        flags: &[],
        keys: None,
        arguments: &[],
        subcommands: &[],
        priority: Priority::P0,
        order: Order::Free,
    };

    /// Whether `arg_count` arguments, including the name, satisfy the arity.
    #[inline]
    #[must_use]
    pub fn accepts_arity(&self, arg_count: usize) -> bool {
        let arg_count = i32::try_from(arg_count).unwrap_or(i32::MAX);
        if self.arity >= 0 { arg_count == self.arity } else { arg_count >= -self.arity }
    }
}

impl Argument {
    /// A required argument.
    #[must_use]
    pub const fn new(name: &'static str, kind: Kind) -> Argument {
        Argument { name, kind, token: None, is_optional: false, is_multiple: false, parts: &[] }
    }

    /// An optional keyword.
    #[must_use]
    pub const fn flag(name: &'static str, token: &'static str) -> Argument {
        Argument { token: Some(token), is_optional: true, ..Argument::new(name, Kind::Token) }
    }

    /// An optional value, preceded by a keyword.
    #[must_use]
    pub const fn option(name: &'static str, token: &'static str, kind: Kind) -> Argument {
        Argument { token: Some(token), is_optional: true, ..Argument::new(name, kind) }
    }

    /// Makes the argument repeatable.
    #[must_use]
    pub const fn many(self) -> Argument {
        Argument { is_multiple: true, ..self }
    }
}

impl Kind {
    /// The type's name in `COMMAND DOCS`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Kind::Integer => "integer",
            Kind::Text => "string",
            Kind::Token => "pure-token",
            Kind::OneOf => "oneof",
            Kind::Block => "block",
        }
    }
}

/// Whether `bytes` equals `word`, ignoring ASCII case.
#[inline]
#[must_use]
pub fn is_word(bytes: &[u8], word: &str) -> bool {
    bytes.eq_ignore_ascii_case(word.as_bytes())
}

/// Maximum length of a command name.
pub const NAME_MAX: usize = 32;

/// Lowercases `name` into `buffer`, for matching without allocation. `None` if it is longer than
/// [`NAME_MAX`].
#[inline]
#[must_use]
pub fn fold_case<'r>(name: &[u8], buffer: &'r mut [u8; NAME_MAX]) -> Option<&'r [u8]> {
    let folded = buffer.get_mut(..name.len())?;
    folded.copy_from_slice(name);
    folded.make_ascii_lowercase();
    Some(folded)
}

#[doc(hidden)]
#[deprecated = "use `fold_case`"]
pub fn folded<'r>(name: &[u8], buffer: &'r mut [u8; NAME_MAX]) -> Option<&'r [u8]> {
    fold_case(name, buffer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arity_is_exact_or_a_minimum() {
        let exact = Spec { arity: 2, ..Spec::NONE };
        assert!(exact.accepts_arity(2) && !exact.accepts_arity(1) && !exact.accepts_arity(3));
        let minimum = Spec { arity: -2, ..Spec::NONE };
        assert!(minimum.accepts_arity(2) && minimum.accepts_arity(100) && !minimum.accepts_arity(1));
    }

    #[test]
    fn fold_case_lowercases_and_rejects_long_names() {
        let mut buffer = [0; NAME_MAX];
        assert_eq!(fold_case(b"OBJ.Get", &mut buffer), Some(&b"obj.get"[..]));
        assert_eq!(fold_case(&[b'a'; NAME_MAX + 1], &mut buffer), None);
    }
}
