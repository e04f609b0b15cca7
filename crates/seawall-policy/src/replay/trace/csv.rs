//! Parses CSV traces (RFC 4180) with a header. Fields may be quoted but may not span lines.

use std::borrow::Cow;

use super::fields::{FieldKind, Fields, Scalar};

/// For each column: the field it maps to, and whether it is the grouping key.
#[derive(Debug)]
pub(super) struct Header {
    columns: Vec<(Option<(FieldKind, usize)>, bool)>,
}

impl Header {
    /// Parses the header line.
    pub(super) fn read(line: &str, key_field: Option<&str>) -> Result<Header, String> {
        let names = split(line)?;
        let column = |name: &str| (FieldKind::from_name(name), key_field == Some(name));
        let columns: Vec<_> = names.iter().map(|name| column(name.trim())).collect();
        let has = |predicate: fn(&FieldKind) -> bool| {
            columns.iter().any(|(kind, _)| kind.is_some_and(|(kind, _)| predicate(&kind)))
        };
        for (is_present, missing) in [
            (has(|s| *s == FieldKind::Time), "time, ts or at"),
            (has(|s| matches!(s, FieldKind::Outcome | FieldKind::Status)), "outcome or status"),
            (has(|s| matches!(s, FieldKind::Latency(_))), "latency_ms, took_ms or duration_ms"),
            (key_field.is_none() || columns.iter().any(|(_, is_key)| *is_key), key_field.unwrap_or_default()),
        ] {
            if !is_present {
                return Err(format!(
                    "no column is named {missing}; begin with a header such as time,outcome,latency_ms"
                ));
            }
        }
        Ok(Header { columns })
    }

    /// Parses a data row.
    pub(super) fn row<'a>(&self, line: &'a str) -> Result<Fields<'a>, String> {
        let values = split(line)?;
        let (found, expected) = (values.len(), self.columns.len());
        if found != expected {
            return Err(format!("{found} fields, but the header has {expected}"));
        }
        let mut fields = Fields::default();
        for ((kind, is_key), value) in self.columns.iter().zip(values) {
            let value = match value {
                Cow::Borrowed(text) => Cow::Borrowed(text.trim()),
                quoted => quoted,
            };
            if value.is_empty() {
                continue;
            }
            if *is_key {
                fields.put_key(Scalar::Text(value.clone()));
            }
            if let Some((kind, rank)) = kind {
                fields.put(*kind, *rank, Scalar::Text(value));
            }
        }
        Ok(fields)
    }
}

fn split(line: &str) -> Result<Vec<Cow<'_, str>>, String> {
    let mut fields = Vec::new();
    let mut rest = line;
    loop {
        let (field, after) = match rest.strip_prefix('"') {
            Some(quoted) => quoted_field(quoted)?,
            None => {
                let (field, after) = rest.split_at(rest.find(',').unwrap_or(rest.len()));
                (Cow::Borrowed(field), after)
            }
        };
        fields.push(field);
        match after.strip_prefix(',') {
            Some(more) => rest = more,
            None if after.is_empty() => return Ok(fields),
            None => return Err("a quoted field must end at a comma".to_owned()),
        }
    }
}

/// Returns the unescaped content of a quoted field and the rest of the line.
fn quoted_field(quoted: &str) -> Result<(Cow<'_, str>, &str), String> {
    let mut from = 0;
    while let Some(at) = quoted[from..].find('"').map(|at| from + at) {
        if quoted[at + 1..].starts_with('"') {
            from = at + 2;
            continue;
        }
        // Always `Owned`, which marks it as quoted so that it is not trimmed.
        return Ok((Cow::Owned(quoted[..at].replace("\"\"", "\"")), &quoted[at + 1..]));
    }
    Err("unterminated quoted field".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_found_by_name_in_any_order() {
        let header = Header::read("pod, Latency_ms ,x,time,status", Some("pod")).unwrap();
        let call = header.row("\"a, \"\"b\"\" \", 3 ,,7,503").unwrap().read().unwrap();
        assert_eq!((call.timestamp.us, call.key.as_deref()), (7_000_000, Some("a, \"b\" ")));
        assert_eq!(call.took, std::time::Duration::from_millis(3));
    }

    #[test]
    fn header_error_names_the_missing_column() {
        for (line, missing) in [
            ("1,2,3", "time, ts or at"),
            ("time,latency", "outcome or status"),
            ("time,outcome", "latency_ms"),
            ("time,outcome,latency", "named pod"),
        ] {
            let key_field = missing.contains("pod").then_some("pod");
            let error = Header::read(line, key_field).unwrap_err();
            assert!(error.contains(missing) && error.contains("time,outcome,latency_ms"), "{error}");
        }
    }

    #[test]
    fn malformed_rows_are_rejected() {
        let header = Header::read("time,outcome,latency_ms", None).unwrap();
        for (row, expected) in [
            ("1,success", "2 fields"),
            ("1,success,3,", "4 fields"),
            ("1,\"success,3", "unterminated"),
            ("1,\"success\"x,3", "must end at a comma"),
        ] {
            assert!(header.row(row).unwrap_err().contains(expected), "{row}");
        }
    }
}
