//! Parses the Prometheus text format.
//!
//! A line is first only split into its series and its value. The labels are parsed when the series is new, so
//! a repeated scrape allocates nothing per line.

use super::labels::{Labels, NAME, is_label_name, is_metric_name, is_name_byte};

/// A sample line's series as written, and its value. `None` for a comment or an empty line. A timestamp is
/// ignored: samples have the time of their scrape.
pub(super) fn split(line: &str) -> Result<Option<(&str, f64)>, &'static str> {
    let line = line.trim_ascii();
    if line.is_empty() || line.starts_with('#') {
        return Ok(None);
    }
    // Neither a value nor a timestamp contains a brace.
    let end = line.rfind('}').map(|brace| brace + 1).or_else(|| line.find([' ', '\t']));
    let (series, rest) = line.split_at(end.ok_or("the value is missing")?);
    let mut fields = rest.split_ascii_whitespace();
    let value = fields.next().ok_or("the value is missing")?;
    let value = value.parse().map_err(|_| "the value is not a number")?;
    if fields.next().is_some_and(|time| time.parse::<i64>().is_err()) || fields.next().is_some() {
        return Err("only a timestamp may follow the value");
    }
    Ok(Some((series, value)))
}

/// The labels of `series` with those of its target. As in Prometheus, a label that the target also has is
/// renamed to `exported_KEY`.
pub(super) fn labels(series: &str, target: &Labels) -> Result<Labels, &'static str> {
    let (name, rest) = split_name(series);
    if !is_metric_name(name) {
        return Err("the metric name is invalid");
    }
    let mut pairs = vec![(NAME.to_owned(), name.to_owned())];
    if !rest.is_empty() {
        let mut rest = rest.strip_prefix('{').ok_or("the metric name is invalid")?.trim_ascii_start();
        while rest != "}" {
            let (key, after) = split_name(rest);
            if !is_label_name(key) {
                return Err("a label name is invalid");
            }
            let (value, after) = quoted(after.strip_prefix('=').ok_or("a label has no value")?)?;
            let key = if target.get(key).is_some() { format!("exported_{key}") } else { key.to_owned() };
            if pairs.iter().any(|pair| pair.0 == key) {
                return Err("a label is repeated");
            }
            pairs.push((key, value));
            rest = match after.strip_prefix(',') {
                Some(after) => after.trim_ascii_start(),
                None if after == "}" => after,
                None => return Err("a comma is missing between labels"),
            };
        }
    }
    Ok(target.with_all(&mut pairs.iter().map(|(key, value)| (key.as_str(), value.as_str()))))
}

fn split_name(text: &str) -> (&str, &str) {
    let (name, rest) = text.split_at(text.bytes().take_while(|byte| is_name_byte(*byte)).count());
    (name, rest.trim_ascii_start())
}

/// A label's value, and what follows it.
fn quoted(text: &str) -> Result<(String, &str), &'static str> {
    let mut chars = text.trim_ascii_start().strip_prefix('"').ok_or("a label value is not quoted")?.chars();
    let mut value = String::new();
    while let Some(c) = chars.next() {
        match c {
            '"' => return Ok((value, chars.as_str().trim_ascii_start())),
            '\\' => match chars.next() {
                Some('n') => value.push('\n'),
                Some(c @ ('"' | '\\')) => value.push(c),
                other => value.extend(['\\'].into_iter().chain(other)),
            },
            c => value.push(c),
        }
    }
    Err("a label value has no closing quote")
}
