//! Writes the configuration in the style of the manual: a line per key, and no key that has its default.

use serde::Serialize;
use toml::ser::Error;
use toml::{Table, Value};

use super::{Note, Severity};
use crate::config::{Config, Listener, ListenerProtocol, Pool, Route};

pub(super) fn file(config: &Config, notes: &[Note]) -> Result<String, Error> {
    let mut lines = vec!["# Imported from nginx by `seawall balancer import`.".to_owned()];
    for note in notes.iter().filter(|note| note.severity != Severity::Unneeded) {
        lines.push(format!("# {note}").replace(char::is_control, " "));
    }
    if config
        .listener
        .iter()
        .any(|listener| listener.protocol != ListenerProtocol::Https && !listener.listen.ip().is_loopback())
    {
        lines.push("\n[exposure]\ninsecure = true # nginx also listened without TLS".to_owned());
    }

    let mut main = changed(config, &Config::default())?;
    main.retain(|key, _| !matches!(key, "listener" | "certificate" | "pool" | "route"));
    main.insert("probe".to_owned(), Value::Table(changed(&config.probe, &Config::default().probe)?));
    if config.route.is_empty() {
        // Otherwise the default routes would apply.
        main.insert("route".to_owned(), Value::Array(Vec::new()));
    }
    section(&mut lines, "[balancer]", main);

    let default_listener = Listener::new("", config.admin.listen);
    for listener in &config.listener {
        section(&mut lines, "[[balancer.listener]]", changed(listener, &default_listener)?);
    }
    for certificate in &config.certificate {
        section(&mut lines, "[[balancer.certificate]]", Table::try_from(certificate)?);
    }
    for (name, pool) in &config.pool {
        section(&mut lines, &format!("[balancer.pool.{name}]"), changed(pool, &Pool::default())?);
    }
    for route in &config.route {
        section(&mut lines, "[[balancer.route]]", changed(route, &Route::default())?);
    }
    Ok(lines.join("\n") + "\n")
}

fn changed<T: Serialize>(value: &T, default: &T) -> Result<Table, Error> {
    let default = Table::try_from(default)?;
    let mut table = Table::try_from(value)?;
    table.retain(|key, value| default.get(key) != Some(&*value));
    Ok(table)
}

fn section(lines: &mut Vec<String>, header: &str, table: Table) {
    lines.push(format!("\n{header}"));
    for (key, mut value) in table {
        remove_empty(&mut value);
        lines.push(format!("{key} = {value}"));
    }
}

/// Removes the lists that are empty by default too.
fn remove_empty(value: &mut Value) {
    let Value::Table(table) = value else { return };
    table.retain(|key, value| {
        remove_empty(value);
        let is_empty =
            value.as_array().is_some_and(Vec::is_empty) || value.as_table().is_some_and(Table::is_empty);
        !(is_empty && matches!(key, "remove" | "set" | "add" | "precompressed"))
    });
}
