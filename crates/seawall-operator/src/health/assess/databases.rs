//! Whether each database has one primary, and standbys that could replace it.

use std::time::Duration;

use super::Findings;
use crate::collect::{Health, registers};
use crate::health::database::{Database, Reading, Server};
use crate::health::{Level, Observation, checks};

/// PostgreSQL's default `max_standby_streaming_delay`: a query on a healthy standby may delay its replay this long.
const LAG_MAX: Duration = Duration::from_secs(30);

pub(super) fn check(seen: &Observation, found: &mut Findings) {
    let is_expected = !seen.is_partial
        && seen.cluster.instances.iter().any(|instance| registers(instance.system))
        && seen.processes().any(|(_, process)| process.uses_postgres);
    if is_expected && seen.databases.is_empty() {
        let message = "the data is in PostgreSQL, which has not been examined".to_owned();
        found.add(checks::DATABASE_UNKNOWN, Level::Unknown, "postgres", message);
    }
    if seen.instance_signals().any(|(_, signals)| signals.are_writes_held) {
        let message = "writes are refused, because a region is beyond the lag bound".to_owned();
        found.add(checks::DATABASE_WRITES_HELD, Level::Failing, "postgres", message);
    }

    for database in &seen.databases {
        let primaries = Vec::from_iter(database.primaries().into_iter().map(Server::address));
        if primaries.len() > 1 {
            let message = format!("the database servers {} each accept writes", primaries.join(" and "));
            found.add(checks::DATABASE_TWO_PRIMARIES, Level::DataAtRisk, &database.name, message);
        }
        match database.primary() {
            Some(primary) => check_standbys(database, primary, found),
            None => check_without_primary(seen, database, found),
        }
    }
}

fn check_standbys(database: &Database, primary: &Reading, found: &mut Findings) {
    let standbys = Vec::from_iter(database.servers.iter().filter(|server| !server.is_primary()));
    // The primary's own count, because a standby may be hidden only from the observer.
    if !standbys.is_empty() && primary.senders == 0 {
        let message = format!("no standby replicates the database {}", database.name);
        found.add(checks::DATABASE_ONE_COPY, Level::DataAtRisk, &database.name, message);
    }

    // Patroni sets `*` while it has no synchronous standby.
    if !standbys.is_empty() && primary.synchronous_names.contains('*') {
        for slot in &primary.client_slots {
            let name = &database.name;
            let message =
                format!("the client of the slot {slot} is not a standby, but can confirm commits of {name}");
            found.add(checks::DATABASE_SYNCHRONOUS_CLIENT, Level::Warning, slot, message);
        }
    }

    // After a failover, synchronous commits need a further standby.
    let healthy = standbys.iter().filter(|server| database.fault(server, LAG_MAX).is_none()).count();
    let level = if healthy >= 2 { Level::Warning } else { Level::NoRedundancy };
    for server in standbys {
        if let Some(message) = database.fault(server, LAG_MAX) {
            found.add(checks::DATABASE_STANDBY, level, &server.address(), message);
        }
    }
}

fn check_without_primary(seen: &Observation, database: &Database, found: &mut Findings) {
    let name = &database.name;
    let standbys = Vec::from_iter(database.servers.iter().filter_map(Server::reading));
    let error = database.servers.iter().find_map(|server| server.result.as_ref().err());
    let cause = error.map_or("only standbys are listed", String::as_str);

    // A firewall may hide the primary from the observer, and an edge's URL lists only its standby.
    let may_have_primary = if standbys.is_empty() {
        let mut users = seen.cluster.instances.iter().filter(|instance| registers(instance.system));
        users.any(|instance| instance.health == Health::Ready)
    } else {
        standbys.iter().all(|standby| standby.is_receiving)
    };
    if may_have_primary {
        let message = format!("cannot examine the primary of the database {name}: {cause}");
        found.add(checks::DATABASE_UNKNOWN, Level::Unknown, name, message);
    } else {
        let message = format!("the database {name} has no primary: {cause}");
        found.add(checks::DATABASE_NO_PRIMARY, Level::Failing, name, message);
    }
}
