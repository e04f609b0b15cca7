//! The schedule file: TOML with one line for each event.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use seawall_policy::duration;
use serde::de::IntoDeserializer;
use serde::{Deserialize, Serialize};

use super::rules;
use super::schedule::{Action, Clients, Database, Event, Fault, Kind, Schedule, Selector, Topology};
use crate::scenario::DrillError;

/// An event as the file has it.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "an event such as { action = \"backup\" }")]
pub(super) struct EventKeys {
    #[serde(default, with = "duration")]
    at: Duration,
    fault: Option<Fault>,
    action: Option<Action>,
    on: Option<Selector>,
    peer: Option<Selector>,
    #[serde(default, rename = "for", with = "duration", skip_serializing_if = "Duration::is_zero")]
    duration: Duration,
}

impl TryFrom<EventKeys> for Event {
    type Error = &'static str;

    fn try_from(keys: EventKeys) -> Result<Event, Self::Error> {
        let kind = match (keys.fault, keys.action) {
            (Some(fault), None) => Kind::Fault(fault),
            (None, Some(action)) => Kind::Action(action),
            _ => return Err("an event has exactly one of the keys `fault` and `action`"),
        };
        Ok(Event { at: keys.at, kind, on: keys.on, peer: keys.peer, duration: keys.duration })
    }
}

impl From<Event> for EventKeys {
    fn from(Event { at, kind, on, peer, duration }: Event) -> EventKeys {
        let (fault, action) = match kind {
            Kind::Fault(fault) => (Some(fault), None),
            Kind::Action(action) => (None, Some(action)),
        };
        EventKeys { at, fault, action, on, peer, duration }
    }
}

impl FromStr for Topology {
    type Err = serde::de::value::Error;

    fn from_str(name: &str) -> Result<Topology, Self::Err> {
        match Topology::deserialize(name.into_deserializer()) {
            Ok(Topology::ThreeRegions) => {
                Err(serde::de::Error::custom("three-regions needs a schedule file"))
            }
            parsed => parsed,
        }
    }
}

impl FromStr for Schedule {
    type Err = DrillError;

    fn from_str(text: &str) -> Result<Schedule, DrillError> {
        if text.trim_start().starts_with("{\"") {
            return Err(DrillError::Usage("a schedule is TOML; pass a run.json to --include".to_owned()));
        }
        let schedule = toml::from_str(text).map_err(|error| DrillError::Usage(explain(&error, text)))?;
        rules::check(&schedule).map_err(|error| DrillError::Usage(error.to_string()))?;
        Ok(schedule)
    }
}

/// The parser's message, with the file's syntax in place of Rust's types.
fn explain(error: &toml::de::Error, text: &str) -> String {
    let name = error.span().and_then(|span| text.get(span)).unwrap_or_default().trim_matches(['"', '\'']);
    let example = match name {
        "kill" | "freeze" => "\"seawall\"",
        "rotate" => "\"ca\"",
        "delay" => "\"200ms\"",
        "host" => "1",
        _ => "20",
    };
    let needs_value = format!("the name needs a value, as in {{ {name} = {example} }}");

    let mut message = error.to_string().trim_end().to_owned();
    for (from, to) in [
        ("invalid type: unit variant, expected newtype variant", needs_value.as_str()),
        ("wanted string or table", "expected a name in quotes, or a table such as { host = 1 }"),
        ("expected u8", "expected a whole percentage, such as 20"),
        ("expected i64", "expected whole seconds, such as -600"),
        ("expected usize", "expected a host's number, such as 1"),
        ("expected a string", "expected a string; write a time as \"5s\""),
        ("expected a sequence", "expected a list; write [[round]] and events = [...]"),
    ] {
        message = message.replace(from, to);
    }
    message
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "topology = \"{}\"", self.topology)?;
        if self.topology == Topology::TwoRegions {
            writeln!(f, "regions = \"{}\"", self.regions)?;
        }
        for (key, is_set, value) in [
            ("database", self.database != Database::default(), toml::Value::from(self.database.to_string())),
            ("separate_operator", self.separate_operator, true.into()),
            ("settings", !self.settings.is_empty(), self.settings.as_str().into()),
            ("clients", self.clients != Clients::default(), self.clients.to_string().into()),
            ("skip_restore", self.skip_restore, true.into()),
        ] {
            if is_set {
                writeln!(f, "{key} = {value}")?;
            }
        }
        writeln!(f, "seed = {}", self.seed)?;
        for round in &self.rounds {
            writeln!(f, "\n[[round]]\nevents = [")?;
            for event in &round.events {
                writeln!(f, "  {},", toml::Value::try_from(event).map_err(|_| fmt::Error)?)?;
            }
            writeln!(f, "]")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_events_are_refused_with_the_reason() {
        for (events, expected) in [
            ("", "round 1 has 0 events"),
            ("{ action = 'backup', when = '1s' }", "unknown field `when`"),
            ("{ action = 'backup', fault = 'silence' }", "exactly one"),
            ("{ action = 'backup', at = '5' }", "no unit"),
            ("{ action = 'backup', at = '1h' }", "at most 15m"),
            ("{ action = 'backup', for = '1s' }", "`for` does not apply"),
            ("{ action = 'restart' }", "`on` is missing"),
            ("{ action = 'failover' }", "three-hosts has no failover"),
            ("{ action = 'remove', on = 'primary' }", "fewer than three"),
            ("{ action = 'replace', on = 'all' }", "does not apply to all"),
            ("{ action = 'add' }, { action = 'upgrade' }", "event 2 (upgrade): it cannot share"),
            ("{ fault = 'kill', on = 'all', for = '1s' }", "needs a value"),
            ("{ fault = 'packet-loss', on = 'all', for = '1s' }", "as in { packet-loss = 20 }"),
            ("{ fault = { packet-loss = '20%' }, on = 'all', for = '1s' }", "whole percentage"),
            ("{ fault = { clock-step = '10m' }, on = 'all', for = '1s' }", "whole seconds"),
            ("{ fault = 'silence', on = 1, for = '1s' }", "such as { host = 1 }"),
            ("{ fault = 'silence', on = 'all', for = 5 }", "write a time as"),
            ("{ fault = 'silence', on = 'all', for = '0s' }", "missing or zero"),
            ("{ fault = 'silence', on = 'all' }", "`for` is missing"),
            ("{ fault = 'silence', on = { host = 4 }, for = '1s' }", "has no host 4"),
            ("{ fault = 'silence', on = 'added', for = '1s' }", "has no added"),
            ("{ fault = 'silence', on = 's3', peer = 'all', for = '1s' }", "`peer` does not apply"),
            ("{ fault = 'partition', on = 's3', peer = 's3', for = '1s' }", "both sides"),
            ("{ fault = 'disk-full', on = 'redis', for = '1s' }", "does not apply to redis"),
            ("{ fault = { packet-loss = 101 }, on = 'all', for = '1s' }", "1 to 100"),
            ("{ fault = 'shutdown', on = 'provider', for = '1s' }", "has no provider"),
            ("{ fault = 'shutdown', on = 'all', for = '1s' }", "does not apply to all"),
            ("{ fault = { kill = 'operator' }, on = 'all', for = '1s' }", "`separate_operator` is missing"),
        ] {
            let text = format!("topology = 'three-hosts'\n[[round]]\nevents = [{events}]");
            let error = text.parse::<Schedule>().unwrap_err().to_string();
            assert!(error.contains(expected), "{events}: {error}");
        }
    }

    #[test]
    fn shipped_schedules_are_valid_and_can_be_written_again() {
        let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR"));
        for entry in ["regressions", "schedules"].iter().flat_map(|dir| root.join(dir).read_dir().unwrap()) {
            let path = entry.unwrap().path();
            let parsed = std::fs::read_to_string(&path).unwrap().parse::<Schedule>();
            let schedule = parsed.unwrap_or_else(|error| panic!("{}: {error}", path.display()));
            assert_eq!(schedule.to_string().parse::<Schedule>().unwrap(), schedule);
        }
    }
}
