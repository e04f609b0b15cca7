//! What the HTML reports share: the head of the page, and a chart of rows over one time axis.

use std::fmt::Display;
use std::time::Duration;

use seawall_policy::Mono;

use super::chaos::Span;

const LABEL_WIDTH: f64 = 300.0;
const PLOT_WIDTH: f64 = 880.0;
pub(super) const ROW_HEIGHT: f64 = 16.0;
pub(super) const GRAPH_HEIGHT: f64 = 44.0;

/// Draws into its last row, and escapes all text.
pub(super) struct Plot {
    time: Span,
    bottom: f64,
    height: f64,
    body: String,
}

impl Plot {
    pub(super) fn new(time: Span) -> Plot {
        Plot { time, bottom: ROW_HEIGHT, height: 0.0, body: String::new() }
    }

    pub(super) fn length(&self) -> Duration {
        self.time.end.since(self.time.start).max(Duration::from_secs(1))
    }

    pub(super) fn x(&self, at: Mono) -> f64 {
        LABEL_WIDTH + PLOT_WIDTH * at.since(self.time.start).div_duration_f64(self.length()).min(1.0)
    }

    /// `level` goes from 0 at the bottom of the row to 1.
    fn y(&self, level: f64) -> f64 {
        self.bottom - level * (self.height - 2.0)
    }

    pub(super) fn row(&mut self, label: &str, height: f64) {
        self.height = height;
        self.bottom += height;
        self.body += &format!("<text y='{}'>{}</text>", self.y(0.5) + 3.0, escape(label));
        self.body += &format!("<path class='grid' d='M0 {}H{}'/>\n", self.bottom, LABEL_WIDTH + PLOT_WIDTH);
    }

    pub(super) fn bar(&mut self, span: Span, level: f64, class: &str, details: &str) {
        let x = self.x(span.start);
        let y = self.y(level);
        self.body += &format!(
            "<rect class='{class}' x='{x:.1}' y='{y:.1}' width='{:.1}' height='{:.1}'><title>{}</title></rect>",
            (self.x(span.end) - x).max(2.0),
            self.bottom - y,
            escape(details),
        );
    }

    pub(super) fn caption(&mut self, span: Span, text: &str) {
        self.body += &format!(
            "<text x='{:.0}' y='{}'>{}</text>",
            self.x(span.start) + 3.0,
            self.bottom - 3.0,
            escape(text)
        );
    }

    /// Draws a line from 1 ms to 10 s on a logarithmic scale.
    pub(super) fn latency(&mut self, points: &[(Span, Duration)]) {
        let mut path = String::new();
        let mut path_end = None;
        for (span, latency) in points {
            let level = ((latency.as_secs_f64().log10() + 3.0) / 4.0).clamp(0.0, 1.0);
            let command = if path_end.replace(span.end) == Some(span.start) { 'L' } else { 'M' };
            path +=
                &format!("{command}{:.0} {:.0}H{:.0}", self.x(span.start), self.y(level), self.x(span.end));
        }
        self.body += &format!("<path class='latency' d='{path}'/>");
    }

    /// Puts the recoveries and the time axis behind the rows.
    pub(super) fn finish(mut self, recoveries: impl IntoIterator<Item = (Span, String)>) -> String {
        let rows = std::mem::take(&mut self.body);
        self.height = self.bottom - ROW_HEIGHT;
        for (span, text) in recoveries {
            self.bar(span, 1.0, "recovery", &text);
        }

        let time = self.time;
        let length = self.length().as_secs();
        let step = Duration::from_secs(if length < 30 { 2 } else { length.div_ceil(120) * 10 });
        let ticks = (0..).map(|index| Mono::default() + step * index).take_while(|at| *at <= time.end);
        for at in ticks.filter(|at| time.contains(*at)) {
            let x = self.x(at);
            self.body += &format!("<text x='{x:.0}' y='11' text-anchor='middle'>{} s</text>", seconds(at));
            self.body += &format!("<path class='grid' d='M{x:.0} {ROW_HEIGHT}V{}'/>", self.bottom);
        }
        format!(
            "<div class=scroll tabindex=0><svg viewBox='0 0 {} {}'>{}{rows}</svg></div>",
            LABEL_WIDTH + PLOT_WIDTH + 20.0,
            self.bottom + 1.0,
            self.body
        )
    }
}

pub(super) fn page_head(title: &str) -> String {
    include_str!("head.html").replace("{title}", &escape(title))
}

pub(super) fn seconds(at: Mono) -> f64 {
    Duration::from_nanos(at.0).as_secs_f64()
}

/// For the content of an element. No attribute of the report has recorded text.
pub(super) fn escape(text: impl Display) -> String {
    text.to_string().replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}
