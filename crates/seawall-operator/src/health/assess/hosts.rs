//! Clocks, disks and certificates, of Seawall's hosts and of the database servers.

use seawall_net::tls::Validity;

use super::Findings;
use crate::health::checks::{self, Check};
use crate::health::database::Server;
use crate::health::facts::Disk;
use crate::health::{Level, Observation, format_millis};

/// In milliseconds. NTP keeps clocks far closer.
const OFFSET_MAX: i64 = 1000;
/// As for the alert `SeawallCertificateExpiry`.
const EXPIRY_NOTICE: i64 = 14 * 86_400_000;
/// Issuers start a certificate's validity this much early, for clocks that are behind.
const BACKDATING: i64 = 3_600_000;
/// A disk is low below both this and a tenth of its size.
const LOW_BYTES: u64 = 10 << 30;
/// One segment of PostgreSQL's WAL.
const FULL_BYTES: u64 = 16 << 20;

pub(super) fn check(seen: &Observation, found: &mut Findings) {
    for host in seen.hosts() {
        if let Some(message) = describe_gap(seen, host) {
            found.add(checks::HOST_UNKNOWN, Level::Unknown, host, message);
        }
        if seen.facts.get(host).is_some_and(|facts| facts.is_disk_failing) {
            let message = format!("writes to the disk of {host} block or fail");
            found.add(checks::DISK_FAILING, Level::Failing, host, message);
        }
        if let Some(expiry) = seen.certificate_expiry(host) {
            check_expiry(checks::CERTIFICATE_EXPIRY, host, expiry.0 - seen.now.0, EXPIRY_NOTICE, found);
        }
    }
    for (host, process) in seen.processes() {
        for problem in &process.missing_shards {
            found.add(checks::SHARD_MISSING, Level::DataAtRisk, host, format!("on {host}, {problem}"));
        }
        if let Some(disk) = process.disk {
            check_disk(host, disk, found);
        }
    }
    for server in seen.databases.iter().flat_map(|database| &database.servers) {
        check_server(seen, server, found);
    }

    for (host, offset) in seen.clocks() {
        let size = offset.millis.saturating_abs();
        if size - offset.error_millis > OFFSET_MAX {
            let direction = if offset.millis > 0 { "ahead of" } else { "behind" };
            let message = format!("the clock of {host} is {} {direction} the others", format_millis(size));
            found.add(checks::CLOCK_OFFSET, Level::Warning, host, message);
        }
    }
}

/// What is unknown about a host that responds.
fn describe_gap(seen: &Observation, host: &str) -> Option<String> {
    let instances = seen.cluster.instances.iter();
    let mut responding =
        instances.filter(|instance| instance.host == host && instance.shows_details()).peekable();
    responding.peek()?;

    let Some(facts) = seen.facts.get(host) else { return Some(format!("{host} has not been examined yet")) };
    if let Some(error) = &facts.error {
        return Some(format!("the clock, disk and settings of {host} are unknown: {error}"));
    }
    if facts.processes.iter().any(|process| process.disk.is_none()) {
        return Some(format!("{host} cannot examine the disk of its data directory"));
    }
    let unread = responding.find(|instance| !seen.signals.contains_key(&instance.address))?;
    Some(format!("the metrics of {} on {host} have not been read", unread.system))
}

fn check_server(seen: &Observation, server: &Server, found: &mut Findings) {
    let Some(reading) = server.reading() else { return };
    let address = server.address();
    let own_record = reading.backups().filter(|record| record.server_started == reading.started);
    if let Some(disk) = reading.disk.or(own_record.and_then(|record| record.disk)) {
        check_disk(&address, disk, found);
    }
    for Validity { not_before, not_after } in &reading.certificates {
        // A short-lived certificate is renewed when a third of its lifetime is left.
        let notice = ((not_after.0 - not_before.0 - BACKDATING) / 6).clamp(0, EXPIRY_NOTICE);
        check_expiry(checks::DATABASE_CERTIFICATE, &address, not_after.0 - seen.now.0, notice, found);
    }
}

fn check_disk(subject: &str, disk: Disk, found: &mut Findings) {
    if disk.free_bytes < LOW_BYTES.min(disk.total_bytes / 10) {
        let level = if disk.free_bytes < FULL_BYTES { Level::Failing } else { Level::Warning };
        found.add(checks::DISK_SPACE, level, subject, format!("the disk of {subject} has {disk} free"));
    }
}

fn check_expiry(check: Check, subject: &str, left: i64, notice: i64, found: &mut Findings) {
    if left <= 0 {
        found.add(check, Level::Failing, subject, format!("a certificate of {subject} has expired"));
    } else if left < notice {
        let message = format!("a certificate of {subject} expires in {}", format_millis(left));
        found.add(check, Level::Warning, subject, message);
    }
}
