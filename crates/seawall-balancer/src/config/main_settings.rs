//! The keys that every system's section has. The balancer differs in that its default listener is optional.

use std::net::SocketAddr;
use std::time::Duration;

use seawall_net::listener_config::ListenerConfig;
use seawall_policy::{duration, shed};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

const DEFAULT_PORT: u16 = 8080;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct MainSettings {
    /// The default listener's address. `None`, written as `""`, opens no such listener.
    #[serde(serialize_with = "serialize_address", deserialize_with = "deserialize_address")]
    pub listen: Option<SocketAddr>,
    /// Requests in flight before new ones are shed.
    pub in_flight_max: usize,
    /// Which priorities are rejected first under load.
    pub shed: shed::Policy,
    /// Time limit for a request. Zero means none.
    #[serde(with = "duration")]
    pub deadline: Duration,
}

impl Default for MainSettings {
    fn default() -> MainSettings {
        let common = ListenerConfig::loopback(DEFAULT_PORT);
        MainSettings {
            listen: Some(common.listen),
            // About as many as there can be connections, so that a hung pool does not exhaust this much sooner.
            in_flight_max: 8192,
            shed: common.shed,
            deadline: Duration::ZERO,
        }
    }
}

impl MainSettings {
    /// The limits on requests, for validation and admission control, neither of which reads the address.
    pub(crate) fn limits(&self) -> ListenerConfig {
        ListenerConfig {
            in_flight_max: self.in_flight_max,
            shed: self.shed.clone(),
            deadline: self.deadline,
            ..ListenerConfig::loopback(DEFAULT_PORT)
        }
    }
}

fn serialize_address<S: Serializer>(addr: &Option<SocketAddr>, output: S) -> Result<S::Ok, S::Error> {
    output.serialize_str(&addr.map(|addr| addr.to_string()).unwrap_or_default())
}

fn deserialize_address<'de, D: Deserializer<'de>>(input: D) -> Result<Option<SocketAddr>, D::Error> {
    let value = toml::Value::deserialize(input)?;
    if value.as_str() == Some("") {
        return Ok(None);
    }
    SocketAddr::deserialize(value).map(Some).map_err(|error| serde::de::Error::custom(error.message()))
}

#[cfg(test)]
mod tests {
    use crate::config::Config;

    #[test]
    fn empty_address_removes_the_default_listener() {
        let text = "listen = ''
            listener = [{ name = 'web', listen = '127.0.0.1:8080' }]
            route = [{ service = 'app' }]";
        let mut config: Config = toml::from_str(text).unwrap();
        assert_eq!(config.check(), [""; 0]);
        assert_eq!(config.listeners().len(), 1);
        assert_eq!(toml::from_str::<Config>(&toml::to_string(&config).unwrap()).unwrap(), config);

        config.route[0].listeners = vec!["default".to_owned()];
        assert!(config.check().concat().contains("no listener is named \"default\""));
    }
}
