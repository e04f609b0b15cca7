//! Charts as HTML, with every label escaped. Only the bars are SVG and stretch with the page; labels are ordinary text,
//! so they keep their size on a narrow screen.

use std::fmt::{self, Display};

use crate::text::{Escaped, Thousands};

/// A column for each period, with both axes, and the numbers in a table that opens below. `name` says what is counted,
/// and `points` are each period's label and value, oldest first, including those with zero.
#[must_use]
pub fn time_series(name: &str, points: &[(String, u64)]) -> String {
    TimeSeries { name: Escaped(name), points }.to_string()
}

/// A table of labels in the given order, each with its value, its share of `total` and a bar.
#[must_use]
pub fn ranked_bars(name: &str, rows: &[(String, u64)], total: u64) -> String {
    RankedBars { name: Escaped(name), rows, total }.to_string()
}

const EMPTY: &str = r#"<p class="empty">No data yet.</p>"#;

struct TimeSeries<'a> {
    name: Escaped<'a>,
    points: &'a [(String, u64)],
}

impl Display for TimeSeries<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let TimeSeries { name, points } = *self;
        let (Some(first), Some(last)) = (points.first(), points.last()) else { return f.write_str(EMPTY) };
        let top = axis_top(points.iter().map(|(_, value)| *value).max().unwrap_or_default());
        write!(
            f,
            r#"<figure class="chart"><div class="y-axis" aria-hidden="true"><span>{}</span><span>{}</span><span>0</span></div>"#,
            Thousands(top),
            Thousands(top / 2),
        )?;
        write!(
            f,
            r#"<svg viewBox="0 0 {} 100" preserveAspectRatio="none" role="img" aria-label="{name} from {} to {}">"#,
            points.len(),
            Escaped(&first.0),
            Escaped(&last.0),
        )?;
        let filled = || points.iter().enumerate().filter(|(_, (_, value))| *value > 0);
        for (x, (label, value)) in filled() {
            // A small value must not look like none.
            let height = percent(*value, top).max(1.0);
            write!(
                f,
                r#"<rect x="{x}.1" y="{:.1}" width="0.8" height="{height:.1}"><title>{}: {}</title></rect>"#,
                100.0 - height,
                Escaped(label),
                Thousands(*value),
            )?;
        }
        f.write_str(r#"</svg><div class="x-axis" aria-hidden="true">"#)?;
        let mut labelled = vec![0, points.len() / 2, points.len() - 1];
        labelled.dedup();
        for index in labelled {
            write!(f, "<span>{}</span>", Escaped(&points[index].0))?;
        }
        f.write_str("</div></figure>")?;
        if filled().next().is_none() {
            return Ok(());
        }
        write!(f, r#"<details class="small"><summary>Show as a table</summary><table aria-label="{name}">"#)?;
        for (_, (label, value)) in filled() {
            let label = Escaped(label);
            let value = Thousands(*value);
            write!(f, r#"<tr><th scope="row">{label}</th><td class="number">{value}</td></tr>"#)?;
        }
        f.write_str("</table></details>")
    }
}

struct RankedBars<'a> {
    name: Escaped<'a>,
    rows: &'a [(String, u64)],
    total: u64,
}

impl Display for RankedBars<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(largest) = self.rows.iter().map(|(_, value)| *value).max() else {
            return f.write_str(EMPTY);
        };
        write!(f, r#"<table class="bars" aria-label="{}">"#, self.name)?;
        for (label, value) in self.rows {
            write!(
                f,
                r#"<tr><th scope="row">{}<svg aria-hidden="true"><rect width="{:.1}%" height="100%" rx="3"/></svg></th><td class="number">{}</td><td class="number muted">{:.0}%</td></tr>"#,
                Escaped(label),
                percent(*value, largest),
                Thousands(*value),
                percent(*value, self.total.max(largest)),
            )?;
        }
        f.write_str("</table>")
    }
}

fn percent(part: u64, whole: u64) -> f64 {
    part as f64 * 100.0 / whole.max(1) as f64
}

/// The smallest round number from `largest` up whose half is whole too.
fn axis_top(largest: u64) -> u64 {
    let powers = (0..19).map(|exponent| 10_u64.pow(exponent));
    let mut round = powers.flat_map(|power| [2, 4, 6, 8, 10].map(|factor| factor * power));
    round.find(|top| *top >= largest).unwrap_or(largest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn axis_ends_at_a_round_number() {
        assert_eq!([0, 2, 3, 11, 999, 1001, u64::MAX].map(axis_top), [2, 2, 4, 20, 1000, 2000, u64::MAX]);
    }

    #[test]
    fn charts_scale_values_and_escape_labels() {
        let rows = [("<b>\"".to_owned(), 3000), ("none".to_owned(), 0), ("few".to_owned(), 1)];
        let series = time_series("<b>", &rows);
        let bars = ranked_bars("<b>", &rows, 6000);
        for chart in [&series, &bars] {
            assert!(!chart.contains("<b>") && chart.contains("&#60;b&#62;&#34;") && chart.contains("3,000"));
        }
        assert!(series.contains(r#"x="0.1" y="25.0""#) && series.contains(r#"x="2.1" y="99.0""#), "{series}");
        assert!(bars.contains(r#"width="100.0%""#) && bars.contains(">50%<"), "{bars}");
        assert_eq!([time_series("", &[]), ranked_bars("", &[], 0)], [EMPTY; 2]);
    }
}
