//! An import's progress, its skipped items and its totals.

use std::cell::{RefCell, RefMut};
use std::collections::BTreeMap;
use std::fmt::Display;

use indicatif::ProgressBar;
use seawall_chat::id::Id;
use serde::Serialize;
use serde_json::json;

use crate::cmd::terminal::{self, escape};
use crate::exit::Failure;
use crate::input::progress_bar;

/// Messages between two lines of progress, where there is no terminal for a bar.
const PROGRESS_INTERVAL: u64 = 50_000;

#[derive(Default, Serialize)]
pub(super) struct Totals {
    pub(super) guild_id: Option<Id>,
    pub(super) accounts: u64,
    pub(super) channels: u64,
    pub(super) messages: u64,
    pub(super) files: u64,
    /// Messages that an earlier run has imported.
    pub(super) existing: u64,
    /// Messages that are left for a later run, because one of their files is not available.
    pub(super) postponed: u64,
    skipped: BTreeMap<String, u64>,
    dry_run: bool,
}

pub(super) struct Report {
    is_json: bool,
    progress: ProgressBar,
    totals: RefCell<Totals>,
}

impl Report {
    pub(super) fn new(is_json: bool, dry_run: bool) -> Report {
        Report {
            is_json,
            progress: ProgressBar::hidden(),
            totals: RefCell::new(Totals { dry_run, ..Totals::default() }),
        }
    }

    pub(super) fn start(&mut self, messages: u64) {
        self.progress = progress_bar(Some(messages), "{bar:40} {human_pos}/{human_len} messages {eta}");
        self.progress.tick();
    }

    pub(super) fn advance(&self, messages: u64) {
        self.progress.inc(messages);
        let position = self.progress.position();
        if position % PROGRESS_INTERVAL < messages && self.progress.is_hidden() {
            eprintln!("{position} of {} messages", self.progress.length().unwrap_or(0));
        }
    }

    pub(super) fn totals(&self) -> RefMut<'_, Totals> {
        self.totals.borrow_mut()
    }

    pub(super) fn note(&self, text: &str) {
        self.progress.suspend(|| eprintln!("note: {}", escape(text)));
    }

    pub(super) fn skip(&self, item: &str, reason: impl Display) {
        let reason = reason.to_string();
        self.progress.suspend(|| {
            if self.is_json {
                // If the output is broken, printing the totals reports it.
                drop(terminal::print_line(&terminal::json(&json!({ "item": item, "reason": reason }))));
            } else {
                eprintln!("skipped: {}: {reason}", escape(item));
            }
        });
        *self.totals().skipped.entry(reason).or_default() += 1;
    }

    pub(super) fn print(&self) -> Result<(), Failure> {
        self.progress.finish_and_clear();
        let totals = self.totals();
        terminal::print(self.is_json, &*totals, || totals.text())
    }
}

impl Totals {
    fn text(&self) -> String {
        let Totals { accounts, channels, messages, files, existing, .. } = self;
        let verb = if self.dry_run { "would import" } else { "imported" };
        let mut lines = vec![format!(
            "{verb} {messages} messages, {files} files, {channels} channels and {accounts} accounts"
        )];
        if *existing > 0 {
            lines.push(format!("{existing} messages were imported before"));
        }

        lines.extend(self.skipped.iter().map(|(reason, count)| format!("skipped {count}: {reason}")));
        lines.extend(self.guild_id.map(|id| format!("guild {id}")));
        if *accounts > 0 && !self.dry_run {
            lines.push(
                "to let a person log in, send them the link from `seawall chat user reset-password NAME`"
                    .to_owned(),
            );
            lines.push(
                "to let someone create such links in the page, run `seawall chat user promote NAME`"
                    .to_owned(),
            );
        }
        lines.join("\n")
    }
}
