//! Consul's `?filter` expressions, in the language of go-bexpr.
//!
//! `syntax` parses an expression, `comparison` checks and evaluates its leaves, and `fields` maps selectors to the
//! stored records, so that nothing is encoded in order to be filtered.

mod comparison;
mod fields;
pub(crate) mod pattern;
mod syntax;

use comparison::Comparison;
pub use fields::{Claims, Kind, Record};

/// An expression that is valid for one kind of record.
///
/// It holds only the text. Thousands of blocking queries may wait with one each, and compiled regular expressions can
/// be a thousand times as large.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Filter {
    kind: Kind,
    text: String,
}

impl Filter {
    /// # Errors
    /// The reason, if the syntax, a selector, an operator or a value is invalid, or a limit is exceeded.
    pub fn new(kind: Kind, text: &str) -> Result<Filter, String> {
        syntax::parse(kind, text)?;
        Ok(Filter { kind, text: text.to_owned() })
    }

    #[must_use]
    pub fn matches(&self, record: Record<'_>) -> bool {
        syntax::parse(self.kind, &self.text).is_ok_and(|expression| expression.matches(record))
    }

    /// Removes the items that do not match.
    pub fn retain<T>(&self, items: &mut Vec<T>, record: fn(&T) -> Record<'_>) {
        let expression = syntax::parse(self.kind, &self.text).expect("`new` has parsed the same text");
        items.retain(|item| expression.matches(record(item)));
    }
}

/// The parser limits the depth of this tree, and with it the recursion of evaluating and dropping it.
#[derive(Debug)]
enum Expression {
    Or(Vec<Expression>),
    And(Vec<Expression>),
    Not(Box<Expression>),
    Comparison(Comparison),
}

impl Expression {
    fn matches(&self, record: Record<'_>) -> bool {
        match self {
            Expression::Or(operands) => operands.iter().any(|operand| operand.matches(record)),
            Expression::And(operands) => operands.iter().all(|operand| operand.matches(record)),
            Expression::Not(operand) => !operand.matches(record),
            Expression::Comparison(comparison) => comparison.matches(record),
        }
    }
}

#[cfg(test)]
mod tests;
