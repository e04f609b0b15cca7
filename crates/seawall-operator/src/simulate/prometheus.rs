//! Reads a trace from a response of `/api/v1/query_range`, the operator's or Prometheus's.

use seawall_input::{Error, ErrorKind, Source};
use serde::Deserialize;

use super::read::VALUE_MAX;
use super::resample::Row;

const SECONDS_MAX: f64 = 1e11;

#[derive(Deserialize)]
struct Response {
    data: Data,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Data {
    result_type: String,
    result: Vec<Series>,
}

#[derive(Deserialize)]
struct Series {
    /// Seconds since 1970, and the value as text.
    #[serde(default)]
    values: Vec<(f64, String)>,
}

/// `None` if `source` is something else.
pub(super) fn rows(source: &Source) -> Result<Option<Vec<Row>>, Error> {
    let Ok(Response { data }) = serde_json::from_reader(source.text()?) else { return Ok(None) };
    if data.result_type != "matrix" {
        return Err(invalid("this is the result for one time; use /api/v1/query_range".to_owned()));
    }

    match &data.result[..] {
        [] => Err(invalid("the query found no series; check its names, start and end".to_owned())),
        [series] => series.values.iter().map(|(at, text)| row(*at, text)).collect::<Result<_, _>>().map(Some),
        all => Err(invalid(format!("the result has {} series; put sum() around the query", all.len()))),
    }
}

fn row(seconds: f64, text: &str) -> Result<Row, Error> {
    if !(0.0..SECONDS_MAX).contains(&seconds) {
        return Err(invalid(format!("{seconds} is not a time in seconds since 1970")));
    }

    let value = text.parse::<f64>().ok().filter(|value| value.is_nan() || (0.0..=VALUE_MAX).contains(value));
    let value =
        value.ok_or_else(|| invalid(format!("the value at {seconds} is not a number from 0 to 1e12")))?;
    Ok(Row { line: 1, ms: (seconds * 1e3).round() as i64, value })
}

fn invalid(message: String) -> Error {
    Error { line: None, kind: ErrorKind::Fatal, message }
}
