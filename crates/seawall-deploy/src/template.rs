//! The configuration that all hosts of a new cluster share.

use seawall_net::systems::{SHARDED, names_callers_first};
use seawall_net::tls::PEER_NAME;
use toml::{Table, Value};

use crate::error::Error;
use crate::host;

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
        let mut written = std::mem::take(routes);
        for system in names_callers_first::<{ SHARDED.len() }>(&[], &[]) {
            routes.extend(take_routes(system, domain, &mut written));
        }
        routes.extend(written);
    }
    Ok(config)
}

/// The system's routes among `written`, or else one to its service.
fn take_routes(system: &str, domain: &str, written: &mut Vec<Value>) -> Vec<Value> {
    let host = Value::from(format!("{system}.{domain}"));
    let mut routes: Vec<Value> = written.extract_if(.., |route| route.get("host") == Some(&host)).collect();

    if routes.is_empty() {
        let keys = [("host".to_owned(), host), ("service".to_owned(), Value::from(system))];
        routes.push(Value::Table(Table::from_iter(keys)));
    }
    routes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_keep_their_order() {
        let config = render("a").unwrap();
        let routes = config["balancer"]["route"].as_array().unwrap();
        let hosts: Vec<&str> = routes.iter().map(|route| route["host"].as_str().unwrap()).collect();

        assert!(hosts.starts_with(&["links.a", "chat.a", "chat.a", "feed.a"]), "{hosts:?}");
        assert!(hosts.ends_with(&["graph.a", "operator.a", "registry.a"]), "{hosts:?}");
    }
}
