//! Adds the users' services to the live workload.

use std::io::ErrorKind;
use std::path::Path;

use seawall_net::systems;
use seawall_policy::Wall;

use super::api::Live;
use super::capacity::MeasuredCapacity;
use super::measure::Series;
use super::units::number;
use super::workload::Service;
use crate::inventory::UserService;
use crate::scaling::DeployState;

/// Leaves room for Seawall's systems within a workload's limit.
const SERVICES_MAX: usize = 50;
/// Requests per second below which a system counts as unused.
const IDLE_RATE: f64 = 1.0;

impl Live {
    /// Puts `services` before Seawall's systems, and leaves out those of the systems that need no plan.
    pub(super) fn add_services(&mut self, services: &[UserService], series: &Series<'_>, data_dir: &Path) {
        let own = std::mem::take(&mut self.workload.service);
        for service in services.iter().take(SERVICES_MAX) {
            self.add_service(service, series, data_dir);
        }
        if services.len() > SERVICES_MAX {
            self.notes
                .push(format!("only the first {SERVICES_MAX} of {} services are planned", services.len()));
        }

        for system in own {
            let is_idle = system.requests < Some(IDLE_RATE) && system.connections < Some(1.0);
            // `seawall up` starts every system, also for a user who wants only an application.
            let is_optional = !services.is_empty() && systems::find(&system.name).is_some();
            if is_idle && (is_optional || system.instances.is_none()) {
                self.notes.push(format!("{} is left out: it had no load in this window", system.name));
            } else {
                self.workload.service.push(system);
            }
        }
    }

    fn add_service(&mut self, service: &UserService, series: &Series<'_>, data_dir: &Path) {
        let name = &service.name;
        let peak = series.peak_rate(&service.series("requests_total"));
        let mut planned = Service {
            name: name.clone(),
            requests: peak,
            instances: service.instances().map(|count| count.healthy).filter(|healthy| *healthy > 0),
            ..Service::default()
        };

        let Some(peak) = peak else {
            self.notes.push(format!("{name} is not sized: no balancer has measured its load"));
            self.unsized_services.push(planned);
            return;
        };

        let drilled = service.app.as_ref().map_or(name, |app| &app.name);
        let remedy = match MeasuredCapacity::read(data_dir, drilled) {
            Ok(capacity) => {
                if planned.instances.is_none() {
                    // The plan has no row of its own for what does not run.
                    self.unsized_services.push(Service { name: name.clone(), ..Service::default() });
                }

                planned.instance.requests = Some(capacity.requests_per_second);
                planned.instance.source = Some(source(&capacity, service));
                self.workload.service.push(planned);
                return;
            }
            Err(error) if error.kind() != ErrorKind::NotFound => {
                format!("its measurement cannot be read: {error}")
            }
            Err(_) if service.app.is_some() => format!("measure it with `seawall drill app {drilled}`"),
            Err(_) => "set instance.requests in the output of --print-workload".to_owned(),
        };
        let peak = number(peak);
        self.notes
            .push(format!("{name}: {peak} requests/s at the peak, but its capacity is unknown; {remedy}"));
        self.unsized_services.push(planned);
    }
}

fn source(capacity: &MeasuredCapacity, service: &UserService) -> String {
    let mut deploys = service.app.iter().flat_map(|app| &app.deploys);
    let is_older =
        deploys.any(|deploy| deploy.state == DeployState::Done && deploy.at > capacity.measured_ms);
    let caveat = if is_older { ", before the last deploy" } else { "" };
    format!("measured by `seawall drill app` at {}{caveat}", Wall(capacity.measured_ms))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::inventory::tests::{NOW, balancers, services};
    use crate::plan::{Workload, plan};

    const SYSTEMS: &str = "service = [
        { name = 'balancer', requests = 0, instances = 1 },
        { name = 'links', requests = 50, instances = 1 },
        { name = 'feed', requests = 0, instances = 1 },
    ]";

    fn measured(data_dir: &Path) -> Live {
        let tsdb = balancers();
        let series = Series { tsdb: &tsdb, now: NOW, window: Duration::from_secs(300) };
        let mut live = Live { workload: Workload::parse(SYSTEMS).unwrap(), ..Live::default() };
        live.add_services(&services(&tsdb), &series, data_dir);
        live
    }

    #[test]
    fn every_service_has_a_row_and_a_drilled_one_is_sized() {
        let dir = tempfile::tempdir().unwrap();
        assert!(measured(dir.path()).notes[1].ends_with("`seawall drill app shop`"));

        let capacity = MeasuredCapacity { requests_per_second: 50.0, measured_ms: NOW.0 };
        capacity.save(dir.path(), "shop").unwrap();
        capacity.save(dir.path(), "unix:/run/a.sock").unwrap();
        let live = measured(dir.path());
        let mut plan = plan(&live.workload).unwrap();
        plan.add_unsized(&live.unsized_services);

        let rows = Vec::from_iter(plan.running.iter().map(|row| (row.name.as_str(), row.instances)));
        assert_eq!(
            rows,
            [("mailer", 4), ("unix:/run/a.sock", 0), ("shop", 2), ("balancer", 1), ("links", 1)]
        );
        // 200 ÷ 50 ÷ 70%
        assert_eq!(plan.horizons[0].components[0].instances, 6);
    }

    #[test]
    fn damaged_measurement_is_reported_and_spares_the_plan() {
        let dir = tempfile::tempdir().unwrap();
        let capacity = MeasuredCapacity { requests_per_second: 50.0, measured_ms: NOW.0 };
        let file = capacity.save(dir.path(), "shop").unwrap();

        for text in ["{", r#"{"requests_per_second": 0, "measured_ms": 0}"#] {
            std::fs::write(&file, text).unwrap();
            let live = measured(dir.path());
            assert!(live.notes[1].contains("cannot be read"), "{:?}", live.notes);
            plan(&live.workload).unwrap();
        }
    }
}
