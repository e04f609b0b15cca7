//! An application with `workload`: Kubernetes runs its pods, and Seawall balances, watches and scales them.

use seawall_cluster::kubernetes::{Access, PREFIX, Service, is_name};
use seawall_operator::scaling::{DriverKind, Group, is_workload};

use super::App;

/// The Service and its port, which is by default named like the workload. `None` without a workload.
fn endpoints(app: &App) -> Option<&str> {
    let name = app.workload.as_deref()?.rsplit('/').next();
    app.endpoints.as_deref().or(name)
}

/// The `service` of its pool and scrape job. `None` unless it has a workload and valid names.
pub(super) fn service(app: &App) -> Option<String> {
    let namespace = app.namespace.as_ref().map(|namespace| format!("{namespace}/")).unwrap_or_default();
    let service = format!("{PREFIX}{namespace}{}", endpoints(app)?);
    Service::parse_prefixed(&service).is_some().then_some(service)
}

/// Makes `group` scale the workload. `access` is the balancer's.
pub(super) fn complete_group(group: &mut Group, app: &App, access: Option<Access>, keeps_driver: bool) {
    if !keeps_driver {
        group.driver = DriverKind::Kubernetes;
    }
    group.workload = app.workload.clone().unwrap_or_default();
    if let Some(namespace) = &app.namespace {
        group.namespace.clone_from(namespace);
    }
    if let Some(endpoints) = endpoints(app).filter(|_| !app.worker) {
        group.endpoints = endpoints.to_owned();
    }

    group.policy = app.policy.clone().or(group.policy.take());
    group.min = app.instances.map(|instances| instances.min);
    group.max = app.instances.map(|instances| instances.max);

    if let Some(access) = access.filter(|_| group.url.is_empty()) {
        group.url = access.url;
        group.token_file = group.token_file.take().or(access.token_file);
        group.ca_file = group.ca_file.take().or(access.ca_file);
    }
}

/// Returns each problem as `KEY: advice`.
pub(super) fn problems(app: &App) -> Vec<String> {
    let Some(workload) = &app.workload else {
        let keys = [("namespace", app.namespace.is_some()), ("endpoints", app.endpoints.is_some())];
        return refuse(&keys, "also set workload, or remove this key");
    };

    let of_pods = [
        ("command", !app.command.is_empty()),
        ("dir", app.dir.is_some()),
        ("env", !app.env.is_empty()),
        ("env_file", app.env_file.is_some()),
        ("pass_env", !app.pass_env.is_empty()),
        ("user", app.user.is_some()),
        ("calls", !app.calls.is_empty()),
        ("drain", app.drain.is_some()),
        ("start_timeout", app.start_timeout.is_some()),
    ];
    let of_ports = [
        ("health", app.worker && app.health.is_some()),
        ("endpoints", app.worker && app.endpoints.is_some()),
    ];
    let lacks_instances = app.instances.is_none() && (app.policy.is_some() || app.worker);
    [
        refuse(&of_pods, "Kubernetes runs the pods of a workload; set this in its pod template"),
        refuse(&of_ports, "a worker has no port; remove this key, or worker"),
        refuse(&[("instances", lacks_instances)], "give the range to scale the workload within"),
        refuse(&[("workload", !is_workload(workload))], "use deployment/NAME or statefulset/NAME"),
        refuse(&[("namespace", !app.namespace.as_deref().is_none_or(is_name))], "use a namespace's name"),
        refuse(
            &[("endpoints", !app.endpoints.as_deref().is_none_or(is_endpoints))],
            "use a Service's NAME, or NAME:PORT with the port's name",
        ),
    ]
    .concat()
}

fn is_endpoints(text: &str) -> bool {
    !text.contains('/') && Service::parse(text).is_some()
}

fn refuse(keys: &[(&str, bool)], advice: &str) -> Vec<String> {
    keys.iter().filter(|(_, is_wrong)| *is_wrong).map(|(key, _)| format!("{key}: {advice}")).collect()
}
