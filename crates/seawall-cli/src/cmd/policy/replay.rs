//! `seawall policy replay`: runs a recorded trace through one policy.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use seawall_input::{Error, ErrorKind};
use seawall_policy::file::{Entry, Set};
use seawall_policy::replay::trace::Reader;
use seawall_policy::replay::{CHANGES_MAX, Record, Replay, Report};
use seawall_policy::retry::BudgetPolicy;
use seawall_policy::{breaker, degradation, inflight, rate, retry, shed};
use serde_json::json;

use super::print;
use super::trace::Trace;
use crate::config;
use crate::exit::Failure;
use crate::input::{EncodingArg, InputFile, ValueArgs};

/// Maximum bad lines printed in full; all are counted.
const SHOWN_MAX: usize = 20;
/// State changes shown without `--verbose`, so that the report fits on one screen.
const CHANGES_SHOWN: usize = 20;
/// Policy kinds that support replay, in order of precedence when several share a name.
const KINDS: [&str; 6] = ["breaker", "retry", "bulkhead", "rate", "shed", "degradation"];

#[derive(Args)]
pub(crate) struct ReplayArgs {
    /// Policy name, such as failure-count, or with its kind, such as retry.server-error
    name: String,
    /// Trace file; - reads standard input
    #[arg(long, value_name = "FILE")]
    trace: PathBuf,
    /// File with policies to use in addition to the presets
    #[arg(long, value_name = "FILE")]
    policies: Option<PathBuf>,
    /// Group calls by this column or key; each value gets its own breaker, bulkhead or limit
    #[arg(long, value_name = "COLUMN")]
    by: Option<String>,
    /// Retry budget shared by the callers of a retry policy (default: 20 % of calls plus 10 per second)
    #[arg(long, value_name = "NAME")]
    budget: Option<String>,
    /// Requests in flight that count as a load of 1, for a shedding or degradation policy
    #[arg(long, value_name = "REQUESTS", value_parser = clap::value_parser!(u32).range(1..))]
    capacity: Option<u32>,
    /// Random seed for retry jitter
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Skip lines that cannot be parsed
    #[arg(long)]
    skip_bad: bool,
    /// Show all state changes instead of the first 20
    #[arg(long)]
    verbose: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    values: ValueArgs,
    #[command(flatten)]
    encoding: EncodingArg,
}

pub(crate) fn run(args: &ReplayArgs) -> Result<ExitCode, Failure> {
    let set = load_policies(args.policies.as_deref())?;
    let (entry, others) = resolve(&set, &args.name)?;
    let mut replay = build_replay(&set, &entry, args)?;
    let source = InputFile::open(&args.trace, &args.encoding)?;
    let mut step = |record: Record| replay.step(&record).map_err(|e| Failure::Failed(e.to_string()));
    let (mut reader, bad) = read_trace(&source, args, &mut step)?;
    source.progress().finish_and_clear();
    source.print_notes();
    bad.print();
    if bad.count > 0 && !args.skip_bad {
        return Err(Failure::Failed(format!(
            "{} could not be read; fix the trace, or pass --skip-bad to skip them",
            lines(bad.count)
        )));
    }
    let mut calls = 0_u64;
    while let Some(record) = reader.rest() {
        calls += 1;
        step(record)?;
    }
    if calls == 0 {
        return Err(Failure::Failed(format!("{} contains no calls", source.name())));
    }
    let text = match args.json {
        true => json_report(&entry, &replay.finish(), &reader, bad.count),
        false => text_report(&entry, &others, &replay.finish(), &reader, bad.count, args.verbose),
    };
    print(&text)
}

/// Loads the presets and the policies in `file`.
fn load_policies(file: Option<&Path>) -> Result<Set, Failure> {
    let Some(path) = file else { return Ok(Set::default()) };
    let loaded = config::policies::read(path)?;
    loaded.warnings.iter().for_each(|warning| eprintln!("{warning}"));
    Ok(loaded.set)
}

/// Returns the first replayable policy with this name, and any others that share the name.
fn resolve(set: &Set, name: &str) -> Result<(Entry, Vec<Entry>), Failure> {
    let found = set.find(name);
    let of_kind = |kind: &&str| found.iter().find(|entry| entry.kind_name() == *kind).cloned();
    let mut candidates = KINDS.iter().filter_map(of_kind);
    if let Some(first) = candidates.next() {
        return Ok((first, candidates.collect()));
    }
    Err(Failure::Usage(match found.first() {
        Some(other) => {
            format!("{other} cannot be replayed; the supported kinds are {}", KINDS.join(", "))
        }
        None => match set.nearest(name).as_slice() {
            [] => format!("unknown policy {name}; `seawall policy explain` lists all policies"),
            similar => format!("unknown policy {name}; did you mean {}?", similar.join(" or ")),
        },
    }))
}

fn build_replay(set: &Set, entry: &Entry, args: &ReplayArgs) -> Result<Replay, Failure> {
    let (kind, name) = (entry.kind_name(), entry.name());
    let only_for = |is_set: bool, flag: &str, kinds: &[&str]| match is_set && !kinds.contains(&kind) {
        true => Err(Failure::Usage(format!("{flag} does not apply to a {kind} policy; omit it"))),
        false => Ok(()),
    };
    only_for(args.by.is_some(), "--by", &["breaker", "bulkhead", "rate", "shed", "degradation"])?;
    only_for(args.budget.is_some(), "--budget", &["retry"])?;
    only_for(args.capacity.is_some(), "--capacity", &["shed", "degradation"])?;
    let replay = match kind {
        "breaker" => set.get::<breaker::Policy>(name).map(Replay::breaker),
        "retry" => {
            let budget = match &args.budget {
                Some(name) => set.get::<BudgetPolicy>(name).ok_or_else(|| {
                    Failure::Usage(format!(
                        "unknown budget {name}; define it in a policy file as [policy.budget.{name}]"
                    ))
                })?,
                None => BudgetPolicy::default(),
            };
            set.get::<retry::Policy>(name).map(|policy| Replay::retry(policy, budget, args.seed))
        }
        "bulkhead" => set.get::<inflight::Policy>(name).map(Replay::bulkhead),
        "rate" => set.get::<rate::Policy>(name).map(Replay::rate),
        "shed" => {
            let message = "a shed policy requires --capacity: the number of requests in flight at full load";
            let capacity = args.capacity.ok_or_else(|| Failure::Usage(message.to_owned()))?;
            set.get::<shed::Policy>(name).map(|policy| Replay::shed(&policy, capacity))
        }
        "degradation" => {
            set.get::<degradation::Policy>(name).map(|policy| Replay::degradation(policy, args.capacity))
        }
        _ => None,
    };
    replay.ok_or_else(|| Failure::Internal(format!("{entry} does not support replay")))
}

/// The lines that could not be parsed.
struct BadLines {
    file: String,
    shown: Vec<(u64, String)>,
    count: u64,
}

impl BadLines {
    fn add(&mut self, line: u64, message: String) {
        self.count += 1;
        if self.shown.len() < SHOWN_MAX {
            self.shown.push((line, message));
        }
    }

    fn print(&self) {
        for (line, error) in &self.shown {
            eprintln!("{}:{line}: {error}", self.file);
        }
        let more = self.count - self.shown.len() as u64;
        if more > 0 {
            eprintln!("and {} more", lines(more));
        }
    }
}

/// Passes each record to `step`, except those still buffered in the returned reader.
fn read_trace(
    source: &InputFile,
    args: &ReplayArgs,
    step: &mut impl FnMut(Record) -> Result<(), Failure>,
) -> Result<(Reader, BadLines), Failure> {
    let failed = |error: Error| match error.line {
        Some(line) => Failure::Failed(format!("{}:{line}: {}", source.name(), error.message)),
        None => source.failure(&error),
    };
    let (mut trace, mut reader) =
        Trace::open(source, args.by.as_deref(), &args.values.conventions()).map_err(failed)?;
    let mut bad = BadLines { file: source.name().to_owned(), shown: Vec::new(), count: 0 };
    loop {
        match trace.next() {
            Ok(None) => break,
            Ok(Some((line, row))) => match reader.line(row.as_bytes()) {
                Ok(record) => record.map_or(Ok(()), &mut *step)?,
                Err(error) => bad.add(line, error.to_string()),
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

fn json_report(entry: &Entry, report: &Report, reader: &Reader, bad: u64) -> String {
    let all = json!({
        "policy": entry.full_name(),
        "start": reader.start().map(|start| start.to_string()),
        "bad_lines": bad,
        "refused_lines": reader.refused(),
        "report": report,
    });
    format!("{all}\n")
}

fn text_report(
    entry: &Entry,
    others: &[Entry],
    report: &Report,
    reader: &Reader,
    bad: u64,
    verbose: bool,
) -> String {
    let mut text = entry.to_string();
    if !others.is_empty() {
        let others: Vec<String> = others.iter().map(Entry::to_string).collect();
        text += &format!(" (also available: {})", others.join(" and "));
    }
    text += "\n";
    if bad > 0 {
        text += &format!("Skipped {} that could not be read.\n", lines(bad));
    }
    if reader.refused() > 0 {
        text += &format!(
            "Ignored {} for requests that were rejected without an upstream call.\n",
            lines(reader.refused())
        );
    }
    text + &report.text(reader.start(), if verbose { CHANGES_MAX } else { CHANGES_SHOWN })
}

fn lines(count: u64) -> String {
    format!("{count} line{}", if count == 1 { "" } else { "s" })
}
