//! Reads the file of `consul kv export`: a list of `{"key", "flags", "value"}`, with values in base64.

use std::collections::{HashMap, HashSet};
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use seawall_input::json::{self, JsonValues};
use seawall_input::{Error, Source, normalize, quote};
use serde_json::{Map, Value};

use super::Import;
use super::keys::{BATCH_KEYS, Entry};
use crate::exit::Failure;
use crate::input::InputFile;

/// Bytes of one record; several times Consul's default limit on a value.
const RECORD_BYTES_MAX: usize = 16 << 20;
const COMPRESSED: &str = "is a Consul snapshot or another gzip file. Snapshots are not supported: restore it into a \
                          Consul and use --from. Decompress the output of `consul kv export` first";

impl Import<'_> {
    /// Reads the file twice, so that a damaged one changes nothing.
    pub(super) async fn keys_from_file(&mut self, path: &Path) -> Result<(), Failure> {
        let file = InputFile::open(path, &self.args.encoding)?;
        check(&file).map_err(|error| {
            let error = if error.to_string().contains("with gzip") {
                format!("{} {COMPRESSED}", file.name())
            } else {
                file.failure(&error).to_string()
            };
            Failure::Failed(format!("nothing was imported: {error}"))
        })?;
        file.print_notes();
        let (mut values, mut batch) = (open(&file).map_err(|error| file.failure(&error))?, Vec::new());
        while let Some((_, entry)) = next(&mut values).map_err(|error| file.failure(&error))? {
            batch.extend(entry.key.starts_with(&self.args.prefix).then_some(entry));
            if batch.len() == BATCH_KEYS {
                self.copy_keys(std::mem::take(&mut batch)).await?;
            }
        }
        self.copy_keys(batch).await
    }
}

fn is_key(name: &str) -> bool {
    name == "key"
}

fn open(source: &Source) -> Result<JsonValues<'static>, Error> {
    let not_json = || Error::fatal(1, "not JSON; expected the output of `consul kv export`");
    let framing = json::detect(source, RECORD_BYTES_MAX, &is_key)?.ok_or_else(not_json)?;
    JsonValues::new(source, framing, RECORD_BYTES_MAX, &is_key)
}

fn check(source: &Source) -> Result<(), Error> {
    let (mut values, mut seen) = (open(source)?, HashSet::new());
    while let Some((line, entry)) = next(&mut values)? {
        if let Some(key) = seen.replace(entry.key) {
            return Err(Error::fatal(line, format!("the key {} appears twice", quote(&key))));
        }
    }
    Ok(())
}

fn next(values: &mut JsonValues<'_>) -> Result<Option<(u64, Entry)>, Error> {
    let Some((line, record)) = values.next()? else { return Ok(None) };
    parse(&record).map(|entry| Some((line, entry))).map_err(|cause| Error::fatal(line, cause))
}

/// Also reads the entries of `/v1/kv/?recurse`, whose names are capitalised.
fn parse(record: &str) -> Result<Entry, &'static str> {
    let fields: Map<String, Value> = serde_json::from_str(record).map_err(|_| "not a valid JSON object")?;
    let fields: HashMap<String, Value> =
        fields.into_iter().map(|(name, value)| (normalize(&name), value)).collect();
    let string = |name: &str| fields.get(name).and_then(Value::as_str).filter(|text| !text.is_empty());
    if ["namespace", "partition"].into_iter().filter_map(string).any(|name| name != "default") {
        return Err("namespaces and partitions are not supported");
    }
    let value = match fields.get("value").ok_or("`value` is missing")? {
        Value::Null => Some(Vec::new()),
        value => value.as_str().and_then(|text| STANDARD.decode(text).ok()),
    };
    let flags = match fields.get("flags") {
        None | Some(Value::Null) => Some(0),
        Some(Value::String(flags)) => flags.parse().ok(),
        // Some tools write `5.0`. Beyond 2^53 they have lost digits.
        Some(flags) => flags.as_u64().or_else(|| {
            let is_exact = |number: &f64| number.fract() == 0.0 && (0.0..2_f64.powi(53)).contains(number);
            flags.as_f64().filter(is_exact).map(|number| number as u64)
        }),
    };
    Ok(Entry {
        key: string("key").ok_or("`key` is missing or empty")?.to_owned(),
        value: value.ok_or("`value` is not base64")?,
        flags: flags.ok_or("`flags` is not an unsigned 64-bit integer")?,
        is_locked: string("session").is_some(),
        modified: 0,
    })
}
