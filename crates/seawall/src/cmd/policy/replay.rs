//! `seawall policy replay`: a trace through one policy, line by line.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use seawall_policy::file::{Entry, Set};
use seawall_policy::replay::trace::Reader;
use seawall_policy::replay::{CHANGES_MAX, Record, Replay, Report};
use seawall_policy::retry::BudgetPolicy;
use seawall_policy::{breaker, inflight, ladder, rate, retry, shed};
use serde_json::json;

use super::print;
use super::trace::Trace;
use crate::config;
use crate::exit::Failure;
use crate::input::source::EncodingArg;
use crate::input::values::ValueArgs;
use crate::input::{Error, ErrorKind, Source};

/// Bad lines shown in full; all are counted.
const SHOWN_MAX: usize = 20;
/// Changes shown without --verbose: they and what follows fit on a screen.
const CHANGES_SHOWN: usize = 20;
/// Kinds that a trace can be replayed through. Of a name that several share, the first is meant.
const KINDS: [&str; 6] = ["breaker", "retry", "bulkhead", "rate", "shed", "ladder"];

#[derive(Args)]
pub(crate) struct ReplayArgs {
    /// The policy: s0-chat, or with its kind retry.s3-request
    name: String,
    /// The trace; - is standard input
    #[arg(long, value_name = "FILE")]
    trace: PathBuf,
    /// A file of policies, beside the built-in ones
    #[arg(long, value_name = "FILE")]
    policies: Option<PathBuf>,
    /// The column or key that tells calls apart: each of its values has a breaker, bulkhead or limit of its
    /// own
    #[arg(long, value_name = "COLUMN")]
    by: Option<String>,
    /// For a retry policy: the budget its callers share; when left out, 20 % of the calls and 10 a second
    #[arg(long, value_name = "NAME")]
    budget: Option<String>,
    /// For a shedder or ladder: how many requests in flight are a load of 1
    #[arg(long, value_name = "REQUESTS", value_parser = clap::value_parser!(u32).range(1..))]
    capacity: Option<u32>,
    /// Of the jitter of a retry policy
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Go on without the lines that cannot be read
    #[arg(long)]
    skip_bad: bool,
    /// Show every change, not the first twenty
    #[arg(long)]
    verbose: bool,
    /// As JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    values: ValueArgs,
    #[command(flatten)]
    encoding: EncodingArg,
}

pub(crate) fn run(args: &ReplayArgs) -> Result<ExitCode, Failure> {
    let set = policies(args.policies.as_deref())?;
    let (entry, others) = resolve(&set, &args.name)?;
    let mut replay = begin(&set, &entry, args)?;
    let source = Source::open(&args.trace, &args.encoding)?;
    let mut step = |record: Record| replay.step(&record).map_err(|e| Failure::Failed(e.to_string()));
    let (mut reader, bad) = read(&source, args, &mut step)?;
    source.progress().finish_and_clear();
    source.print_notes();
    bad.tell();
    if bad.count > 0 && !args.skip_bad {
        return Err(Failure::Failed(format!(
            "{} could not be read; mend the trace, or go on without with --skip-bad",
            lines(bad.count)
        )));
    }
    let mut calls = 0_u64;
    while let Some(record) = reader.rest() {
        calls += 1;
        step(record)?;
    }
    if calls == 0 {
        return Err(Failure::Failed(format!("{} holds no call", source.name())));
    }
    let text = match args.json {
        true => json(&entry, &replay.finish(), &reader, bad.count),
        false => text(&entry, &others, &replay.finish(), &reader, bad.count, args.verbose),
    };
    print(&text)
}

/// The policies to choose from.
fn policies(file: Option<&Path>) -> Result<Set, Failure> {
    let Some(path) = file else { return Ok(Set::default()) };
    let loaded = config::policies::read(path)?;
    loaded.warnings.iter().for_each(|warning| eprintln!("{warning}"));
    Ok(loaded.set)
}

/// The policy of this name that a trace can be replayed through, and the others there are.
fn resolve(set: &Set, name: &str) -> Result<(Entry, Vec<Entry>), Failure> {
    let found = set.find(name);
    let of_kind = |kind: &&str| found.iter().find(|entry| entry.kind() == *kind).cloned();
    let mut fit = KINDS.iter().filter_map(of_kind);
    if let Some(first) = fit.next() {
        return Ok((first, fit.collect()));
    }
    Err(Failure::Usage(match found.first() {
        Some(other) => format!("{} cannot be replayed; a {} can", other.full_name(), KINDS.join(", a ")),
        None => match set.nearest(name).as_slice() {
            [] => format!("there is no policy called {name}; one is s0-chat"),
            near => format!("there is no policy called {name}; did you mean {}?", near.join(" or ")),
        },
    }))
}

fn begin(set: &Set, entry: &Entry, args: &ReplayArgs) -> Result<Replay, Failure> {
    let (kind, name) = (entry.kind(), entry.name());
    let only_for = |given: bool, flag: &str, kinds: &[&str]| match given && !kinds.contains(&kind) {
        true => Err(Failure::Usage(format!("{flag} says nothing to a {kind}; leave it out"))),
        false => Ok(()),
    };
    only_for(args.by.is_some(), "--by", &["breaker", "bulkhead", "rate", "shed", "ladder"])?;
    only_for(args.budget.is_some(), "--budget", &["retry"])?;
    only_for(args.capacity.is_some(), "--capacity", &["shed", "ladder"])?;
    let replay = match kind {
        "breaker" => set.get::<breaker::Policy>(name).map(Replay::breaker),
        "retry" => {
            let budget = match &args.budget {
                Some(name) => set.get::<BudgetPolicy>(name).ok_or_else(|| {
                    Failure::Usage(format!(
                        "there is no budget called {name}; a file can name one as [policy.budget.{name}]"
                    ))
                })?,
                None => BudgetPolicy::default(),
            };
            set.get::<retry::Policy>(name).map(|policy| Replay::retry(policy, budget, args.seed))
        }
        "bulkhead" => set.get::<inflight::Policy>(name).map(Replay::bulkhead),
        "rate" => set.get::<rate::Policy>(name).map(Replay::rate),
        "shed" => {
            let capacity = args.capacity.ok_or_else(|| {
                Failure::Usage("a shedder acts on load: say with --capacity how many requests in flight are all there may be".to_owned())
            })?;
            set.get::<shed::Policy>(name).map(|policy| Replay::shed(&policy, capacity))
        }
        "ladder" => set.get::<ladder::Policy>(name).map(|policy| Replay::ladder(policy, args.capacity)),
        _ => None,
    };
    replay.ok_or_else(|| Failure::Internal(format!("{} has no replay", entry.full_name())))
}

/// What could not be read.
struct BadLines {
    file: String,
    shown: Vec<(u64, String)>,
    count: u64,
}

impl BadLines {
    fn add(&mut self, line: u64, bad: String) {
        self.count += 1;
        if self.shown.len() < SHOWN_MAX {
            self.shown.push((line, bad));
        }
    }

    fn tell(&self) {
        for (line, why) in &self.shown {
            eprintln!("{}:{line}: {why}", self.file);
        }
        let more = self.count - self.shown.len() as u64;
        if more > 0 {
            eprintln!("and {} more", lines(more));
        }
    }
}

/// Hands over each record but those that still wait when the trace ends.
fn read(
    source: &Source,
    args: &ReplayArgs,
    step: &mut impl FnMut(Record) -> Result<(), Failure>,
) -> Result<(Reader, BadLines), Failure> {
    let failed = |error: Error| match error.line {
        Some(line) => Failure::Failed(format!("{}:{line}: {}", source.name(), error.message)),
        None => source.failure(&error),
    };
    let (mut trace, mut reader) = Trace::open(source, args.by.as_deref(), &args.values).map_err(failed)?;
    let mut bad = BadLines { file: source.name().to_owned(), shown: Vec::new(), count: 0 };
    loop {
        match trace.next() {
            Ok(None) => break,
            Ok(Some((line, row))) => match reader.line(row.as_bytes()) {
                Ok(record) => record.map_or(Ok(()), &mut *step)?,
                Err(why) => bad.add(line, why.to_string()),
            },
            Err(error) if error.kind == ErrorKind::Fatal => return Err(failed(error)),
            Err(Error { line, kind, message }) => {
                bad.add(line.unwrap_or_default(), message);
                if kind == ErrorKind::TooLong && !args.skip_bad {
                    break;
                }
            }
        }
    }
    Ok((reader, bad))
}

fn json(entry: &Entry, report: &Report, reader: &Reader, bad: u64) -> String {
    let all = json!({
        "policy": entry.full_name(),
        "start": reader.start().map(|start| start.to_string()),
        "bad_lines": bad,
        "refused_lines": reader.refused(),
        "report": report,
    });
    format!("{all}\n")
}

fn text(
    entry: &Entry,
    others: &[Entry],
    report: &Report,
    reader: &Reader,
    bad: u64,
    verbose: bool,
) -> String {
    let mut text = entry.full_name();
    if !others.is_empty() {
        let others: Vec<String> = others.iter().map(Entry::full_name).collect();
        text += &format!(" (there is {} as well)", others.join(" and "));
    }
    text += "\n";
    if bad > 0 {
        text += &format!("{} could not be read and are missing here.\n", lines(bad));
    }
    if reader.refused() > 0 {
        text += &format!("{} told of requests for which nobody was called.\n", lines(reader.refused()));
    }
    text + &report.text(reader.start(), if verbose { CHANGES_MAX } else { CHANGES_SHOWN })
}

fn lines(count: u64) -> String {
    format!("{count} line{}", if count == 1 { "" } else { "s" })
}
