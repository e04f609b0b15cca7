//! Weaknesses of a valid topology.

use seawall_operator::regions::topology::{Replication, Topology};

pub fn warnings(topology: &Topology) -> Vec<String> {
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
