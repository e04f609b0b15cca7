//! Line charts on the shell's axes. A step without a value is a gap, never zero.

use std::fmt::{self, Display, Write as _};

use askama::filters::HtmlSafe;
use seawall_policy::Wall;

use super::series::{Period, Points};
use super::view::{self, Unit};
use seawall_net::page::Escaped;

/// A card with the current value, the lines, and each step's values as a tooltip.
pub(super) struct Chart {
    pub(super) title: &'static str,
    pub(super) unit: Unit,
    pub(super) period: Period,
    /// The time of the last point.
    pub(super) end: Wall,
    /// One or two.
    pub(super) lines: Vec<Line>,
}

pub(super) struct Line {
    /// Empty for the only line.
    pub(super) name: &'static str,
    pub(super) current: Option<f64>,
    pub(super) points: Points,
}

impl Chart {
    pub(super) fn is_empty(&self) -> bool {
        self.lines.iter().all(|line| line.points.iter().all(Option::is_none))
    }

    fn write_tooltips(&self, f: &mut fmt::Formatter<'_>, last: usize) -> fmt::Result {
        for step in (0..=last).filter(|step| self.lines[0].points[*step].is_some()) {
            let at = Wall(self.end.0 - (last - step) as i64 * self.period.step_seconds * 1000).to_string();
            write!(f, r#"<rect x="{}" width="1" height="100"><title>"#, step as f64 - 0.5)?;
            write!(f, "{} UTC", at.get(..19).unwrap_or_default().replace('T', " "))?;
            for line in &self.lines {
                write!(f, "\n{} {}", line.name, Escaped(&self.unit.or_dash(line.points[step])))?;
            }
            f.write_str("</title></rect>")?;
        }
        Ok(())
    }
}

impl Display for Chart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Chart { title, unit, period, lines, .. } = self;
        write!(
            f,
            r#"<section class="card plot {unit:?}" data-key="{title}"><h3>{title}</h3><p class="figures">"#
        )?;
        for Line { name, current, .. } in lines {
            write!(f, "<span><strong>{}</strong> <i>{name}</i></span>", Escaped(&unit.or_dash(*current)))?;
        }
        let top = axis_top(lines.iter().map(|line| largest(&line.points)).fold(0.0, f64::max), *unit);
        let last = lines[0].points.len() - 1;
        f.write_str(r#"</p><figure class="chart"><div class="y-axis" aria-hidden="true">"#)?;
        for value in [top, top / 2.0, 0.0] {
            write!(f, "<span>{}</span>", Escaped(&unit.format(value)))?;
        }
        write!(f, r#"</div><svg viewBox="0 0 {last} 100" preserveAspectRatio="none" role="img" "#)?;
        write!(f, r#"aria-label="{title} in the last {}">"#, period.label)?;
        for (index, line) in lines.iter().enumerate() {
            f.write_str(&paths(&line.points, top, index == 0))?;
        }
        self.write_tooltips(f, last)?;
        f.write_str("</svg>")?;
        if self.is_empty() {
            f.write_str(r#"<p class="none">No data in this period</p>"#)?;
        }
        let start = view::age(period.seconds);
        write!(
            f,
            r#"<div class="x-axis" aria-hidden="true"><span>{start} ago</span><span>now</span></div>"#
        )?;
        f.write_str("</figure></section>")
    }
}

impl HtmlSafe for Chart {}

/// A request rate without axes.
pub(super) struct Sparkline(pub(super) Points);

impl Display for Sparkline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (last, top) = (self.0.len() - 1, axis_top(largest(&self.0), Unit::PerSecond));
        write!(
            f,
            r#"<svg class="spark" viewBox="0 0 {last} 100" preserveAspectRatio="none" aria-hidden="true">"#
        )?;
        write!(f, "{}</svg>", paths(&self.0, top, true))
    }
}

impl HtmlSafe for Sparkline {}

fn largest(points: &[Option<f64>]) -> f64 {
    points.iter().flatten().copied().fold(0.0, f64::max)
}

/// The smallest round number from `largest` up. The minimum keeps noise from filling the chart.
fn axis_top(largest: f64, unit: Unit) -> f64 {
    let least = match unit {
        // Even, so that the middle of the axis is a whole number.
        Unit::Count => 2.0 * (largest / 2.0).ceil().max(1.0),
        Unit::PerSecond => 2.0,
        Unit::Ratio => 0.01,
        Unit::Seconds => 0.001,
    };
    let largest = largest.max(least);
    let power = 10_f64.powf(largest.log10().floor());
    let mut round = [1.0, 2.0, 3.0, 4.0, 6.0, 8.0, 10.0].into_iter().map(|factor| factor * power);
    round.find(|top| *top >= largest).unwrap_or(largest)
}

/// The first line has an area below it, and the second is dashed.
fn paths(points: &[Option<f64>], top: f64, is_first: bool) -> String {
    let (mut line, mut area, mut x) = (String::new(), String::new(), 0);
    for run in points.split(Option::is_none) {
        let mut corners = String::new();
        for (x, value) in (x..).zip(run.iter().flatten()) {
            // Writing to a string cannot fail.
            let _ = write!(corners, " {x},{:.1}", 100.0 - value / top * 100.0);
        }
        if !run.is_empty() {
            // With round caps, `h0` makes a lone point visible.
            line += &format!("M{corners}h0");
            area += &format!("M{x},100{corners}V100Z");
        }
        x += run.len() + 1;
    }
    match is_first {
        true => format!(r#"<path class="area" d="{area}"/><path class="line" d="{line}"/>"#),
        false => format!(r#"<path class="line second" d="{line}"/>"#),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_values_are_gaps() {
        let drawn = paths(&[None, Some(0.0), Some(5.0), None, None, Some(10.0)], 10.0, false);
        assert!(drawn.contains(r#"d="M 1,100.0 2,50.0h0M 5,0.0h0""#), "{drawn}");
    }
}
