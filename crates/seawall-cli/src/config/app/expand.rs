//! Adds each application's group, pool, routes, internal listener and scrape job to the configuration.
//!
//! What the user has written under the same name is completed, not duplicated. Entries go to the end of their lists, so
//! that the positions in problems remain those of the file.

use std::time::Duration;

use seawall_balancer::config::{Listener, ProbeKind, Route};
use seawall_operator::collect::ScrapeJob;
use seawall_operator::scaling::DriverKind;
use toml::{Table, Value};

use super::{App, check, url_variable, workload};
use crate::config::Config;
use crate::config::source::is_within;

/// As in Kubernetes.
const DRAIN: Duration = Duration::from_secs(30);

/// The keys of a group, each with the key of `[app.NAME]` that sets it.
const GROUP_KEYS: &[(&str, &str)] = &[
    ("command", "command"),
    ("dir", "dir"),
    ("env", "env"),
    ("env_file", "env_file"),
    ("pass_env", "pass_env"),
    ("user", "user"),
    ("health_path", "health"),
    ("min", "instances"),
    ("max", "instances"),
    ("worker", "worker"),
    ("policy", "policy"),
    ("drain", "drain"),
    ("start_timeout", "start_timeout"),
];

/// What is needed to report problems in the user's terms.
#[derive(Debug, Clone, Default)]
pub(crate) struct Expansion {
    /// Each as `KEY: advice`.
    pub(crate) problems: Vec<String>,
    /// Each generated key, with the key that it comes from.
    origins: Vec<(String, String)>,
}

impl Expansion {
    /// Replaces the generated keys in a problem.
    pub(crate) fn with_users_keys(&self, problem: &str) -> String {
        let words: Vec<String> = problem.split(' ').map(|word| self.users_key(word)).collect();
        words.join(" ")
    }

    fn users_key(&self, word: &str) -> String {
        let key = word.trim_end_matches([':', ';']);
        match self.origins.iter().find(|(generated, _)| is_within(key, generated)) {
            Some((generated, origin)) => word.replacen(generated.as_str(), origin, 1),
            None => word.to_owned(),
        }
    }
}

/// Expands all applications. `written` has the keys that the user has set.
pub(in crate::config) fn apply(config: &mut Config, written: &Table) -> Expansion {
    let mut expansion = Expansion::default();
    let apps = config.app.clone();
    if apps.values().any(|app| !app.worker) {
        config.balancer.keep_default_routes_private();
    }

    for (name, app) in &apps {
        if let Some(problem) = check::name_problem(name) {
            expansion.problems.push(format!("app.{name}: {problem}"));
            continue;
        }
        let problems = check::problems(app, &apps);
        expansion.problems.extend(problems.iter().map(|problem| format!("app.{name}.{problem}")));
        config.warnings.extend(check::warning(app).map(|warning| format!("app.{name}.{warning}")));

        let mut expander = Expander { name, app, written, config: &mut *config, expansion: &mut expansion };
        if app.workload.is_none() {
            expander.add_group();
        } else if app.instances.is_some() && problems.is_empty() {
            // Without `instances`, the replicas stay with whatever sets them now.
            expander.add_workload_group();
        }
        if app.worker {
            continue;
        }

        expander.add_pool();
        expander.add_scrape_job();
        for host in &app.host {
            expander.add_route(host, Vec::new());
        }
        if app.host.is_empty() || app.port.is_some() || apps.values().any(|other| other.calls.contains(name))
        {
            expander.add_internal_listener();
        }
    }
    expansion
}

struct Expander<'a> {
    name: &'a str,
    app: &'a App,
    written: &'a Table,
    config: &'a mut Config,
    expansion: &'a mut Expansion,
}

impl Expander<'_> {
    fn record_origin(&mut self, generated: String, key: &str) {
        self.expansion.origins.push((generated, format!("app.{}.{key}", self.name)));
    }

    fn is_written(&self, section: &str, key: &str) -> bool {
        let mut path = section.split('.').chain([self.name]);
        let table = path.try_fold(self.written, |table, part| table.get(part).and_then(Value::as_table));
        table.is_some_and(|table| table.contains_key(key))
    }

    fn is_written_in_group(&self, key: &str) -> bool {
        self.is_written("operator.scaling.group", key)
    }

    /// The application's name in the registry, or its Kubernetes Service.
    fn service(&self) -> String {
        if let Some(service) = workload::service(self.app) {
            return service;
        }
        match self.config.operator.scaling.group.get(self.name) {
            Some(group) if !group.service.is_empty() => group.service.clone(),
            _ => self.name.to_owned(),
        }
    }

    fn add_group(&mut self) {
        let app = self.app.clone();
        let mut group = self.config.operator.scaling.group.remove(self.name).unwrap_or_default();
        if !self.is_written_in_group("driver") {
            group.driver = DriverKind::Local;
        }
        group.worker |= app.worker;
        group.is_from_app = true;
        group.keep_running |= !self.is_written_in_group("keep_running");
        group.http |= !self.is_written_in_group("http") && !group.worker;

        if !app.command.is_empty() {
            group.command = app.command;
        }
        group.dir = app.dir.or(group.dir);
        group.user = app.user.unwrap_or(group.user);
        group.health_path = app.health.unwrap_or(group.health_path);
        group.start_timeout = app.start_timeout.map(|timeout| timeout.0).or(group.start_timeout);
        group.drain = app.drain.map(|timeout| timeout.0).or(group.drain).or(Some(DRAIN));

        group.policy = app.policy.or(group.policy);
        group.min = app.instances.map(|instances| instances.min).or(group.min).or(Some(1));
        group.max = app.instances.map(|instances| instances.max).or(group.max).or(group.min);

        for (name, callee) in self.config.app.iter().filter(|(name, _)| self.app.calls.contains(name)) {
            group.env.insert(url_variable(name), format!("http://{}", callee.internal_addr(name)));
        }
        group.env.extend(app.env);
        group.env_file = app.env_file.or(group.env_file);
        if !app.pass_env.is_empty() {
            group.pass_env = app.pass_env;
        }
        self.config.operator.scaling.group.insert(self.name.to_owned(), group);
        self.record_group_origins();
    }

    fn add_workload_group(&mut self) {
        let keeps_driver = self.is_written_in_group("driver");
        let group = self.config.operator.scaling.group.entry(self.name.to_owned()).or_default();
        workload::complete_group(group, self.app, self.config.balancer.kubernetes.clone(), keeps_driver);
        self.record_group_origins();
    }

    fn record_group_origins(&mut self) {
        for (key, own_key) in GROUP_KEYS {
            if self.is_written("app", own_key) || !self.is_written_in_group(key) {
                self.record_origin(format!("operator.scaling.group.{}.{key}", self.name), own_key);
            }
        }
    }

    fn add_pool(&mut self) {
        let service = self.service();
        let balancer = &mut self.config.balancer;
        let pool = balancer.pool.entry(self.name.to_owned()).or_default();
        if pool.backends.is_empty() {
            pool.service.get_or_insert(service);
        }
        pool.availability = self.app.availability.or(pool.availability);
        if self.app.workload.is_some() && self.app.health.is_some() {
            pool.probe.path.clone_from(&self.app.health);
        }

        // Two releases in the pool may have different health paths, so the registry checks those, for each instance.
        let inherits_request = !balancer.probe.path.is_empty() || balancer.probe.kind != ProbeKind::Auto;
        if inherits_request && pool.probe.path.is_none() {
            pool.probe.kind.get_or_insert(ProbeKind::Tcp);
        }
        balancer.pinned.pools.insert(self.name.to_owned(), pool.clone());

        if self.app.availability.is_some() {
            self.record_origin(format!("balancer.pool.{}.availability", self.name), "availability");
        }
    }

    /// If another destination has the same match, the balancer reports the added route as a duplicate.
    fn add_route(&mut self, host: &str, listeners: Vec<String>) {
        let route =
            Route { host: host.to_owned(), listeners, pool: Some(self.name.to_owned()), ..Route::default() };
        let balancer = &mut self.config.balancer;
        if let Some(own) =
            balancer.route.iter().find(|own| own.pool == route.pool && own.has_same_match(&route))
        {
            balancer.pinned.routes.push(own.clone());
            return;
        }

        let key = format!("balancer.route[{}].host", balancer.route.len());
        balancer.pinned.routes.push(route.clone());
        balancer.route.push(route);
        self.record_origin(key, "host");
    }

    fn add_internal_listener(&mut self) {
        let name = format!("app-{}", self.name);
        let listener = Listener { internal: true, ..Listener::new(&name, self.app.internal_addr(self.name)) };
        self.add_route("*", vec![name]);

        let balancer = &mut self.config.balancer;
        balancer.pinned.listeners.push(listener.clone());
        if balancer.listener.contains(&listener) {
            return;
        }

        let key = format!("balancer.listener[{}]", balancer.listener.len());
        balancer.listener.push(listener);
        self.record_origin(format!("{key}.listen"), "port");
        self.expansion.origins.push((format!("{key}.name"), format!("app.{}", self.name)));
    }

    fn add_scrape_job(&mut self) {
        let Some(path) = self.app.metrics.clone() else { return };
        let job =
            ScrapeJob { job: self.name.to_owned(), service: self.service(), path, ..ScrapeJob::default() };

        let jobs = &mut self.config.operator.scrape;
        let index = jobs.iter().position(|own| own.job == job.job).unwrap_or(jobs.len());
        if let Some(own) = jobs.get_mut(index) {
            own.service = job.service;
            own.path = job.path;
        } else {
            jobs.push(job);
        }
        if self.app.workload.is_some() && jobs[index].kubernetes.is_none() {
            jobs[index].kubernetes.clone_from(&self.config.balancer.kubernetes);
        }
        self.record_origin(format!("operator.scrape[{index}].path"), "metrics");
    }
}
