//! `/api/v1/query`, `/api/v1/query_range` and label values, with Prometheus's parameters, results and errors.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Path, Request, State};
use axum::response::{IntoResponse, Response};
use http::StatusCode;
use seawall_net::body;
use seawall_policy::{Wall, duration};
use serde_json::{Value, json};
use url::form_urlencoded;

use super::Api;
use crate::promql::{Expr, QueryError, RangeSeries};
use crate::tsdb::Tsdb;

const BODY_MAX: usize = 64 << 10;
const SELECTORS_MAX: usize = 16;
/// How long a query waits for its turn.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// Times and steps are within this many seconds of 1970, which keeps all arithmetic on them in range.
const SECONDS_MAX: f64 = 1e11;

/// A status, Prometheus's `errorType` and a message.
pub(super) struct Error(StatusCode, &'static str, String);

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        (self.0, Json(json!({ "status": "error", "errorType": self.1, "error": self.2 }))).into_response()
    }
}

impl From<QueryError> for Error {
    fn from(error: QueryError) -> Error {
        match error {
            QueryError::Steps => bad_data(error.to_string()),
            _ => Error(StatusCode::UNPROCESSABLE_ENTITY, "execution", error.to_string()),
        }
    }
}

fn bad_data(message: String) -> Error {
    Error(StatusCode::BAD_REQUEST, "bad_data", message)
}

/// From the query string and a form body.
struct Parameters(HashMap<String, String>);

impl Parameters {
    async fn of(request: Request) -> Result<Parameters, Error> {
        let (head, body) = request.into_parts();
        let body =
            body::read(&head.headers, body, BODY_MAX).await.map_err(|problem| bad_data(problem.message))?;
        let in_query = form_urlencoded::parse(head.uri.query().unwrap_or_default().as_bytes());
        Ok(Parameters(
            in_query.chain(form_urlencoded::parse(&body)).map(|(k, v)| (k.into(), v.into())).collect(),
        ))
    }

    fn optional<T>(&self, name: &str, parse: fn(&str) -> Result<T, String>) -> Result<Option<T>, Error> {
        let parsed = self.0.get(name).filter(|text| !text.is_empty()).map(|text| parse(text)).transpose();
        parsed.map_err(|error| bad_data(format!("invalid parameter {name:?}: {error}")))
    }

    fn required<T>(&self, name: &str, parse: fn(&str) -> Result<T, String>) -> Result<T, Error> {
        self.optional(name, parse)?.ok_or_else(|| bad_data(format!("missing parameter {name:?}")))
    }

    fn query(&self) -> Result<Expr, Error> {
        self.required("query", |text| text.parse::<Expr>().map_err(|error| error.to_string()))
    }

    /// The most series to return.
    fn limit(&self) -> Result<usize, Error> {
        let limit =
            self.optional("limit", |text| text.parse().map_err(|_| "use a whole number".to_owned()))?;
        Ok(limit.filter(|limit| *limit > 0).unwrap_or(usize::MAX))
    }
}

pub(super) async fn instant(State(api): State<Arc<Api>>, request: Request) -> Result<Json<Value>, Error> {
    let parameters = Parameters::of(request).await?;
    let (expr, limit) = (parameters.query()?, parameters.limit()?);
    let at = parameters.optional("time", time)?.unwrap_or_else(|| api.context.host.clock.wall());
    let query = move |tsdb: &Tsdb| {
        let samples = tsdb.query(&expr, at)?;
        Ok(match &samples[..] {
            [sample] if expr.is_scalar() => success("scalar", point(at, sample.value)),
            _ => {
                let series =
                    samples.iter().map(|s| json!({ "metric": s.labels, "value": point(at, s.value) }));
                limited("vector", series.collect(), limit)
            }
        })
    };
    evaluate(&api, Box::new(query)).await
}

pub(super) async fn range(State(api): State<Arc<Api>>, request: Request) -> Result<Json<Value>, Error> {
    let parameters = Parameters::of(request).await?;
    let (start, end) = (parameters.required("start", time)?, parameters.required("end", time)?);
    let (step, expr, limit) = (parameters.required("step", step)?, parameters.query()?, parameters.limit()?);
    let query = move |tsdb: &Tsdb| {
        let encode = |RangeSeries { labels, points }| json!({ "metric": labels, "values": Value::from_iter(points.into_iter().map(|(at, v)| point(at, v))) });
        Ok(limited(
            "matrix",
            tsdb.query_range(&expr, start, end, step)?.into_iter().map(encode).collect(),
            limit,
        ))
    };
    evaluate(&api, Box::new(query)).await
}

/// Like Prometheus, it may name series without a sample between `start` and `end`.
pub(super) async fn label_values(
    State(api): State<Arc<Api>>,
    Path(label): Path<String>,
    request: Request,
) -> Result<Json<Value>, Error> {
    let selectors = selectors(request.uri().query().unwrap_or_default())?;
    let limit = Parameters::of(request).await?.limit()?;

    let query = move |tsdb: &Tsdb| {
        let values = tsdb.label_values(&label, &selectors);
        let mut response = limited("", values.into_iter().map(Value::from).collect(), limit);
        response["data"] = response["data"]["result"].take();
        Ok(response)
    };
    evaluate(&api, Box::new(query)).await
}

/// Each `match[]` of a query string.
fn selectors(query: &str) -> Result<Vec<Expr>, Error> {
    let mut selectors = Vec::new();
    for (_, text) in form_urlencoded::parse(query.as_bytes()).filter(|(name, _)| name == "match[]") {
        let expr = text.parse::<Expr>().map_err(|error| bad_data(error.to_string()))?;
        if !expr.is_selector() || selectors.len() == SELECTORS_MAX {
            return Err(bad_data(format!(
                "match[] takes at most {SELECTORS_MAX} selectors, and no other expression"
            )));
        }
        selectors.push(expr);
    }
    Ok(selectors)
}

type Query = Box<dyn FnOnce(&Tsdb) -> Result<Value, QueryError> + Send>;

async fn evaluate(api: &Api, query: Query) -> Result<Json<Value>, Error> {
    let Ok(Ok(permit)) = tokio::time::timeout(WAIT_MAX, api.queries.clone().acquire_owned()).await else {
        return Err(Error(
            StatusCode::SERVICE_UNAVAILABLE,
            "timeout",
            "timed out behind other queries".into(),
        ));
    };
    let tsdb = api.context.tsdb.clone();
    // The permit moves to the thread, which goes on when the client leaves.
    let result = api.context.host.tasks.blocking(move || (query(&tsdb), permit)).await;
    let failed = |_| Error(StatusCode::INTERNAL_SERVER_ERROR, "internal", "the query failed".into());
    Ok(Json(result.map_err(failed)?.0?))
}

fn success(kind: &str, result: Value) -> Value {
    let mut response = json!({ "status": "success", "data": { "resultType": kind } });
    response["data"]["result"] = result;
    response
}

fn limited(kind: &str, mut series: Vec<Value>, limit: usize) -> Value {
    let is_truncated = series.len() > limit;
    series.truncate(limit);
    let mut response = success(kind, series.into());
    if is_truncated {
        response["warnings"] = json!(["results truncated due to limit"]);
    }
    response
}

/// The value is a string, because JSON has no NaN or infinity.
fn point(at: Wall, value: f64) -> Value {
    let text = match value {
        f64::INFINITY => "+Inf".to_owned(),
        f64::NEG_INFINITY => "-Inf".to_owned(),
        _ => value.to_string(),
    };
    if at.0 % 1000 == 0 { json!([at.0 / 1000, text]) } else { json!([at.0 as f64 / 1000.0, text]) }
}

fn milliseconds(seconds: &str) -> Option<i64> {
    let seconds = seconds.parse::<f64>().ok().filter(|seconds| seconds.abs() < SECONDS_MAX)?;
    Some((seconds * 1000.0).round() as i64)
}

fn time(text: &str) -> Result<Wall, String> {
    let at = milliseconds(text).or_else(|| Some(text.parse::<jiff::Timestamp>().ok()?.as_millisecond()));
    at.map(Wall).ok_or_else(|| "use seconds since 1970, or an RFC 3339 time".to_owned())
}

fn step(text: &str) -> Result<Duration, String> {
    let step = milliseconds(text).and_then(|ms| u64::try_from(ms).ok()).map(Duration::from_millis);
    step.or_else(|| duration::parse(text).ok())
        .ok_or_else(|| "use seconds, or a duration such as 15s".to_owned())
}
