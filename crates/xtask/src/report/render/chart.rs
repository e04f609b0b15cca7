//! Draws figures on a logarithmic axis: a dot for the result, a line for its range and a bar for its target.

use super::format::number;
use super::layout::Chart;
use super::summary::Summary;
use crate::report::results::{Results, Verdict};

const WIDTH: usize = 820;
const ROW_HEIGHT: usize = 26;
/// The top of the first row, below the title and the legend.
const TOP: usize = 62;
const AXIS_LEFT: f64 = 290.0;
const AXIS_RIGHT: f64 = 610.0;
const RESULT_LEFT: f64 = AXIS_RIGHT + 18.0;

/// The chart has its own background, because a page's theme can differ from the browser's.
const STYLE: &str = "\
svg { --paper: #fff; --ink: #1f2328; --grid: #d8dee4; --met: #0969da; --missed: #cf222e; --other: #6e7781 }
@media (prefers-color-scheme: dark) {
  svg { --paper: #0d1117; --ink: #e6edf3; --grid: #30363d; --met: #58a6ff; --missed: #ff7b72; --other: #9198a1 }
}
rect { fill: var(--paper) }
text { fill: var(--ink); font-family: system-ui, sans-serif; font-size: 13px }
.grid { stroke: var(--grid) }
.target { stroke: var(--ink); stroke-width: 2 }";

pub(super) fn svg(chart: &Chart, results: &Results) -> String {
    let bottom = TOP + chart.rows.len() * ROW_HEIGHT;
    let height = bottom + 32;
    let title = escape(&chart.title);
    let mut lines = vec![
        format!(
            r#"<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" viewBox="0 0 {WIDTH} {height}" role="img">"#
        ),
        format!("<title>{title}</title>\n<style>\n{STYLE}\n</style>"),
        r#"<rect width="100%" height="100%" rx="6"/>"#.to_owned(),
        format!(r#"<text x="14" y="24" font-weight="bold">{title}</text>"#),
        text(14.0, 44, "start", "Dot: result. Line: range. Bar: target. Logarithmic scale."),
    ];
    for tick in &chart.ticks {
        let x = position(chart, *tick);
        lines.push(format!(r#"<path class="grid" d="M{x} {TOP}V{bottom}"/>"#));
        lines.push(text(x, bottom + 18, "middle", &number(*tick)));
    }
    for (index, row) in chart.rows.iter().enumerate() {
        let y = TOP + index * ROW_HEIGHT + ROW_HEIGHT / 2;
        lines.push(text(14.0, y + 4, "start", &row.label));
        let caption = match Summary::find(results, &row.path) {
            Ok(summary) => {
                lines.extend(marks(chart, &summary, y));
                caption(&summary)
            }
            Err(absent) => absent.label().to_owned(),
        };
        lines.push(text(RESULT_LEFT, y + 4, "start", &caption));
    }
    lines.join("\n") + "\n</svg>\n"
}

fn marks(chart: &Chart, summary: &Summary<'_>, y: usize) -> Option<String> {
    let x = position(chart, summary.value()?);
    let [low, high] = summary.range()?.map(|end| position(chart, end));
    let color = match summary.figure.verdict {
        Some(Verdict::Met) => "var(--met)",
        _ if summary.is_miss() => "var(--missed)",
        _ => "var(--other)",
    };
    let mut marks = String::new();
    if let Some(limit) = summary.figure.at_least.or(summary.figure.at_most) {
        marks += &format!(r#"<path class="target" d="M{} {}v18"/>"#, position(chart, limit), y - 9);
    }
    marks += &format!(r#"<path d="M{low} {y}H{high}" style="stroke: {color}; stroke-width: 3"/>"#);
    marks += &format!(r#"<circle cx="{x}" cy="{y}" r="5" style="fill: {color}"/>"#);
    Some(marks)
}

/// Repeats the verdict in words, for readers who cannot tell the colours apart.
fn caption(summary: &Summary<'_>) -> String {
    let mut parts = vec![summary.value().map_or_else(|| summary.quantity(), number)];
    parts.extend(summary.figure.verdict.map(|verdict| verdict.label().to_owned()));
    parts.dedup();
    parts.join(", ") + if summary.is_quick() { " (quick)" } else { "" }
}

/// A value beyond the axis is drawn at its end.
fn position(chart: &Chart, value: f64) -> f64 {
    let [first, .., last] = chart.ticks[..] else { return AXIS_LEFT };
    let share = (value.clamp(first, last) / first).ln() / (last / first).ln();
    (AXIS_LEFT + share * (AXIS_RIGHT - AXIS_LEFT)).round()
}

fn text(x: f64, y: usize, anchor: &str, content: &str) -> String {
    format!(r#"<text x="{x}" y="{y}" text-anchor="{anchor}">{}</text>"#, escape(content))
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;")
}
