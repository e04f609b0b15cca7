//! What the operator of a cluster with regions has to do next.

use std::path::Path;

use seawall_net::resolve::with_port;
use seawall_operator::regions::topology::{self, BALANCER_PORT, Replication, Topology};

use super::{GLOBAL_DIRECTORY, geodns};
use crate::cmd::cluster::{host, init, patroni};

pub(in crate::cmd::cluster) fn print_next_steps(topology: &Topology, out: &Path, has_backups: bool) {
    warnings(topology).iter().for_each(|warning| eprintln!("seawall: warning: {warning}"));
    let regions: Vec<&str> = topology.regions.iter().map(|region| region.name.as_str()).collect();
    println!("Wrote {} for the regions {}.\n", out.display(), regions.join(", "));
    if topology.has_global_registry() {
        println!(
            "On each database host{}, copy {} to /etc/seawall-global, and start the\n\
             seawall-global.service in that directory.\n",
            if topology.witness.is_some() { " and the witness" } else { "" },
            out.join(GLOBAL_DIRECTORY).join("HOST").display(),
        );
    }
    let databases = topology.databases();
    let units: Vec<_> = databases.iter().map(|database| format!("patroni@{}", database.name)).collect();
    println!(
        "On each database host, copy {} to /etc/patroni, owned by postgres, and run:\n     \
         systemctl enable --now {}",
        out.join(patroni::DIRECTORY).join("HOST").display(),
        units.join(" "),
    );
    if has_backups {
        println!("Then run on each of them, the primary first, or WAL fills the disk:");
        for database in &databases {
            println!("     seawall backup setup --config /etc/patroni/backup-{}.toml", database.name);
        }
    }
    println!();
    init::print_start_steps(out, "HOST", &topology.regions[0].hosts[0]);
    println!(
        "4. Add the records in {} to your DNS. They delegate the public names to GeoDNS, on port 53.\n\
         5. Run `seawall region status` until every standby is running.\n",
        out.join(geodns::DELEGATION).display()
    );
}

fn warnings(topology: &Topology) -> Vec<String> {
    let mut warnings = Vec::new();
    if !topology.has_global_registry() {
        warnings.push(
            "with two sites, nothing stops a region that is cut off from writing; add a [witness]".into(),
        );
    } else if topology.sites().is_multiple_of(2) {
        warnings.push(format!(
            "{} sites tolerate no more failures than one fewer, and an even split stops all writes; {}",
            topology.sites(),
            if topology.witness.is_some() { "remove the [witness]" } else { "add a [witness]" }
        ));
    }
    for region in &topology.regions {
        let mut warn = |text: &str| warnings.push(format!("region {}: {text}", region.name));
        if region.hosts.len().is_multiple_of(2) {
            warn("an even number of hosts tolerates no more failures than one fewer");
        }
        if region.redis.as_ref().is_some_and(|url| !url.starts_with("rediss") && !url.starts_with("valkeys"))
        {
            warn("redis is not encrypted; use rediss://");
        }
        let receives_nothing = topology.databases().iter().all(|database| database.name == region.name);
        if region.replication == Replication::Synchronous && receives_nothing {
            warn(
                "\"synchronous\" has no effect on the only home; set it on the region that receives the copy",
            );
        }
    }
    for database in topology.databases().iter().filter(|database| !database.clusters[0].is_strict()) {
        warnings.push(format!(
            "the database {} has too few servers to keep two copies of each commit after a failure; two must remain",
            database.name
        ));
    }
    warnings
}

pub(in crate::cmd::cluster) fn print_steps_for_added_host(
    topology: &Topology,
    dir: &Path,
    name: &str,
    offline: bool,
) {
    let Some(region) = topology.region_of(name) else { return };
    let servers: Vec<_> = topology.name_servers().into_iter().map(|server| server.host).collect();
    println!(
        "4. Copy {} to each of the other hosts.\n\
         5. To send it clients, add \"{}\" to balancer.pool.{}.backends on these hosts, and reload them:\n     {}",
        dir.join(topology::FILE).display(),
        with_port(name, BALANCER_PORT),
        geodns::pool_name(region),
        servers.join(", "),
    );
    if geodns::is_name_server(topology, name) {
        println!("It is a name server too: add its records from {}.", dir.join(geodns::DELEGATION).display());
    }
    if offline && topology.has_global_registry() {
        let tokens = dir.join(GLOBAL_DIRECTORY).join("HOST").join(host::TOKENS);
        println!("The members of the global registry need the new {} too.", tokens.display());
    }
}
