//! Statistics as one CSV table (RFC 4180).

use super::{Interval, Stats};
use crate::import::quote_cell;

impl Stats {
    /// A row per hour or day, and then one per referrer, country, device, system, browser and bot.
    #[must_use]
    pub fn to_csv(&self) -> String {
        let interval = if self.interval == Interval::Hour { "hour" } else { "day" };
        let mut rows = vec!["dimension,name,clicks,visitors,bots".to_owned()];
        for point in &self.series {
            rows.push(format!(
                "{interval},{},{},{},{}",
                cell(&point.start),
                point.clicks,
                point.visitors,
                point.bots
            ));
        }
        for (dimension, counts) in [
            ("referrer", &self.referrers),
            ("country", &self.countries),
            ("device", &self.devices),
            ("system", &self.systems),
            ("browser", &self.browsers),
        ] {
            rows.extend(
                counts.iter().map(|count| format!("{dimension},{},{},,", cell(&count.name), count.clicks)),
            );
        }
        rows.extend(
            self.bot_names.iter().map(|count| format!("bot,{},,,{}", cell(&count.name), count.clicks)),
        );
        rows.join("\r\n") + "\r\n"
    }
}

/// An apostrophe keeps a spreadsheet from reading the text as a formula.
fn cell(text: &str) -> String {
    let apostrophe = if text.starts_with(['=', '+', '-', '@', '\t', '\r', '\n']) { "'" } else { "" };
    quote_cell(format!("{apostrophe}{text}"))
}

#[cfg(test)]
mod tests {
    #[test]
    fn text_stays_text() {
        for (text, expected) in
            [("a.org", "a.org"), ("-a1.b2", "'-a1.b2"), ("=f(\"a\",1)", "\"'=f(\"\"a\"\",1)\"")]
        {
            assert_eq!(super::cell(text), expected);
        }
    }
}
