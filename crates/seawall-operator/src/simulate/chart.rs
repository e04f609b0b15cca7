//! Draws outcomes as one SVG file that needs no script, font or stylesheet: a panel per policy, on equal axes.

use std::fmt::{self, Display};
use std::ops::Range;

use seawall_net::page::{Escaped, Thousands};

use super::TICK;
use super::model::Model;
use super::run::Outcome;
use super::trace::Trace;

/// Sizes in pixels: of a plot, of the margins, and from one panel to the next.
const WIDTH: usize = 880;
const HEIGHT: usize = 130;
const LEFT: usize = 80;
const TOP: usize = 96;
const PANEL: usize = HEIGHT + 64;
/// Seconds between the labels of the time axis; the first that gives at most seven is used.
const LABEL_STEPS: [u64; 11] =
    [60, 300, 900, 3_600, 10_800, 21_600, 86_400, 172_800, 604_800, 1_209_600, 5_184_000];

const STYLE: &str = "text{font:12px sans-serif;fill:#444}.name{font-weight:bold;font-size:14px;fill:#111}\
    .grid{stroke:#ddd}.load{fill:#b9d3ee}.capacity{fill:none;stroke:#1a4f8b;stroke-width:1.3}.over{fill:#d62f2f}\
    .gap{fill:#e6e1d6}";

pub fn chart(trace: &Trace, model: &Model, outcomes: &[Outcome]) -> String {
    let most = outcomes.iter().map(|outcome| f64::from(outcome.instances_max) * model.capacity);
    let highest = most.fold(trace.peak(), f64::max).max(2.0);
    let power = 10_f64.powf(highest.log10().floor());
    let top = [1.0, 1.2, 1.6, 2.0, 3.0, 4.0, 6.0, 8.0]
        .map(|factor| factor * power)
        .into_iter()
        .find(|top| *top >= highest);
    Chart { trace, model, outcomes, top: top.unwrap_or(10.0 * power) }.to_string()
}

struct Chart<'a> {
    trace: &'a Trace,
    model: &'a Model,
    outcomes: &'a [Outcome],
    /// The rate at the top of each plot.
    top: f64,
}

impl Display for Chart<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (width, height) = (LEFT + WIDTH + 60, TOP + PANEL * self.outcomes.len() - 24);
        let title = format!("Requests per second: {}", Escaped(&self.trace.description));
        writeln!(
            f,
            r##"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" width="{width}" height="{height}" role="img"><title>{title}</title><style>{STYLE}</style><rect width="100%" height="100%" fill="#fff"/><text class="name" x="{LEFT}" y="24">{title}</text>"##
        )?;
        let keys = [
            ("load", "load", 10),
            ("capacity", "capacity", 1),
            ("over", "over capacity", 10),
            ("gap", "no data", 10),
        ];
        for (index, (class, text, height)) in keys.into_iter().enumerate() {
            let (x, y) = (LEFT + index * 130, 44 - height / 2);
            writeln!(
                f,
                r#"<rect class="{class}" x="{x}" y="{y}" width="16" height="{height}"/><text x="{}" y="48">{text}</text>"#,
                x + 22
            )?;
        }
        for (index, outcome) in self.outcomes.iter().enumerate() {
            writeln!(f, r#"<g transform="translate({LEFT} {})">"#, TOP + index * PANEL)?;
            self.heading(f, outcome)?;
            self.axes(f)?;
            self.plot(f, outcome)?;
            writeln!(f, "</g>")?;
        }
        writeln!(f, "</svg>")
    }
}

impl Chart<'_> {
    fn y(&self, rate: f64) -> f64 {
        HEIGHT as f64 * (1.0 - rate / self.top)
    }

    /// The ticks in one column of pixels.
    fn column(&self, x: usize) -> Range<usize> {
        let first = x * self.trace.rates.len() / WIDTH;
        first..((x + 1) * self.trace.rates.len() / WIDTH).max(first + 1)
    }

    fn heading(&self, f: &mut fmt::Formatter<'_>, outcome: &Outcome) -> fmt::Result {
        writeln!(
            f,
            r#"<text class="name" y="-12">{}</text><text x="{WIDTH}" y="-12" text-anchor="end">cost {:.2} · {} over capacity ({} of requests) · {} actions</text>"#,
            Escaped(&outcome.policy),
            outcome.cost,
            Trace::length(outcome.seconds_over_capacity),
            Escaped(&outcome.percent_over_capacity()),
            outcome.scale_outs + outcome.scale_ins
        )
    }

    fn axes(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for rate in [0.0, self.top / 2.0, self.top] {
            let y = self.y(rate);
            let label =
                if rate < 10.0 { rate.to_string() } else { Thousands(rate.round() as u64).to_string() };
            writeln!(
                f,
                r#"<path class="grid" d="M0 {y}H{WIDTH}"/><text x="-8" y="{}" text-anchor="end">{label}</text>"#,
                y + 4.0
            )?;
        }
        let seconds = self.trace.seconds();
        let step = LABEL_STEPS.into_iter().find(|step| seconds / step <= 7).unwrap_or(seconds);
        // Dates are labelled at whole hours or days.
        let offset =
            self.trace.start.map_or(0, |start| (-start.0 / 1_000).rem_euclid(step.min(86_400) as i64));
        for second in (offset.unsigned_abs()..=seconds).step_by(step.max(TICK as u64) as usize) {
            let (x, time) = (second * WIDTH as u64 / seconds, self.trace.time(second));
            let time = if step >= 86_400 { time.trim_end_matches(" 00:00") } else { &time };
            let y = HEIGHT + 18;
            writeln!(
                f,
                r#"<path class="grid" d="M{x} 0V{}"/><text x="{x}" y="{y}" text-anchor="middle">{time}</text>"#,
                HEIGHT + 4
            )?;
        }
        Ok(())
    }

    /// Each column shows its tick with the least spare capacity, so that no overload is hidden or invented.
    fn plot(&self, f: &mut fmt::Formatter<'_>, outcome: &Outcome) -> fmt::Result {
        let [mut load, mut capacity, mut over, mut gaps] = [const { String::new() }; 4];
        let available = |tick: usize| f64::from(outcome.running[tick]) * self.model.capacity;
        for x in 0..WIDTH {
            let known = self.column(x).filter_map(|tick| Some((self.trace.rates[tick]?, available(tick))));
            let tightest = known.max_by(|a, b| (a.0 / a.1).total_cmp(&(b.0 / b.1)));
            let (rate, limit) = tightest.unwrap_or((0.0, available(self.column(x).start)));
            let (rate_y, limit_y) = (self.y(rate), self.y(limit));
            load += &format!("V{rate_y:.1}h1");
            capacity += &if x == 0 { format!("M0 {limit_y:.1}h1") } else { format!("V{limit_y:.1}h1") };
            if rate > limit * (1.0 + 1e-9) {
                // The mark below the axis keeps a short or slight overload visible.
                over += &format!("M{x} {limit_y:.1}V{rate_y:.1}h2V{limit_y:.1}zM{x} {}v5h2v-5z", HEIGHT + 1);
            }
            if self.trace.rates[self.column(x)].contains(&None) {
                gaps += &format!("M{x} 0v{HEIGHT}h1V0z");
            }
        }
        writeln!(f, r#"<path class="gap" d="{gaps}"/><path class="load" d="M0 {HEIGHT}{load}V{HEIGHT}z"/>"#)?;
        writeln!(f, r#"<path class="capacity" d="{capacity}"/><path class="over" d="{over}"/>"#)
    }
}
