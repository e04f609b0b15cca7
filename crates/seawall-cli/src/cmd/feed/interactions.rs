//! Reads the interaction log for `seawall feed train`.

use clap::{Args, ValueEnum};
use seawall_feed::rank::train::{INTERACTIONS_MAX, Interaction};
use seawall_input::layout::{Layout, Preamble, Schema};
use seawall_input::values::{Values, is_numeric};
use seawall_input::{Error, Header, PerHeader, Record, Source, quote};

use crate::input::ValueArgs;

/// Accepted column names, normalized.
const SOURCE: &[&str] =
    &["source", "src", "from", "sender", "sourceid", "srcid", "fromid", "senderid", "fromuser"];
const TARGET: &[&str] = &[
    "target",
    "tgt",
    "dst",
    "to",
    "destination",
    "recipient",
    "receiver",
    "targetid",
    "dstid",
    "toid",
    "recipientid",
    "receiverid",
    "touser",
];
const TIME: &[&str] =
    &["time", "timestamp", "ts", "at", "date", "datetime", "unixts", "unixtime", "createdat"];
/// The columns of a file without a header, as in SNAP's temporal networks.
const DEFAULT_COLUMNS: [&str; 3] = ["source", "target", "time"];
const COLUMNS_HINT: &str =
    "add a header such as source,target,time, or name the columns in order with --columns";

const SCHEMA: Schema<'static> = Schema { is_column: &is_column, is_value: is_numeric, allows_spaces: true };

fn is_column(key: &str) -> bool {
    [SOURCE, TARGET, TIME].iter().any(|names| names.contains(&key))
}

/// Input format options.
#[derive(Args)]
pub(super) struct FormatArgs {
    /// Column order for a table without a usable header, such as source,target,-,time
    #[arg(long, value_name = "LIST", value_delimiter = ',', allow_hyphen_values = true)]
    columns: Vec<Role>,
    #[command(flatten)]
    values: ValueArgs,
}

#[derive(Clone, Copy, ValueEnum)]
enum Role {
    Source,
    Target,
    Time,
    #[value(name = "-")]
    Skip,
}

/// Reads the interactions, sorted by time. Skips self-interactions.
pub(super) fn read(source: &Source, args: &FormatArgs) -> Result<Vec<Interaction>, Error> {
    let layout = layout(source, args)?;
    let typed_columns = |header: &Header| Ok(columns(header)?.to_vec());
    let values = Values::infer(
        source,
        &layout,
        layout.records(source, &SCHEMA)?,
        &args.values.conventions(),
        &typed_columns,
    )?;
    source.begin_last_pass();
    let (mut records, mut column_cache) = (layout.records(source, &SCHEMA)?, PerHeader::new());
    let mut interactions = Vec::new();
    while let Some(record) = records.next()? {
        let interaction = interaction(&record, *column_cache.get(&record.header, columns)?, &values)?;
        if interactions.len() == INTERACTIONS_MAX {
            let message = format!("more than {INTERACTIONS_MAX} interactions; remove the oldest");
            return Err(Error::fatal(record.line, message));
        }
        if interaction.from != interaction.to {
            interactions.push(interaction);
        }
    }
    // A stable sort keeps interactions within the same second in file order.
    interactions.sort_by_key(|interaction| interaction.at);
    if let (Some(first), Some(last)) = (interactions.first(), interactions.last()) {
        values.note_if_day_numbers(&[first.at.into(), last.at.into()]);
    }
    Ok(interactions)
}

fn layout(source: &Source, args: &FormatArgs) -> Result<Layout, Error> {
    if !args.columns.is_empty() {
        let name = |role: &Role| DEFAULT_COLUMNS.get(*role as usize).copied().unwrap_or_default().to_owned();
        return Layout::named(source, &SCHEMA, &args.columns.iter().map(name).collect::<Vec<_>>());
    }
    let mut preamble = match Layout::detect(source, &SCHEMA)? {
        Layout::Headerless(preamble) => preamble,
        Layout::Table(table) => match columns(&table.header) {
            Ok(_) => return Ok(Layout::Table(table)),
            Err(_) if table.header.line == 1 && table.separator.is_ascii_whitespace() => {
                Preamble::rows(source, &SCHEMA)?
            }
            Err(error) => return Err(error),
        },
        other => return Ok(other),
    };
    // SNAP's whitespace-separated format allows free text on the first line.
    let heading = preamble
        .lines
        .first()
        .filter(|(_, text)| text.trim_start().starts_with(char::is_alphabetic))
        .cloned();
    let first_line = preamble.first_line();
    if let Some((line, text)) = &heading {
        source.note(&format!(
            "line {line}: skipped {}; the columns are read as source, target, time",
            quote(text)
        ));
        preamble.lines.remove(0);
    }
    match preamble.table(source, &SCHEMA, &DEFAULT_COLUMNS.map(str::to_owned)) {
        Some(table) if heading.is_none() || table.separator.is_ascii_whitespace() => Ok(Layout::Table(table)),
        None if preamble.lines.is_empty() => Ok(Layout::Empty),
        _ => Err(Error::fatal(
            first_line,
            format!("expected the three columns source, target and time; {COLUMNS_HINT}"),
        )),
    }
}

fn columns(header: &Header) -> Result<[usize; 3], Error> {
    let find_column = |names: &[&str]| {
        let name = names[0];
        let fix = "rename one, or name all in order with --columns";
        let found = header.find_unique(names, &format!("the {name}"), fix)?;
        found.ok_or_else(|| Error::fatal(header.line, format!("no column is named {name}; {COLUMNS_HINT}")))
    };
    Ok([find_column(SOURCE)?, find_column(TARGET)?, find_column(TIME)?])
}

fn interaction(record: &Record, columns: [usize; 3], values: &Values) -> Result<Interaction, Error> {
    let line = record.line;
    let [from, to, time] = columns.map(|column| record.get(Some(column)).unwrap_or_default());
    let id = |cell: &str| {
        let invalid =
            || Error::record(line, format!("{} is not a user id; use whole numbers from 0 up", quote(cell)));
        values.whole_number(line, cell)?.ok_or_else(invalid)
    };
    let seconds = match values.integer(line, time)? {
        // Drop a fraction only from a Unix time. In a small number it is the time of day of a spreadsheet
        // date.
        Some((seconds, has_fraction))
            if seconds <= u32::MAX.into() && (!has_fraction || seconds > 100_000) =>
        {
            Some(seconds as i64)
        }
        _ => values.instant(line, time)?.map(|at| at.as_second()),
    };
    let at = seconds.and_then(|seconds| u32::try_from(seconds).ok()).ok_or_else(|| {
        Error::record(line, format!("{} is not a time; use seconds since 1970, or a date", quote(time)))
    });
    Ok(Interaction { from: id(from)?, to: id(to)?, at: at? })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn interactions(text: &str, columns: &[Role]) -> Result<Vec<(u64, u64, u32)>, String> {
        let args = FormatArgs { columns: columns.to_vec(), values: ValueArgs::default() };
        let read = read(&Source::from_bytes(text.as_bytes()), &args).map_err(|error| error.to_string())?;
        Ok(read.iter().map(|item| (item.from, item.to, item.at)).collect())
    }

    #[test]
    fn snap_files_are_sorted_by_time() {
        for heading in
            ["src dst time", "a b c", "user item time", "Messages of 2004", "source target unix time", "#"]
        {
            let text = format!("{heading}\n# a comment\n1 2 30\n\n3\t1  20\r\n4 4 25\n2 1 30");
            assert_eq!(interactions(&text, &[]), Ok(vec![(3, 1, 20), (1, 2, 30), (2, 1, 30)]), "{heading}");
        }
    }

    #[test]
    fn tables_and_json_give_the_same_interactions() {
        let expected = Ok(vec![(1, 2000, 1_700_000_000)]);
        for text in [
            "source,target,time\n1,2000,1700000000\n",
            "\u{feff}1,2000,1700000000\r\n",
            "Messages;;\n;;\nTime;Target ID;Source ID\n14.11.2023 22:13:20;2000;1\n",
            "target source weight time\n2000 1 5 1700000000\n",
            "from\tto\ttimestamp\n1.0\t2 000\t1700000000123\n",
            "source,target,time\n1,\"2,000\",\"1,700,000,000.5\"\n",
            r#"{"source":1,"target":"2000","time":"2023-11-14T23:13:20+01:00"}"#,
        ] {
            assert_eq!(interactions(text, &[]), expected, "{text}");
        }
        let columns = [Role::Source, Role::Target, Role::Skip, Role::Time];
        assert_eq!(interactions("1,2000,-3,1700000000.25\n", &columns), expected);
    }

    #[test]
    fn errors_name_the_line_and_cause() {
        for (text, cause) in [
            ("1 2 3\n1 2\n", "line 2: \"\" is not a time"),
            ("1 2 3\n1 2 3 4\n", "line 2: 4 fields"),
            ("1 2 3\n1 2 -3\n", "line 2: \"-3\" is not a time"),
            ("1 2 3\na b 3\n", "line 2: \"a\" is not a user id"),
            ("1,2,3\n1.23457E+17,2,3\n", "line 2: \"1.23457E+17\" has lost digits"),
            ("source,target,time\n#N/A,2,3\n", "line 2: \"#N/A\" is not a user id"),
            ("1,2,5,1700000000\n", "line 1: expected the three columns"),
            ("user,item,rating\n1,2,5\n", "line 1: expected the three columns"),
            ("source,target,time,date\n1,2,3,4\n", "line 1: both \"time\" and \"date\""),
            (&"9".repeat(1 << 20), "line 1: longer than 65536 bytes"),
        ] {
            let error = interactions(text, &[]).unwrap_err();
            assert!(error.starts_with(cause), "{error}");
        }
    }
}
