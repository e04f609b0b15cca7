//! Inheritance: a block takes a directive from the block around it only if it has none of that kind itself.

use super::Severity;
use super::catalog::{self, Kind};
use super::directive::{Directive, Refused};

#[derive(Clone)]
pub(super) struct Scope<'a> {
    pub(super) block: &'a Directive,
    /// Innermost first.
    outer: Vec<&'a Directive>,
}

impl<'a> Scope<'a> {
    pub(super) fn new(block: &'a Directive) -> Scope<'a> {
        Scope { block, outer: Vec::new() }
    }

    pub(super) fn enter(&self, block: &'a Directive) -> Scope<'a> {
        Scope { block, outer: self.blocks().collect() }
    }

    fn blocks(&self) -> impl Iterator<Item = &'a Directive> {
        std::iter::once(self.block).chain(self.outer.iter().copied())
    }

    /// The innermost block with one of these directives.
    pub(super) fn owner(&self, names: &[&str]) -> Option<&'a Directive> {
        self.blocks().find(|block| block.block.iter().any(|child| names.contains(&child.name.as_str())))
    }

    /// The directives in effect, of a kind that is inherited as one list. Marks them as read.
    pub(super) fn all(&self, names: &[&str]) -> Vec<&'a Directive> {
        let children = self.owner(names).into_iter().flat_map(|block| &block.block);
        children
            .filter(|child| names.contains(&child.name.as_str()))
            .inspect(|child| child.is_read.set(true))
            .collect()
    }

    pub(super) fn get(&self, name: &str) -> Option<&'a Directive> {
        self.all(&[name]).pop()
    }

    pub(super) fn value(&self, name: &str) -> Option<&'a str> {
        self.get(name).map(|directive| directive.arg(0))
    }

    /// The directive, unless it is `off`.
    pub(super) fn enabled(&self, name: &str) -> Option<&'a Directive> {
        self.get(name).filter(|directive| directive.arg(0) != "off")
    }

    pub(super) fn flag(&self, name: &str, default: bool) -> bool {
        self.value(name).map_or(default, |value| !value.eq_ignore_ascii_case("off"))
    }

    /// Refuses if a directive in effect might restrict requests in a way that is not translated.
    pub(super) fn require_known(&self) -> Result<(), Refused> {
        let mut result = Ok(());
        for directive in self.blocks().flat_map(|block| &block.block) {
            let is_unread_file = directive.name == "include"
                && directive.remarks.borrow().iter().any(|(severity, _)| *severity == Severity::Refused);
            if is_unread_file {
                result = Err(Refused);
            } else if catalog::kind(&directive.name) == Kind::Unknown
                && self.value(&directive.name) != Some("off")
            {
                result = Err(directive.refuse("not supported, and it may restrict access"));
            } else if directive.arg(0) == "off" && catalog::kind(&directive.name) == Kind::Unknown {
                directive.remark(Severity::Unneeded, "it is off");
            }
        }
        result
    }
}
