//! The systems that run, and the health of each as a whole.

use seawall_net::systems::{self, SHARDED};

use super::page::Page;
use super::view::{Badge, Tone};
use crate::collect::{Cluster, Health};

/// From the clients towards the database, as the console lists them.
pub(super) const SYSTEMS: [&str; SHARDED.len() + 4] =
    systems::names_callers_first(&["balancer"], &["registry", "agent", "operator"]);

/// The systems that have instances.
pub(super) fn running(cluster: &Cluster) -> impl Iterator<Item = &'static str> {
    SYSTEMS.into_iter().filter(|system| cluster.instances_of(system).next().is_some())
}

/// How many of a system's instances serve.
pub(super) fn summary(cluster: &Cluster, system: &str) -> Badge {
    let healths: Vec<Health> = cluster.instances_of(system).map(|instance| instance.health).collect();
    let (all, serving) = (healths.len(), healths.iter().filter(|health| health.is_serving()).count());
    match healths.iter().copied().max_by_key(|health| Tone::of(*health)) {
        None if cluster.error.is_some() => Tone::Unknown.badge("unknown"),
        None => Tone::Plain.badge("not running"),
        Some(worst) if all == 1 => Tone::of(worst).badge(worst.as_str()),
        Some(Health::Degraded) if serving == all => Tone::Warn.badge("degraded"),
        Some(worst) if serving == 0 => Tone::of(worst).badge(format!("0/{all} ready")),
        Some(worst) => Tone::of(worst).min(Tone::Warn).badge(format!("{serving}/{all} ready")),
    }
}

/// The operator never connects to the database, so this is what its users report. They are not ready without it.
pub(super) fn database(page: &Page) -> Badge {
    let failures =
        "sum(rate(seawall_store_read_failures_total[$window]) + rate(seawall_store_unknown_total[$window]))";
    let users = || page.cluster.instances.iter().filter(|instance| systems::find(instance.system).is_some());
    let is_reachable = users().any(|instance| instance.health == Health::Ready);
    match page.console.series.value(failures, page.now).is_some_and(|rate| rate > 0.0) {
        _ if users().next().is_none() && page.cluster.error.is_none() => Tone::Plain.badge("not in use"),
        true if is_reachable => Tone::Warn.badge("some calls fail"),
        true => Tone::Bad.badge("calls fail"),
        false if is_reachable => Tone::Good.badge("reachable"),
        false => Tone::Unknown.badge("unknown"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::collect::Instance;

    #[test]
    fn system_is_good_only_if_every_instance_is_known_to_be_ready() {
        use Health::{Degraded, Down, Ready, Unknown};
        for (healths, error, tone, text) in [
            (&[][..], None, Tone::Plain, "not running"),
            (&[], Some("no registry"), Tone::Unknown, "unknown"),
            (&[Ready, Ready], None, Tone::Good, "2/2 ready"),
            (&[Ready, Unknown], None, Tone::Unknown, "1/2 ready"),
            (&[Ready, Degraded], None, Tone::Warn, "degraded"),
            (&[Ready, Down], None, Tone::Warn, "1/2 ready"),
            (&[Down, Down], None, Tone::Bad, "0/2 ready"),
        ] {
            let instance = |&health| Instance { system: "links", health, ..Instance::default() };
            let (instances, error) = (healths.iter().map(instance).collect(), error.map(str::to_owned));
            let cluster = Cluster { instances, error, ..Cluster::default() };
            assert_eq!(summary(&cluster, "links"), tone.badge(text), "{healths:?}");
        }
    }
}
