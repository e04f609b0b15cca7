//! Starts both servers with the same data, and checks that they give the same answers.

use std::net::Ipv4Addr;
use std::process::Command;

use seawall_testkit::servers::program::{Cores, DIG};
use seawall_testkit::servers::seawall::{Seawall, System};
use seawall_testkit::servers::{self, free_address};

use crate::LabError;
use crate::bench::Options;
use crate::bench::comparison::{Side, VERIFY_INTERVAL, VERIFY_TIMEOUT};

pub(super) const NAMES: u32 = 100;
/// Consecutive /24 networks, given to the regions in turn so that none can be merged.
pub(super) const NETWORKS: u32 = 30_000;
const REGIONS: u32 = 3;
pub(super) const ZONE: &str = "bench.test";

pub(super) fn network(number: u32) -> Ipv4Addr {
    Ipv4Addr::from(10 << 24 | number << 8)
}

fn list(count: u32, item: impl Fn(u32) -> String) -> String {
    (0..count).map(item).collect::<Vec<_>>().join(", ")
}

/// The rate limit applies to every query but is never reached, so that its cost counts. gdnsd has none.
pub(super) async fn seawall(options: &Options, cores: Cores) -> Result<Side, LabError> {
    let (address, unused) = (free_address()?, free_address()?);
    let regions = list(REGIONS, |region| {
        let networks = list(NETWORKS / REGIONS, |i| format!("'{}/24'", network(i * REGIONS + region)));
        format!(
            "{{ name = 'r{region}', pool = 'up', addresses = ['192.0.2.{region}'], networks = [{networks}] }}"
        )
    });
    let mut setup = options.setup(&[System::Balancer], &[("balancer.route", "[]")], cores);
    setup.sections = format!(
        "[balancer.pool.up]\nbackends = ['{unused}']\nprobe.kind = 'none'\n\
         [balancer.geodns]\nlisten = ['{address}']\nregion = [{regions}]\n\
         rate_limit = {{ responses_per_second = 1000000, exempt = [] }}\n\
         zone = [{{ name = '{ZONE}', nameservers = ['ns.other.test'], geo_names = [{}] }}]\n",
        list(NAMES, |i| format!("'www{i}.{ZONE}'"))
    );
    Ok(Side { address, ..Side::new("seawall", Seawall::start(&setup).await?.into_server()) })
}

pub(super) async fn gdnsd(cores: Cores) -> Result<Side, LabError> {
    let plugins = format!(
        "geoip => {{ maps => {{ all => {{ datacenters => [{}], nets => {{ {} }} }} }}, \
         resources => {{ www => {{ map => all, service_types => up, dcmap => {{ {} }} }} }} }}",
        list(REGIONS, |region| format!("r{region}")),
        list(NETWORKS, |i| format!("{}/24 => r{}", network(i), i % REGIONS)),
        list(REGIONS, |region| format!("r{region} => 192.0.2.{region}")),
    );
    let mut zone =
        "@ 60 SOA ns.other.test. hostmaster 1 7200 1800 1209600 60\n@ 3600 NS ns.other.test.\n".to_owned();
    zone.extend((0..NAMES).map(|i| format!("www{i} 30 DYNA geoip!www\n")));
    Ok(Side::new("gdnsd", servers::gdnsd::start(&plugins, (ZONE, &zone), cores.server).await?))
}

/// Waits until dig gets the right address, TTL and scope for a network of each region.
pub(super) async fn verify(side: &Side) -> Result<(), LabError> {
    let mut attempts = VERIFY_TIMEOUT.as_millis() / VERIFY_INTERVAL.as_millis();
    for number in NETWORKS - REGIONS..NETWORKS {
        let (subnet, mut dig) = (format!("{}/24", network(number)), Command::new(DIG.find()?));
        dig.args(["-r", &format!("@{}", side.address.ip()), "-p", &side.address.port().to_string()]);
        dig.args([&format!("www0.{ZONE}"), &format!("+subnet={subnet}"), "+tries=1", "+timeout=1"]);
        let answer = format!("30\tIN\tA\t192.0.2.{}\n", number % REGIONS);
        loop {
            let output =
                String::from_utf8_lossy(&dig.output().map_err(LabError::io("run dig"))?.stdout).into_owned();
            if output.contains(&answer) && output.contains(&format!("{subnet}/24")) {
                break;
            }
            attempts -= 1;
            if attempts == 0 {
                return Err(LabError::wrong_response(side.name, &subnet, output, &answer));
            }
            tokio::time::sleep(VERIFY_INTERVAL).await;
        }
    }
    Ok(())
}
