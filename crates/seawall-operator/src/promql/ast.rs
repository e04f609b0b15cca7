//! A parsed expression. The parser has checked the types.

use regex::Regex;

use super::functions::Function;
use super::name_cache::NameCache;
use crate::tsdb::{Labels, NAME};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Type {
    Scalar,
    Vector,
    Range,
    Text,
}

impl Type {
    pub(super) fn describe(self) -> &'static str {
        match self {
            Type::Scalar => "a scalar",
            Type::Vector => "an instant vector",
            Type::Range => "a range vector, such as metric[5m]",
            Type::Text => "a string",
        }
    }
}

pub(super) enum Node {
    Number(f64),
    Text(String),
    /// The pattern of `label_replace`.
    Pattern(Regex),
    Select(Selector),
    Subquery(Box<Subquery>),
    Call(&'static Function, Vec<Node>),
    Aggregate(Box<Aggregate>),
    Binary(Box<Binary>),
}

impl Node {
    pub(super) fn kind(&self) -> Type {
        match self {
            Node::Number(_) => Type::Scalar,
            Node::Text(_) | Node::Pattern(_) => Type::Text,
            Node::Select(Selector { range: Some(_), .. }) | Node::Subquery(_) => Type::Range,
            Node::Select(_) | Node::Aggregate(_) => Type::Vector,
            Node::Call(function, _) => function.returns(),
            Node::Binary(binary) => binary.kind,
        }
    }

    /// Visits each selector, with the function that it is an argument of, and the milliseconds that the subqueries
    /// around it reach back.
    pub(super) fn selectors<'a>(
        &'a self,
        caller: &str,
        reach: i64,
        visit: &mut dyn FnMut(&'a Selector, &str, i64),
    ) {
        match self {
            Node::Number(_) | Node::Text(_) | Node::Pattern(_) => {}
            Node::Select(selector) => visit(selector, caller, reach),
            Node::Subquery(subquery) => {
                subquery.inner.selectors("", reach + subquery.range + subquery.offset, visit)
            }
            Node::Call(function, args) => {
                args.iter().for_each(|arg| arg.selectors(function.name, reach, visit))
            }
            Node::Aggregate(aggregate) => {
                aggregate.args.iter().for_each(|arg| arg.selectors("", reach, visit))
            }
            Node::Binary(binary) => {
                [&binary.left, &binary.right].iter().for_each(|side| side.selectors("", reach, visit))
            }
        }
    }
}

/// `inner[range:step] offset …`, in milliseconds.
pub(super) struct Subquery {
    pub inner: Node,
    pub range: i64,
    pub step: i64,
    pub offset: i64,
}

pub(super) struct Selector {
    /// Numbers the expression's selectors from 0.
    pub id: usize,
    pub matchers: Vec<Matcher>,
    /// The results of the matchers on the metric name.
    pub names: NameCache,
    /// Milliseconds, like `offset`.
    pub range: Option<i64>,
    pub offset: i64,
}

pub(super) struct Matcher {
    pub key: String,
    pub value: String,
    /// For `=~` and `!~`.
    pub regex: Option<Regex>,
    pub is_negated: bool,
}

impl Matcher {
    pub(super) fn matches(&self, value: Option<&str>) -> bool {
        let value = value.unwrap_or_default();
        self.regex.as_ref().map_or(self.value == value, |regex| regex.is_match(value)) != self.is_negated
    }

    pub(super) fn is_equality(&self) -> bool {
        self.regex.is_none() && !self.is_negated
    }
}

/// `by` or `on` a list of labels, or `without` or `ignoring` one.
#[derive(Default)]
pub(super) struct Grouping {
    pub keys: Vec<String>,
    pub is_excluding: bool,
}

impl Grouping {
    pub(super) fn key(&self, labels: &Labels) -> Labels {
        let is_listed = |key: &str| self.keys.iter().any(|listed| listed == key);
        match self.is_excluding {
            true if self.keys.is_empty() => labels.without_name(),
            true => labels.filter(&|key| key != NAME && !is_listed(key)),
            false => labels.filter(&is_listed),
        }
    }
}

pub(super) struct Aggregate {
    pub operator: &'static str,
    pub grouping: Grouping,
    /// The vector is last, after the parameter of `topk`, `bottomk` or `quantile`.
    pub args: Vec<Node>,
}

pub(super) struct Binary {
    pub operator: &'static str,
    pub left: Node,
    pub right: Node,
    pub kind: Type,
    pub returns_bool: bool,
    pub matching: Grouping,
    pub group: Option<Group>,
}

/// `group_left` or `group_right`.
pub(super) struct Group {
    pub is_right: bool,
    /// Labels to copy from the side with one series.
    pub include: Vec<String>,
}

pub(super) fn is_comparison(operator: &str) -> bool {
    matches!(operator, "==" | "!=" | "<" | "<=" | ">" | ">=")
}

pub(super) fn is_set_operator(operator: &str) -> bool {
    matches!(operator, "and" | "or" | "unless")
}
