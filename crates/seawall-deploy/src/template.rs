//! The configuration that all hosts of a new cluster share.

use seawall_net::systems::SHARDED;
use seawall_net::tls::PEER_NAME;
use toml::{Table, Value};

use crate::error::Error;
use crate::{host, names};

const TEMPLATE: &str = include_str!("templates/template.toml");

pub(crate) fn render(domain: &str) -> Result<Table, Error> {
    let text = TEMPLATE.replace("{domain}", domain).replace("{peer_name}", PEER_NAME);
    let mut config: Table = text.parse().map_err(Error::internal)?;

    for system in SHARDED {
        let mut section = Table::new();
        section.insert("listen".to_owned(), format!("0.0.0.0:{}", system.port).into());
        if let Some(Value::Table(written)) = config.get(system.name) {
            section.extend(written.clone());
        }
        config.insert(system.name.to_owned(), Value::Table(section));
    }

    if let Some(Value::Array(routes)) = host::get_mut(&mut config, "balancer.route") {
        let written = std::mem::take(routes);
        for system in names::PUBLIC {
            routes.extend(routes_to(system, domain, &written));
        }
    }
    Ok(config)
}

/// The system's routes among `written`, or else one to its service.
fn routes_to(system: &str, domain: &str, written: &[Value]) -> Vec<Value> {
    let host = Value::from(format!("{system}.{domain}"));
    let mut routes = written.to_vec();
    routes.retain(|route| route.get("host") == Some(&host));

    if routes.is_empty() {
        let keys = [("host".to_owned(), host), ("service".to_owned(), Value::from(system))];
        routes.push(Value::Table(Table::from_iter(keys)));
    }
    routes
}
