//! A directive, which also records what the translation did with it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::fmt::Display;
use std::time::Duration;

use super::Severity;
use crate::config::{Size, Timeout};

/// Some requests cannot be served as nginx serves them. The directive at fault has been given the reason.
#[derive(Debug)]
pub(super) struct Refused;

#[derive(Default)]
pub(super) struct Directive {
    /// `FILE:LINE`.
    pub(super) place: String,
    pub(super) name: String,
    pub(super) args: Vec<String>,
    pub(super) block: Vec<Directive>,
    pub(super) is_read: Cell<bool>,
    pub(super) remarks: RefCell<BTreeSet<(Severity, String)>>,
}

impl Directive {
    /// Marks each as read.
    pub(super) fn children(&self, name: &'static str) -> impl Iterator<Item = &Directive> {
        self.block.iter().filter(move |child| child.name == name).inspect(|child| child.is_read.set(true))
    }

    /// Does not mark them as read.
    pub(super) fn descendants(&self) -> Vec<&Directive> {
        self.block.iter().flat_map(|child| std::iter::once(child).chain(child.descendants())).collect()
    }

    pub(super) fn is(&self, other: &Directive) -> bool {
        std::ptr::eq(self, other)
    }

    /// Empty if there is none.
    pub(super) fn arg(&self, index: usize) -> &str {
        self.args.get(index).map_or("", String::as_str)
    }

    pub(super) fn words(&self) -> Vec<&str> {
        self.args.iter().map(String::as_str).collect()
    }

    pub(super) fn has(&self, word: &str) -> bool {
        self.args.iter().any(|arg| arg == word)
    }

    /// The value in an argument `name=value`.
    pub(super) fn parameter(&self, name: &str) -> Option<&str> {
        self.args.iter().find_map(|arg| arg.strip_prefix(name)?.strip_prefix('='))
    }

    pub(super) fn remark(&self, severity: Severity, reason: impl Display) {
        self.remarks.borrow_mut().insert((severity, reason.to_string()));
    }

    pub(super) fn differs(&self, reason: impl Display) {
        self.remark(Severity::Differs, reason);
    }

    pub(super) fn refuse(&self, reason: impl Display) -> Refused {
        self.remark(Severity::Refused, reason);
        Refused
    }

    pub(super) fn invalid(&self) -> Refused {
        self.refuse("invalid or unsupported arguments")
    }

    pub(super) fn size(&self) -> Result<Size, Refused> {
        let units = [("", 1), ("k", 1 << 10), ("m", 1 << 20), ("g", 1 << 30)];
        quantity(&self.arg(0).to_ascii_lowercase(), &units).map(Size).ok_or_else(|| self.invalid())
    }

    pub(super) fn timeout(&self) -> Result<Timeout, Refused> {
        duration(self.arg(0)).map(Timeout).ok_or_else(|| self.invalid())
    }
}

pub(super) fn duration(text: &str) -> Option<Duration> {
    const DAY: u64 = 86_400_000;
    let units = [
        ("ms", 1),
        ("", 1_000),
        ("s", 1_000),
        ("m", 60_000),
        ("h", 3_600_000),
        ("d", DAY),
        ("w", 7 * DAY),
        ("M", 30 * DAY),
        ("y", 365 * DAY),
    ];
    quantity(text, &units).map(Duration::from_millis)
}

/// Adds up terms, as in `1h 30m`.
fn quantity(mut text: &str, units: &[(&str, u64)]) -> Option<u64> {
    let mut total: u64 = 0;
    loop {
        let (number, rest) = text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
        let (unit, rest) = rest.split_at(rest.find(|c: char| c.is_ascii_digit()).unwrap_or(rest.len()));
        let (_, factor) = units.iter().find(|(name, _)| *name == unit.trim())?;
        total = total.checked_add(number.parse::<u64>().ok()?.checked_mul(*factor)?)?;

        if rest.is_empty() {
            return Some(total);
        }
        text = rest;
    }
}
