//! The time zone in which a page shows and reads times.

use std::convert::Infallible;

use axum::extract::FromRequestParts;
use http::header::COOKIE;
use http::request::Parts;
use jiff::Timestamp;
use jiff::civil::{Date, DateTime};
use jiff::fmt::temporal::DateTimeParser;
use jiff::tz::TimeZone;

/// The pages' script stores the browser's time zone in this cookie.
const COOKIE_PREFIX: &str = "seawall_time_zone=";

pub(super) struct Zone {
    pub(super) name: String,
    rules: TimeZone,
}

impl Zone {
    /// An IANA name or an offset.
    pub(super) fn named(name: &str) -> Option<Zone> {
        // UTC needs no time zone database.
        let rules = match name.eq_ignore_ascii_case("UTC") {
            true => TimeZone::UTC,
            false => DateTimeParser::new().parse_time_zone(name).ok()?,
        };
        Some(Zone { name: name.to_owned(), rules })
    }

    pub(super) fn day(&self, ms: i64) -> Date {
        self.local(ms).date()
    }

    pub(super) fn date(&self, ms: i64) -> String {
        self.local(ms).strftime("%-d %b %Y").to_string()
    }

    /// With the zone's name.
    pub(super) fn time(&self, ms: i64) -> String {
        format!("{} ({})", self.local(ms).strftime("%-d %b %Y, %H:%M"), self.name)
    }

    /// The value of a `datetime-local` input.
    pub(super) fn to_field(&self, ms: i64) -> String {
        self.local(ms).strftime("%Y-%m-%dT%H:%M").to_string()
    }

    /// Converts the value of a `datetime-local` input to RFC 3339.
    pub(super) fn parse_field(&self, value: &str) -> Result<String, String> {
        let invalid = || "use a date and time between the years 1970 and 9999".to_owned();
        let local: DateTime = value.parse().map_err(|_| invalid())?;
        let at = self.rules.to_timestamp(local).ok().filter(|at| at.as_second() >= 0).ok_or_else(invalid)?;
        if self.rules.to_datetime(at) != local {
            return Err(format!("this time does not exist in {}, where the clocks skip it", self.name));
        }
        Ok(at.to_string())
    }

    fn local(&self, ms: i64) -> DateTime {
        self.rules.to_datetime(Timestamp::from_millisecond(ms).unwrap_or(Timestamp::MAX))
    }
}

/// The browser's time zone, or UTC if it is not known.
impl<S: Sync> FromRequestParts<S> for Zone {
    type Rejection = Infallible;

    async fn from_request_parts(request: &mut Parts, _: &S) -> Result<Zone, Infallible> {
        let lists = request.headers.get_all(COOKIE).iter().filter_map(|value| value.to_str().ok());
        let name =
            lists.flat_map(|list| list.split(';')).find_map(|one| one.trim().strip_prefix(COOKIE_PREFIX));
        Ok(name.and_then(Zone::named).unwrap_or(Zone { name: "UTC".to_owned(), rules: TimeZone::UTC }))
    }
}
