//! The relay's files in a database host's directory.

use std::path::Path;

use seawall_net::resolve::with_port;

use crate::directory;
use crate::error::Error;

/// Where the relay listens. Also in `patroni.yml`.
pub const ADDRESS: &str = "127.0.0.1:8520";
const UNIT_NAME: &str = "seawall-relay.service";
const REGISTRIES: &str = "registries";
const UNIT: &str = include_str!("templates/seawall-relay.service");

/// Writes the unit and the list of servers for `host`. Its own server comes first, which no other host's loss affects.
pub fn write_files(dir: &Path, host: &str, registries: &[String], port: u16) -> Result<(), Error> {
    let mut ordered = registries.to_vec();
    ordered.sort_by_key(|registry| registry != host);
    let list: String = ordered.iter().map(|registry| with_port(registry, port) + "\n").collect();

    directory::write(&dir.join(REGISTRIES), list)?;
    directory::write(&dir.join(UNIT_NAME), UNIT)
}

/// Points a Patroni configuration of release 0.2.0, which names one server, at the relay.
pub fn adopt(config: &str) -> String {
    let mut is_in_consul = false;
    let adopt_line = |line: &str| {
        if line.starts_with(char::is_alphabetic) {
            is_in_consul = line.starts_with("consul:");
        }
        if is_in_consul && line.starts_with("  url:") {
            format!("  url: \"https://{ADDRESS}\"\n")
        } else {
            line.to_owned()
        }
    };
    config.split_inclusive('\n').map(adopt_line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adoption_changes_only_the_url_of_consul() {
        let current = format!("{}other:\n  url: kept\n", include_str!("templates/patroni.yml"));
        let released = current.replace(ADDRESS, "sw1:8500");
        assert_ne!(released, current);
        assert_eq!(adopt(&released), current);
        assert_eq!(adopt(&current), current);
    }
}
