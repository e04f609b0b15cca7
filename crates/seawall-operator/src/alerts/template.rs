//! The part of Prometheus's templates that an alert's texts and labels may use.

use serde::{Deserialize, Serialize};

use crate::tsdb::Sample;
use crate::tsdb::labels::is_label_name;

const BYTES_MAX: usize = 1024;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Template(String);

impl TryFrom<String> for Template {
    type Error = String;

    fn try_from(text: String) -> Result<Template, String> {
        if text.len() > BYTES_MAX {
            return Err(format!("the text is longer than {BYTES_MAX} bytes"));
        }
        expand(&text, &Sample { labels: Default::default(), value: 0.0 })?;
        Ok(Template(text))
    }
}

impl Template {
    pub(super) fn expand(&self, sample: &Sample) -> String {
        expand(&self.0, sample).unwrap_or_default()
    }
}

/// Whether a label's value is expanded. Any other value is sent as written.
///
/// With `$value`, each new value would be a new alert, and none would last long enough to fire.
pub(super) fn is_label_template(text: &str) -> bool {
    text.contains("{{") && !text.contains("$value") && Template::try_from(text.to_owned()).is_ok()
}

pub(super) fn expand_label(text: &str, sample: &Sample) -> String {
    if is_label_template(text) { expand(text, sample).unwrap_or_default() } else { text.to_owned() }
}

fn expand(mut text: &str, Sample { labels, value }: &Sample) -> Result<String, String> {
    let mut expanded = String::new();
    while let Some((before, rest)) = text.split_once("{{") {
        let (action, after) = rest.split_once("}}").ok_or("{{ has no closing }}")?;
        let stages: Vec<_> = action.split('|').map(str::trim).collect();
        let label = stages[0].strip_prefix("$labels.").filter(|key| is_label_name(key));
        expanded += before;
        expanded += &match (label, &stages[..]) {
            (Some(key), [_]) => labels.get(key).unwrap_or_default().to_owned(),
            (_, ["$value"]) => value.to_string(),
            (_, ["$value", "humanize"]) => with_prefix(*value),
            (_, ["$value", "humanizePercentage"]) => format!("{}%", four_digits(value * 100.0)),
            (_, ["$value", "humanizeDuration"]) => duration(*value),
            _ => {
                return Err(format!(
                    "{{{{{action}}}}} is not supported; use $labels.NAME, or $value alone or with | humanize, \
                     | humanizePercentage or | humanizeDuration"
                ));
            }
        };
        text = after;
    }
    Ok(expanded + text)
}

fn four_digits(value: f64) -> f64 {
    format!("{value:.3e}").parse().unwrap_or(value)
}

fn with_prefix(value: f64) -> String {
    const PREFIXES: [&str; 9] = ["n", "u", "m", "", "k", "M", "G", "T", "P"];
    let power =
        if value.is_normal() { (value.abs().log10() / 3.0).floor().clamp(-3.0, 5.0) as i32 } else { 0 };
    format!("{}{}", four_digits(value / 1000f64.powi(power)), PREFIXES[(power + 3) as usize])
}

fn duration(seconds: f64) -> String {
    if !seconds.is_finite() || seconds.abs() < 60.0 {
        return with_prefix(seconds) + "s";
    }
    let whole = seconds.abs() as u64;
    let parts = [(whole / 86_400, 'd'), (whole / 3600 % 24, 'h'), (whole / 60 % 60, 'm'), (whole % 60, 's')];
    let parts: Vec<_> =
        parts.iter().skip_while(|part| part.0 == 0).map(|(n, unit)| format!("{n}{unit}")).collect();
    format!("{}{}", if seconds < 0.0 { "-" } else { "" }, parts.join(" "))
}
