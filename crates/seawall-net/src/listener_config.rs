//! The configuration keys that every system's main HTTP listener has.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use seawall_policy::{duration, shed};
use serde::{Deserialize, Deserializer, Serialize};

use crate::admission::Admission;
use crate::host::Host;
use crate::server::Limits;

/// A listener's settings. A system flattens them into its own section, so they read `links.listen`, `chat.deadline`.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct ListenerConfig {
    /// The address to bind.
    pub listen: SocketAddr,
    /// Requests in flight before new ones are shed.
    pub in_flight_max: usize,
    /// Which priorities are rejected first under load.
    pub shed: shed::Policy,
    /// Time limit for a request. A client may set a shorter one.
    #[serde(with = "duration")]
    pub deadline: Duration,
}

impl ListenerConfig {
    /// The defaults on a loopback port: 1,024 requests in flight, priority shedding and a deadline of 5 s.
    #[must_use]
    pub fn loopback(port: u16) -> ListenerConfig {
        ListenerConfig {
            listen: SocketAddr::from((Ipv4Addr::LOCALHOST, port)),
            in_flight_max: 1024,
            shed: shed::Policy::priority_default(),
            deadline: Duration::from_secs(5),
        }
    }

    /// Replaces the values that `input` sets. Defaults differ between systems, so there is no `Deserialize`.
    ///
    /// # Errors
    /// A value is invalid.
    pub fn overlay<'de, D: Deserializer<'de>>(self, input: D) -> Result<ListenerConfig, D::Error> {
        #[derive(Deserialize)]
        struct Keys {
            listen: Option<SocketAddr>,
            in_flight_max: Option<usize>,
            shed: Option<shed::Policy>,
            deadline: Option<Deadline>,
        }
        #[derive(Deserialize)]
        struct Deadline(#[serde(with = "duration")] Duration);

        let keys = Keys::deserialize(input)?;
        Ok(ListenerConfig {
            listen: keys.listen.unwrap_or(self.listen),
            in_flight_max: keys.in_flight_max.unwrap_or(self.in_flight_max),
            shed: keys.shed.unwrap_or(self.shed),
            deadline: keys.deadline.map_or(self.deadline, |deadline| deadline.0),
        })
    }

    /// Returns every invalid value as `SECTION.KEY: advice`.
    #[must_use]
    pub fn check(&self, section: &str) -> Vec<String> {
        let mut errors = Vec::new();
        if self.in_flight_max == 0 {
            errors.push(format!("{section}.in_flight_max: use 1 or more; 0 sheds every request"));
        }
        if self.deadline < Duration::from_millis(10) {
            errors.push(format!("{section}.deadline: use 10ms or more, such as \"5s\""));
        }
        errors.extend(self.shed.check().into_iter().map(|advice| format!("{section}.shed.{advice}")));
        errors
    }

    /// Builds the listener's admission control. Pass it to [`crate::load::watch`] to shed by CPU and queueing time too.
    #[must_use]
    pub fn admission(&self, host: &Host) -> Arc<Admission> {
        Admission::shedding(self.in_flight_max, self.shed.clone(), &host.metrics)
    }

    /// The server's default limits with this deadline.
    #[must_use]
    pub fn limits(&self) -> Limits {
        Limits { deadline: self.deadline, ..Limits::default() }
    }
}
