//! Parses an expression by precedence climbing, and checks its types.

use super::aggregate::OPERATORS as AGGREGATIONS;
use super::ast::{
    Aggregate, Binary, Group, Grouping, Matcher, Node, Selector, Subquery, Type, is_comparison,
    is_set_operator,
};
use super::functions::FUNCTIONS;
use super::name_cache::NameCache;
use super::scanner::{Parsed, Scanner};
use crate::tsdb::NAME;
use crate::tsdb::labels::is_label_name;

const TEXT_BYTES_MAX: usize = 8192;
/// Operands and matchers. It also bounds the evaluator's recursion.
const TERMS_MAX: usize = 256;
const DEPTH_MAX: usize = 32;
/// The step of a subquery that names none, in milliseconds: Prometheus's default evaluation interval.
const DEFAULT_STEP: i64 = 60_000;
const POWER: u8 = 6;
/// With their precedence. A symbol comes before its prefixes.
const OPERATORS: [(&str, u8); 15] = [
    ("or", 1),
    ("and", 2),
    ("unless", 2),
    ("==", 3),
    ("!=", 3),
    ("<=", 3),
    (">=", 3),
    ("<", 3),
    (">", 3),
    ("+", 4),
    ("-", 4),
    ("*", 5),
    ("/", 5),
    ("%", 5),
    ("^", POWER),
];

pub(super) fn parse(text: &str) -> Parsed<Node> {
    let mut parser = Parser { input: Scanner::new(text), terms: 0, depth: 0, selectors: 0 };
    if text.len() > TEXT_BYTES_MAX {
        return Err(parser.input.error(0, format!("the expression is longer than {TEXT_BYTES_MAX} bytes")));
    }
    let node = parser.operand_of_operator(0)?;
    if parser.input.rest().is_empty() { Ok(node) } else { Err(parser.input.expected("an operator")) }
}

struct Parser<'a> {
    input: Scanner<'a>,
    terms: usize,
    depth: usize,
    selectors: usize,
}

impl Parser<'_> {
    fn fail<T>(&self, at: usize, message: impl Into<String>) -> Parsed<T> {
        Err(self.input.error(at, message))
    }

    fn count_term(&mut self) -> Parsed<()> {
        self.terms += 1;
        if self.terms > TERMS_MAX || self.depth > DEPTH_MAX {
            let message = format!("the expression has more than {TERMS_MAX} terms or {DEPTH_MAX} levels");
            return self.fail(self.input.at, message);
        }
        Ok(())
    }

    /// Reads operators of at least `precedence`.
    fn expression(&mut self, precedence: u8) -> Parsed<Node> {
        self.depth += 1;
        let start = self.input.at;
        let mut left = self.term()?;
        while let Some(&(operator, own)) = OPERATORS.iter().find(|(operator, _)| self.input.is_at(operator))
            && own >= precedence
        {
            self.check_operand(start, &left)?;
            left = self.binary(left, operator, if own == POWER { own } else { own + 1 })?;
        }
        if self.input.is_at("atan2") {
            return self.fail(self.input.at, "the operator `atan2` is not supported");
        }
        self.depth -= 1;
        Ok(left)
    }

    fn operand_of_operator(&mut self, precedence: u8) -> Parsed<Node> {
        let start = self.input.at;
        let node = self.expression(precedence)?;
        self.check_operand(start, &node).map(|()| node)
    }

    fn check_operand(&self, at: usize, node: &Node) -> Parsed<()> {
        match node.kind() {
            Type::Scalar | Type::Vector => Ok(()),
            Type::Range => self.fail(at, "a range must be the argument of a function such as rate"),
            Type::Text => self.fail(at, "a string must be the argument of a function"),
        }
    }

    fn binary(&mut self, left: Node, operator: &'static str, precedence: u8) -> Parsed<Node> {
        let at = self.input.at;
        self.input.advance(operator.len());
        let returns_bool = self.input.eat("bool");
        let matching = self.grouping("on", "ignoring")?;
        let is_right = self.input.is_at("group_right");
        let mut group = None;
        if matching.is_some() && (self.input.eat("group_left") || self.input.eat("group_right")) {
            let include = if self.input.is_at("(") { self.input.labels()? } else { Vec::new() };
            group = Some(Group { is_right, include });
        }
        let right = self.operand_of_operator(precedence)?;
        let vectors = [&left, &right].iter().filter(|side| side.kind() == Type::Vector).count();
        let problem = match () {
            () if returns_bool && !is_comparison(operator) => "takes no `bool`",
            () if vectors == 0 && is_comparison(operator) && !returns_bool => {
                "needs `bool` between two scalars"
            }
            () if vectors < 2 && (matching.is_some() || is_set_operator(operator)) => {
                "needs a vector on each side"
            }
            () if group.is_some() && is_set_operator(operator) => "takes no `group_left` or `group_right`",
            () => {
                let kind = if vectors == 0 { Type::Scalar } else { Type::Vector };
                let matching = matching.unwrap_or(Grouping { keys: Vec::new(), is_excluding: true });
                return Ok(Node::Binary(Box::new(Binary {
                    operator,
                    left,
                    right,
                    kind,
                    returns_bool,
                    matching,
                    group,
                })));
            }
        };
        self.fail(at, format!("`{operator}` {problem}"))
    }

    fn grouping(&mut self, including: &str, excluding: &str) -> Parsed<Option<Grouping>> {
        let is_excluding = self.input.eat(excluding);
        if !is_excluding && !self.input.eat(including) {
            return Ok(None);
        }
        Ok(Some(Grouping { keys: self.input.labels()?, is_excluding }))
    }

    fn term(&mut self) -> Parsed<Node> {
        self.count_term()?;
        let (at, word) = (self.input.at, self.input.word());
        let node = match self.input.rest().chars().next() {
            Some('-') => {
                // Multiplication by -1 has the same result as negation, down to dropping the name.
                let (left, right) = (Node::Number(-1.0), self.signed()?);
                let (kind, matching) = (right.kind(), Grouping::default());
                Node::Binary(Box::new(Binary {
                    operator: "*",
                    left,
                    right,
                    kind,
                    returns_bool: false,
                    matching,
                    group: None,
                }))
            }
            Some('+') => self.signed()?,
            Some('(') => {
                self.input.advance(1);
                let inner = self.expression(0)?;
                self.input.expect(")").map(|()| inner)?
            }
            Some('"' | '\'' | '`') => Node::Text(self.input.string()?),
            Some('0'..='9' | '.') => Node::Number(self.input.number()?),
            Some('{') => self.selector(at, "")?,
            _ if self.input.is_at("inf") || self.input.is_at("nan") => Node::Number(self.input.number()?),
            _ if word.is_empty() => return Err(self.input.expected("a metric, a number or a function")),
            _ => self.named(word)?,
        };
        let node = if self.is_at_subquery() { self.subquery(node)? } else { node };
        match self.input.rest().chars().next() {
            Some('[') => {
                self.fail(self.input.at, "a range must follow a selector; a subquery is written [1h:1m]")
            }
            Some('@') => self.fail(self.input.at, "the @ modifier is not supported"),
            _ => Ok(node),
        }
    }

    fn is_at_subquery(&self) -> bool {
        self.input.is_at("[") && self.input.rest().chars().find(|c| matches!(c, ':' | ']')) == Some(':')
    }

    fn subquery(&mut self, inner: Node) -> Parsed<Node> {
        let at = self.input.at;
        if inner.kind() != Type::Vector {
            return self.fail(at, "a subquery must follow an instant vector");
        }

        self.input.expect("[")?;
        let range = self.input.duration()?;
        // `expect` would take the colon for the start of a name.
        if !self.input.rest().starts_with(':') {
            return Err(self.input.expected("`:`"));
        }
        self.input.advance(1);
        let step = if self.input.is_at("]") { DEFAULT_STEP } else { self.input.duration()? };
        self.input.expect("]")?;
        if range == 0 || step == 0 {
            return self.fail(at, "the range and the step must not be zero");
        }

        let offset = if self.input.eat("offset") { self.input.duration()? } else { 0 };
        Ok(Node::Subquery(Box::new(Subquery { inner, range, step, offset })))
    }

    fn signed(&mut self) -> Parsed<Node> {
        self.input.advance(1);
        self.operand_of_operator(POWER)
    }

    /// An aggregation, a call or a selector.
    fn named(&mut self, name: &str) -> Parsed<Node> {
        let at = self.input.at;
        self.input.advance(name.len());
        if !["(", "by", "without"].iter().any(|token| self.input.is_at(token)) {
            return self.selector(at, name);
        }
        if let Some(&(operator, types)) = AGGREGATIONS.iter().find(|entry| entry.0.eq_ignore_ascii_case(name))
        {
            let before = self.grouping("by", "without")?;
            let args = self.arguments(operator, types, types.len())?;
            let grouping = if before.is_some() { before } else { self.grouping("by", "without")? };
            return Ok(Node::Aggregate(Box::new(Aggregate {
                operator,
                grouping: grouping.unwrap_or_default(),
                args,
            })));
        }
        let Some(function) = FUNCTIONS.iter().find(|function| function.name == name) else {
            return self.fail(at, format!("the function `{name}` is not supported"));
        };
        let mut args = self.arguments(name, function.types, function.required())?;
        if let [_, Node::Text(target), _, _, pattern] = &mut args[..] {
            if !is_label_name(target) {
                return self.fail(at, format!("{target:?} is not a label name"));
            }
            if let Node::Text(text) = pattern {
                *pattern = Node::Pattern(self.input.regex(at, text)?);
            }
        }
        Ok(Node::Call(function, args))
    }

    fn arguments(&mut self, name: &str, types: &[Type], required: usize) -> Parsed<Vec<Node>> {
        self.input.expect("(")?;
        let mut args = Vec::new();
        while !self.input.is_at(")") {
            let at = self.input.at;
            let Some(wanted) = types.get(args.len()) else {
                return self.fail(at, format!("too many arguments for `{name}`"));
            };
            let arg = self.expression(0)?;
            if arg.kind() != *wanted {
                return self.fail(
                    at,
                    format!("argument {} of `{name}` must be {}", args.len() + 1, wanted.describe()),
                );
            }
            args.push(arg);
            self.input.separator(")")?;
        }
        if args.len() < required {
            return self.fail(self.input.at, format!("too few arguments for `{name}`"));
        }
        self.input.expect(")").map(|()| args)
    }

    fn selector(&mut self, at: usize, name: &str) -> Parsed<Node> {
        let mut matchers = Vec::new();
        if !name.is_empty() {
            matchers.push(Matcher {
                key: NAME.to_owned(),
                value: name.to_owned(),
                regex: None,
                is_negated: false,
            });
        }
        if self.input.eat("{") {
            while !self.input.eat("}") {
                matchers.push(self.matcher()?);
                self.input.separator("}")?;
            }
        }
        if matchers.iter().all(|matcher| matcher.matches(None)) {
            return self.fail(at, "a selector needs a name, or a matcher that rejects the empty value");
        }
        let mut range = None;
        if !self.is_at_subquery() && self.input.eat("[") {
            range = Some(self.input.duration()?);
            if range == Some(0) {
                return self.fail(at, "the range must not be zero");
            }
            self.input.expect("]")?;
        }
        let offset = if self.input.eat("offset") { self.input.duration()? } else { 0 };
        self.selectors += 1;
        let names = NameCache::default();
        Ok(Node::Select(Selector { id: self.selectors - 1, matchers, names, range, offset }))
    }

    fn matcher(&mut self) -> Parsed<Matcher> {
        self.count_term()?;
        let key = self.input.label()?;
        let operator = ["=~", "!~", "!=", "="].into_iter().find(|operator| self.input.eat(operator));
        let operator = operator.ok_or_else(|| self.input.expected("`=`, `!=`, `=~` or `!~`"))?;
        let at = self.input.at;
        let value = self.input.string()?;
        let regex = operator.ends_with('~').then(|| self.input.regex(at, &value)).transpose()?;
        Ok(Matcher { key, value, regex, is_negated: operator.starts_with('!') })
    }
}
