//! The command line's side of [`seawall_input`]: its options, a progress bar, and messages that name the file.

use std::fs::File;
use std::io::{self, IsTerminal};
use std::ops::Deref;
use std::path::Path;

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressFinish, ProgressStyle};
use jiff::tz::TimeZone;
pub(crate) use seawall_input::read_to_string;
use seawall_input::values::{Conventions, DateOrder, Decimal, parse_time_zone};
use seawall_input::{Encoding, Error, Source, parse_encoding};

use crate::exit::Failure;

/// The `--encoding` option, shared by all commands that read an input file.
#[derive(Args, Default)]
pub(crate) struct EncodingArg {
    /// File encoding, such as windows-1251; UTF-8, UTF-16 and Windows-1252 are detected automatically
    #[arg(long, value_name = "NAME", value_parser = parse_encoding)]
    encoding: Option<&'static Encoding>,
}

/// Options that resolve ambiguous values.
#[derive(Args, Default)]
pub(crate) struct ValueArgs {
    /// Order of an ambiguous date such as 01/02/2024, if the file's other dates do not determine it
    #[arg(long, value_name = "ORDER")]
    #[arg(value_parser = PossibleValuesParser::new(["dmy", "mdy", "ymd"]).try_map(|name| name.parse::<DateOrder>()))]
    date_order: Option<DateOrder>,
    /// Time zone for times without an offset, such as Europe/Paris or +02:00 (default: UTC)
    #[arg(long, value_name = "ZONE", value_parser = parse_time_zone, allow_hyphen_values = true)]
    time_zone: Option<TimeZone>,
    /// Decimal mark of an ambiguous number such as 1,234, if the file's other numbers do not determine it
    #[arg(long, value_name = "MARK")]
    #[arg(value_parser = PossibleValuesParser::new(["point", "comma"]).try_map(|name| name.parse::<Decimal>()))]
    decimal: Option<Decimal>,
}

impl ValueArgs {
    pub(crate) fn conventions(&self) -> Conventions {
        Conventions { date_order: self.date_order, time_zone: self.time_zone.clone(), decimal: self.decimal }
    }
}

/// Parses an option's value that must be a number above zero.
pub(crate) fn positive(text: &str) -> Result<f64, &'static str> {
    text.parse()
        .ok()
        .filter(|number| (1e-6..=1e12).contains(number))
        .ok_or("use a number from 0.000001 to 1e12")
}

/// A file that a command was given.
pub(crate) struct InputFile {
    source: Source,
    name: String,
    progress: ProgressBar,
}

impl InputFile {
    /// Opens a file; `-` is standard input.
    pub(crate) fn open(path: &Path, args: &EncodingArg) -> Result<InputFile, Failure> {
        let failed = |e: io::Error| Failure::cannot_read(path, e);
        let (source, name, size) = if path == Path::new("-") {
            (Source::pipe(Box::new(io::stdin()), args.encoding), "standard input".to_owned(), None)
        } else {
            let file = File::open(path).map_err(failed)?;
            let (metadata, name) = (file.metadata().map_err(failed)?, path.display().to_string());
            match metadata.is_file() {
                true => (Source::file(file, args.encoding), name, Some(metadata.len())),
                false => (Source::pipe(Box::new(file), args.encoding), name, None),
            }
        };
        let template = if size.is_some() { "{bar:40} {bytes}/{total_bytes} {eta}" } else { "{bytes} read" };
        let progress = progress_bar(size, template);
        let bar = progress.clone();
        source.on_progress(Box::new(move |position| match position {
            0 => bar.reset_eta(),
            _ => bar.set_position(position),
        }));
        Ok(InputFile { source, name, progress })
    }

    /// The path, or "standard input".
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Shows how far the current pass has read.
    pub(crate) fn progress(&self) -> &ProgressBar {
        &self.progress
    }

    /// Prints the notes so far to standard error, and returns them.
    pub(crate) fn print_notes(&self) -> Vec<String> {
        let notes = self.source.take_notes();
        for note in &notes {
            self.progress.suspend(|| eprintln!("note: {}: {note}", self.name));
        }
        notes
    }

    /// Converts an input error to a `Failure` that names this input.
    pub(crate) fn failure(&self, error: &Error) -> Failure {
        Failure::Failed(match error.line {
            Some(_) => format!("{}: {error}", self.name),
            None => format!("cannot read {}: {error}", self.name),
        })
    }
}

impl Deref for InputFile {
    type Target = Source;

    fn deref(&self) -> &Source {
        &self.source
    }
}

/// Creates a progress bar that is hidden unless standard error is a terminal, and is cleared when dropped.
pub(crate) fn progress_bar(length: Option<u64>, template: &str) -> ProgressBar {
    let target = match io::stderr().is_terminal() {
        true => ProgressDrawTarget::stderr(),
        false => ProgressDrawTarget::hidden(),
    };
    let style = ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
    ProgressBar::with_draw_target(length, target).with_style(style).with_finish(ProgressFinish::AndClear)
}

/// Like [`read_to_string`], with an error that names the file.
pub(crate) fn read_text(path: &Path) -> Result<String, Failure> {
    read_to_string(path).map_err(|e| Failure::cannot_read(path, e))
}
