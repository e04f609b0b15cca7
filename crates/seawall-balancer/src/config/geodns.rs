//! Validation of `[balancer.geodns]`.

use super::listener::overlap;
use super::pool::{Location, Pool};
use super::report::Report;
use super::{Config, WEIGHT_MAX};
use crate::geodns::config::{GeoDns, Region};

const ADDRESSES_MAX: usize = 16;
/// A set of regions is one 64-bit word.
const REGIONS_MAX: usize = 64;
const REGION_ADDRESSES_MAX: usize = 256;
/// As in BIND.
const SLIP_MAX: u32 = 10;
const RATE_MAX: u32 = 1_000_000;
const CONTINENTS: [&str; 7] = ["AF", "AN", "AS", "EU", "NA", "OC", "SA"];

impl Config {
    pub(super) fn check_geodns(&self, report: &mut Report<'_>) {
        let Some(geodns) = &self.geodns else { return };
        report.policy("geodns", geodns.check_zones());
        let report = &mut report.within("geodns");
        self.check_geodns_addresses(geodns, report);
        report.require(
            geodns.rate_limit.responses_per_second <= RATE_MAX,
            format_args!("rate_limit.responses_per_second: use 0 (no limit) to {RATE_MAX}"),
        );
        report.require(
            geodns.rate_limit.slip <= SLIP_MAX,
            format_args!("rate_limit.slip: use 0 (drop all) to {SLIP_MAX}, such as 2"),
        );
        if !(1..=REGIONS_MAX).contains(&geodns.region.len()) {
            return report
                .error(format!("region: add 1 to {REGIONS_MAX} [[balancer.geodns.region]] sections"));
        }
        check_region_names(geodns, "default_regions", &geodns.default_regions, report);
        for (i, region) in geodns.region.iter().enumerate() {
            let report = &mut report.within(&format!("region[{i}]"));
            let Region { name, pool, .. } = region;
            report.check_name("name", name);
            report.require(
                geodns.position(name) == Some(i),
                format_args!("name: an earlier region is also named {name:?}; choose another name"),
            );
            report.require(
                self.pool.contains_key(pool),
                format_args!(
                    "pool: there is no pool {pool:?}; name the [balancer.pool.NAME] whose health checks decide \
                     whether the region is up"
                ),
            );
            if let Some(size) = self.pool.get(pool).and_then(fixed_size) {
                report.require(
                    region.backends_min <= size,
                    format_args!(
                        "backends_min: the pool {pool:?} has only {size}, so the region would never be up"
                    ),
                );
            }
            check_region(geodns, region, report);
        }
    }

    fn check_geodns_addresses(&self, geodns: &GeoDns, report: &mut Report<'_>) {
        if !(1..=ADDRESSES_MAX).contains(&geodns.listen.len()) {
            return report
                .error(format!("listen: list 1 to {ADDRESSES_MAX} addresses, such as [\"192.0.2.53:53\"]"));
        }
        let mut taken: Vec<_> =
            self.listeners().into_iter().map(|(key, other)| (key, other.listen)).collect();
        taken.push(("balancer.admin.listen".to_owned(), self.admin.listen));
        for (key, addr) in geodns.addresses() {
            if let Some((key, other)) =
                taken.iter().find(|(_, other)| *other == addr || overlap(*other, addr))
                && (addr.port() != 0 || key.contains("geodns"))
            {
                report.error(format!("listen: {addr} overlaps {key} ({other}); use another address or port"));
            }
            taken.insert(0, (key, addr));
        }
    }
}

/// `None` for a service, and with a host name, which may have several addresses.
fn fixed_size(pool: &Pool) -> Option<usize> {
    let has_name = pool.backends.iter().any(|backend| matches!(backend.location(), Some(Location::Name(..))));
    (!pool.backends.is_empty() && !has_name).then_some(pool.backends.len())
}

fn check_region(geodns: &GeoDns, region: &Region, report: &mut Report<'_>) {
    report.require(region.weight <= WEIGHT_MAX, format_args!("weight: use 0 to {WEIGHT_MAX}"));
    report.require(region.backends_min > 0, "backends_min: use at least 1");
    report.require(
        region.addresses.len() <= REGION_ADDRESSES_MAX,
        format_args!("addresses: list at most {REGION_ADDRESSES_MAX}"),
    );
    for code in &region.countries {
        // The most common mistake: databases know the United Kingdom only as GB.
        let is_code =
            code.len() == 2 && code.bytes().all(|letter| letter.is_ascii_uppercase()) && code != "UK";
        report.require(
            is_code,
            format_args!("countries: invalid code {code:?}; use ISO 3166-1 in upper case, such as \"GB\""),
        );
    }
    for code in &region.continents {
        report.require(
            CONTINENTS.contains(&code.as_str()),
            format_args!("continents: invalid code {code:?}; use one of {}", CONTINENTS.join(", ")),
        );
    }
    for (key, codes) in [("countries", &region.countries), ("continents", &region.continents)] {
        report.require(
            codes.is_empty() || geodns.database_file.is_some(),
            format_args!("{key}: also set balancer.geodns.database_file, an .mmdb file with countries"),
        );
    }
    check_region_names(geodns, "failover", region.failover.as_deref().unwrap_or_default(), report);
}

fn check_region_names(geodns: &GeoDns, key: &str, names: &[String], report: &mut Report<'_>) {
    for name in names.iter().filter(|name| geodns.position(name).is_none()) {
        report.error(format!(
            "{key}: there is no region {name:?}; use the name of a [[balancer.geodns.region]]"
        ));
    }
}
