//! What the scratch Seawall takes from the user's configuration.
//!
//! Keys are listed, not excluded, so that a new one with an address or a credential stays out of the drill.

use std::time::Duration;

use seawall_balancer::config::{Pool, Route, Timeout};
use seawall_drill::scenario::app::Application;
use toml::{Table, Value};

use crate::config::Config;
use crate::config::app::{App, Instances};
use crate::exit::Failure;

const BALANCER_KEYS: &[&str] = &[
    "in_flight_max",
    "deadline",
    "shed",
    "connections_max",
    "connect_timeout",
    "try_timeout",
    "idle_timeout",
    "backend_keepalive",
    "panic_threshold",
    "retry",
    "retry_connect",
    "retry_timeout",
    "retry_budget",
    "probe",
    "breaker",
];

/// No request of the drill lasts longer, and the drill's end waits this long for a process that ignores SIGTERM.
const DRAIN: Duration = Duration::from_secs(5);

/// The application `name`, and then all that it calls, directly or not.
pub(super) fn applications(config: &Config, name: &str) -> Result<Vec<Application>, Failure> {
    let mut apps: Vec<Application> = Vec::new();
    let mut pending = vec![name];
    while let Some(name) = pending.pop() {
        if apps.iter().all(|app| app.name != name) {
            apps.push(application(config, name)?);
            pending.extend(config.app[name].calls.iter().map(String::as_str));
        }
    }
    Ok(apps)
}

fn application(config: &Config, name: &str) -> Result<Application, Failure> {
    let refuse = |reason: &str| Failure::Usage(format!("cannot drill {name}: {reason}"));
    let Some(app) = config.app.get(name) else {
        return Err(refuse(&format!("the configuration has no [app.{name}]; pass its file with --config")));
    };
    let group = config.operator.scaling.group.get(name).filter(|group| !group.command.is_empty());
    let group = group.ok_or_else(|| refuse("it has no command that runs it on this machine"))?;
    if group.worker {
        return Err(refuse("a worker takes no requests"));
    }
    if !matches!(group.user.as_str(), "" | "root") && rustix::process::geteuid().is_root() {
        return Err(refuse("its copy would run as root, and not as its `user`; run the drill without root"));
    }

    // A fixed number, so that scaling does not change what is measured.
    let instances = group.min.unwrap_or(1).max(1);
    let settings = App {
        health: Some(group.health_path.clone()).filter(|path| !path.is_empty()),
        instances: Some(Instances { min: instances, max: instances }),
        calls: app.calls.clone(),
        drain: Some(Timeout(DRAIN)),
        start_timeout: group.start_timeout.map(Timeout),
        ..App::default()
    };

    let dir = super::directory(group.dir.as_deref());
    Ok(Application {
        name: name.to_owned(),
        command: group.command.clone(),
        dir: std::path::absolute(dir).map_err(|error| Failure::cannot_read(dir, error))?,
        settings: Table::try_from(settings).map_err(Failure::internal)?,
    })
}

/// The application's name in production's registry. In the scratch registry it has its own name.
pub(super) fn service<'a>(config: &'a Config, name: &'a str) -> &'a str {
    let group = config.operator.scaling.group.get(name).filter(|group| !group.service.is_empty());
    group.map_or(name, |group| &group.service)
}

/// The `[balancer]` section, with only the pools and routes that lead to `apps`.
pub(super) fn balancer(config: &Config, apps: &[Application]) -> Result<Table, Failure> {
    // A probe's own port would be one of production's.
    let mut shared = config.balancer.clone();
    shared.probe.port = None;
    let mut section = Table::try_from(shared).map_err(Failure::internal)?;
    section.retain(|key, _| BALANCER_KEYS.contains(&key));

    let mut all_pools = Table::new();
    let mut all_routes: Vec<Route> = Vec::new();
    for app in apps {
        for (name, pool) in pools(config, &app.name) {
            all_pools.insert(name, Value::try_from(pool).map_err(Failure::internal)?);
        }
        for route in routes(config, &app.name) {
            if !all_routes.iter().any(|other| other.has_same_match(&route)) {
                all_routes.push(route);
            }
        }
    }

    section.insert("pool".to_owned(), all_pools.into());
    section.insert("route".to_owned(), Value::try_from(all_routes).map_err(Failure::internal)?);
    Ok(section)
}

/// A host name that leads to the application on the default listener.
pub(super) fn host(config: &Config, name: &str) -> Option<String> {
    let public = routes(config, name).into_iter().find(|route| route.listeners.is_empty());
    let pattern =
        config.app.get(name)?.host.first().cloned().or(public.map(|route| route.hosts()[0].clone()))?;
    Some(if pattern == "*" { "localhost".to_owned() } else { pattern.replace('*', "www") })
}

fn pools(config: &Config, app: &str) -> Vec<(String, Pool)> {
    let mut pools = Vec::new();
    for (name, pool) in &config.balancer.pool {
        if name == app || pool.service.as_deref() == Some(service(config, app)) {
            let mut pool = Pool {
                service: Some(app.to_owned()),
                backends: Vec::new(),
                error_page: None,
                ..pool.clone()
            };
            pool.probe.port = None;
            pools.push((name.clone(), pool));
        }
    }
    pools
}

fn routes(config: &Config, app: &str) -> Vec<Route> {
    let pools = pools(config, app);
    let internal_listener = format!("app-{app}");

    let mut routes = Vec::new();
    for mut route in config.balancer.route.iter().cloned() {
        if route.service.as_deref() == Some(service(config, app)) {
            route.service = None;
            route.pool = Some(app.to_owned());
        }
        // The default listener stands in for all public ones.
        route.listeners.retain(|listener| *listener == internal_listener);
        // The drill is one client that stands in for many.
        route.rate = route.rate.filter(|rate| rate.keys_max == 0);
        // It has no credentials, must not call production's authentication service, and tests only the application.
        route.access = Default::default();
        route.basic_auth = None;
        route.forward_auth = None;
        route.files = None;
        if pools.iter().any(|(name, _)| route.pool.as_ref() == Some(name)) {
            routes.push(route);
        }
    }
    routes
}
