//! A link's statistics, as the API, the pages and the command line show them.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Which statistics to read. The default is the last 30 days, by day, in UTC.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StatsQuery {
    /// A date, or a time in RFC 3339. Rounded down to the interval.
    pub from: Option<String>,
    /// A date, which is included, or a time in RFC 3339, which is rounded up to the interval.
    pub to: Option<String>,
    pub interval: Interval,
    /// An IANA name such as `Europe/Berlin`, or an offset such as `-05:00`.
    pub time_zone: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Interval {
    Hour,
    #[default]
    Day,
}

/// One link's statistics over a period. Bots count only in `bots` and `bot_names`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Stats {
    /// The start of the period, in RFC 3339 with the time zone's offset.
    pub from: String,
    /// The end of the period, which is not part of it.
    pub to: String,
    pub interval: Interval,
    /// Clicks in the link's lifetime, whatever the period and the retention.
    pub total_clicks: u64,
    pub clicks: u64,
    /// An estimate. A visitor counts once per day (UTC), in the hour of the first click.
    pub visitors: u64,
    /// Requests by crawlers, link previews, scripts and clients without a `User-Agent`.
    pub bots: u64,
    /// Every interval of the period, oldest first.
    pub series: Vec<Point>,
    /// Host names, `direct` and `other`. This and the following lists have the highest count first.
    pub referrers: Vec<Count>,
    /// Two-letter codes of ISO 3166-1, and `unknown`.
    pub countries: Vec<Count>,
    /// `desktop`, `mobile`, `tablet` and `unknown`.
    pub devices: Vec<Count>,
    /// Operating systems.
    pub systems: Vec<Count>,
    pub browsers: Vec<Count>,
    /// What `bots` consists of.
    pub bot_names: Vec<Count>,
}

/// One hour or day.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct Point {
    /// RFC 3339 with the time zone's offset.
    pub start: String,
    pub clicks: u64,
    pub visitors: u64,
    pub bots: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct Count {
    pub name: String,
    pub clicks: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StatsError {
    #[error("analytics are turned off (links.analytics.enabled)")]
    Disabled,
    #[error("statistics need an API key or a token")]
    Anonymous,
    /// Names the parameter and says what it accepts.
    #[error("{0}")]
    BadQuery(String),
    #[error("the analytics store is unavailable")]
    Unavailable,
}
