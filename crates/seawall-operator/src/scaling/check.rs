//! Validates the `[operator.scaling]` section.

use std::time::Duration;

use seawall_cluster::kubernetes::{Service, is_name};
use seawall_policy::autoscale::STEP_MAX;

use super::advice;
use super::config::{Config, DriverKind, Group};
use super::driver::error::ProcessError;
use super::driver::kubernetes::is_workload;
use super::driver::snapshot::Snapshot;
use super::queries::{self, SYSTEMS};
use crate::promql::Expr;

const GROUPS_MAX: usize = 64;
/// The most processes that can share a system's ranges. It also bounds the group's record.
pub(super) const LOCAL_MAX: u32 = 256;
/// The names under which the registry's servers are registered, and the systems that run once per host.
const NEVER_SCALED: [&str; 4] = ["registry", "consul", "agent", "operator"];

impl Config {
    /// Returns every invalid value as `KEY: advice`.
    #[must_use]
    pub fn check(&self, scrape_interval: Duration) -> Vec<String> {
        let mut problems = broken(&[
            (
                (Duration::from_millis(100)..=STEP_MAX / 2).contains(&self.interval),
                "interval: use 100ms to 2m30s",
            ),
            ((1..=3600).contains(&self.window.as_secs()), "window: use 1s to 1h"),
            (
                self.group.is_empty() || self.window > scrape_interval * 2,
                "window: use more than twice operator.scrape_interval",
            ),
            ((1..=86_400).contains(&self.timeout.as_secs()), "timeout: use 1s to 24h"),
            (self.group.len() <= GROUPS_MAX, "group: define at most 64 groups"),
        ]);
        for (subject, queries) in &self.advice {
            let known = advice::metric_names(subject);
            for (metric, query) in queries {
                let problem = match &known {
                    None => Some("the subjects are database, redis and registry".to_owned()),
                    Some(known) if !known.contains(metric) => Some(format!("use {}", known.join(", "))),
                    Some(_) => query.parse::<Expr>().err().map(|error| error.to_string()),
                };
                problems.extend(problem.map(|problem| format!("advice.{subject}.{metric}: {problem}")));
            }
        }
        let mut scaled = Vec::new();
        for (name, group) in &self.group {
            let mut found = self.check_group(name, group);
            if group.driver != DriverKind::Observe {
                let is_taken = scaled.contains(&group.service(name));
                found.extend(is_taken.then(|| "service: another group scales it already".to_owned()));
                scaled.push(group.service(name));
            }
            problems.extend(found.iter().map(|problem| format!("group.{name}.{problem}")));
        }
        problems.iter().map(|problem| format!("operator.scaling.{problem}")).collect()
    }

    /// Returns each program or file that a driver needs and this machine lacks, as `KEY: advice`.
    #[must_use]
    pub fn check_files(&self) -> Vec<String> {
        let mut problems = Vec::new();
        for (name, group) in self.group.iter().filter(|(_, group)| group.driver != DriverKind::Observe) {
            let mut report = |problem| problems.push(format!("operator.scaling.group.{name}.{problem}"));
            if let Some(problem) = check_command(group).filter(|_| !group.keep_running) {
                report(problem);
            }
            let files = [
                ("token_file", &group.token_file),
                ("secret_file", &group.secret_file),
                ("ca_file", &group.ca_file),
            ];
            for (key, file) in files.into_iter().filter_map(|(key, file)| Some((key, file.as_ref()?))) {
                if let Err(error) = std::fs::File::open(file) {
                    report(format!("{key}: cannot read {}: {error}", file.display()));
                }
            }
        }
        problems
    }

    /// The same for the commands of groups with `keep_running`. These must not prevent a start: after a reverted
    /// deploy the files are broken, while the last good release runs and needs the balancer.
    #[must_use]
    pub fn check_commands(&self) -> Vec<String> {
        let kept = self.group.iter().filter(|(_, group)| group.keep_running);
        kept.filter_map(|(name, group)| {
            Some(format!("operator.scaling.group.{name}.{}", check_command(group)?))
        })
        .collect()
    }

    fn check_group(&self, name: &str, group: &Group) -> Vec<String> {
        let (service, policy) = (group.service(name), group.bounded_policy());
        if !is_word(name) || !is_word(service) {
            return broken(&[(
                false,
                "service: a group's and a service's name have 1 to 64 of a-z, A-Z, 0-9, - and _",
            )]);
        } else if NEVER_SCALED.contains(&service) {
            let problem = "service: the registry's servers and agents and the operator are never scaled; \
                           `seawall scale status` has advice for the registry";
            return vec![problem.to_owned()];
        }
        let mut problems = check_driver(service, group);
        problems.extend(check_application(group, SYSTEMS.contains(&service)));
        let is_bound = |problem: &str| {
            problem.starts_with("min")
                || problem.starts_with("max")
                || problem.starts_with("drain") && group.drain.is_some()
        };
        for problem in policy.check() {
            problems.push(if is_bound(&problem) { problem } else { format!("policy.{problem}") });
        }
        problems.extend(broken(&[(policy.scales(), "policy: it has no target and no step")]));
        for (metric, query) in &group.metrics {
            if !policy.metrics().contains(&&**metric) {
                problems.push(format!("metrics.{metric}: the policy does not use this metric"));
            }
            problems.extend(query.parse::<Expr>().err().map(|error| format!("metrics.{metric}: {error}")));
        }
        for metric in policy.scaling_metrics() {
            if queries::text(self, name, metric, 1).is_none() {
                problems.push(format!(
                    "policy: {service} has no built-in metric `{metric}`; choose another policy, or set \
                     metrics.{metric} to a query"
                ));
            }
        }
        problems
    }
}

fn check_driver(service: &str, group: &Group) -> Vec<String> {
    use DriverKind::{Kubernetes, Local, Observe, Webhook};
    let (driver, is_system) = (group.driver, SYSTEMS.contains(&service));
    let keys: [(&str, bool, &[DriverKind]); 10] = [
        ("command", !group.command.is_empty(), &[Local]),
        ("pass_env", !group.pass_env.is_empty(), &[Local]),
        ("health_path", !group.health_path.is_empty(), &[Local]),
        ("workload", !group.workload.is_empty(), &[Kubernetes]),
        ("endpoints", !group.endpoints.is_empty(), &[Kubernetes]),
        ("namespace", !group.namespace.is_empty(), &[Kubernetes]),
        ("token_file", group.token_file.is_some(), &[Kubernetes]),
        ("secret_file", group.secret_file.is_some(), &[Webhook]),
        ("url", !group.url.is_empty(), &[Kubernetes, Webhook]),
        ("ca_file", group.ca_file.is_some(), &[Kubernetes, Webhook]),
    ];
    // An observed group may keep its driver's keys, so that one line switches it on.
    let unused =
        keys.iter().filter(|(_, is_set, users)| *is_set && driver != Observe && !users.contains(&driver));
    let mut problems: Vec<_> =
        unused.map(|(key, ..)| format!("{key}: the {} driver does not use it", driver.name())).collect();
    let url = url::Url::parse(&group.url).ok();
    let url = url.filter(|url| matches!(url.scheme(), "http" | "https") && !url.authority().contains('@'));
    problems.extend(broken(&[(driver == Observe || group.max.is_some(), "max: a group with a driver needs it"),
        (driver == Observe || service != "balancer", "driver: balancers do not register, so added ones would not be found; register them as a service of your own")]));
    problems.extend(match driver {
        Observe => Vec::new(),
        Local => broken(&[
            (group.max <= Some(LOCAL_MAX), "max: use at most 256 with the local driver"),
            (is_system || !group.command.is_empty(), "command: set the program that starts one instance"),
            (
                !is_system || group.pass_env.is_empty(),
                "pass_env: Seawall's own systems get the whole environment",
            ),
            (
                group.pass_env.iter().all(|name| !name.trim_end_matches('*').contains(['=', '*', ' '])),
                "pass_env: list names of variables, such as \"DATABASE_URL\" or \"SHOP_*\", without values",
            ),
            (
                group.health_path.is_empty() || !is_system && group.health_path.starts_with('/'),
                "health_path: use a path such as \"/health\", and only for a service of your own",
            ),
        ]),
        Kubernetes => broken(&[
            (is_workload(&group.workload), "workload: use deployment/NAME or statefulset/NAME"),
            (
                group.endpoints.is_empty() || Service::parse(&group.endpoints).is_some(),
                "endpoints: use a Service's NAME, or NAME:PORT with the port's name",
            ),
            (group.namespace.is_empty() || is_name(&group.namespace), "namespace: use a namespace's name"),
            (group.url.is_empty() || url.is_some(), "url: use the API server's URL, without a user name"),
            (group.url.is_empty() || group.token_file.is_some(), "token_file: a group with a url needs it"),
        ]),
        Webhook => broken(&[
            (url.is_some(), "url: use an http or https URL without a user name"),
            (group.secret_file.is_some(), "secret_file: the webhook driver needs it"),
        ]),
    });
    problems
}

fn check_application(group: &Group, is_system: bool) -> Vec<String> {
    let keys = [
        ("dir", group.dir.is_some()),
        ("env", !group.env.is_empty()),
        ("env_file", group.env_file.is_some()),
        ("user", !group.user.is_empty()),
        ("start_timeout", group.start_timeout.is_some()),
        ("keep_running", group.keep_running),
        ("http", group.http),
        ("worker", group.worker && is_system),
    ];
    let is_used = group.driver == DriverKind::Observe || group.driver == DriverKind::Local && !is_system;
    let unused = keys.iter().filter(|(_, is_set)| *is_set && !is_used);

    let is_timeout_valid = group.start_timeout.is_none_or(|timeout| (1..=3600).contains(&timeout.as_secs()));
    let mut problems = broken(&[
        (is_timeout_valid, "start_timeout: use 1s to 1h"),
        (!group.worker || group.health_path.is_empty(), "health_path: a worker has no port to check"),
    ]);
    problems.extend(
        unused.map(|(key, _)| format!("{key}: only a program of your own with the local driver uses it")),
    );
    problems
}

/// Why the group's command cannot be started on this machine, as `KEY: advice`.
fn check_command(group: &Group) -> Option<String> {
    if group.driver != DriverKind::Local || group.command.is_empty() {
        return None;
    }

    let error = Snapshot::resolve(group).err()?;
    let key = match error {
        ProcessError::Directory { .. } => "dir",
        ProcessError::EnvFile { .. } | ProcessError::EnvSyntax { .. } => "env_file",
        ProcessError::Variable(_) => "env",
        ProcessError::NoUser(_) | ProcessError::NotPrivileged(_) => "user",
        _ => "command",
    };
    Some(format!("{key}: {error}"))
}

fn broken(rules: &[(bool, &str)]) -> Vec<String> {
    rules.iter().filter(|(holds, _)| !holds).map(|(_, problem)| (*problem).to_owned()).collect()
}

/// Whether `name` is safe in a file name, a URL and a query.
pub(super) fn is_word(name: &str) -> bool {
    (1..=64).contains(&name.len()) && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_programs_and_files_are_reported_unless_the_group_is_only_observed() {
        for (keys, expected) in [
            ("driver = 'local'\ncommand = ['sh', '-c']", None),
            ("driver = 'local'\ncommand = ['/bin/sh']", None),
            ("driver = 'local'\ncommand = ['sh -c']", Some("command")),
            ("driver = 'local'\ncommand = ['./sh']", Some("command")),
            ("driver = 'webhook'\nsecret_file = 'absent'", Some("secret_file")),
            ("command = ['./sh']", None),
            ("driver = 'local'\ncommand = ['./sh']\ndir = '/bin'", None),
            ("driver = 'local'\ncommand = ['sh']\ndir = 'absent'", Some("dir")),
            ("driver = 'local'\ncommand = ['./sh']\nkeep_running = true", None),
        ] {
            let problems = toml::from_str::<Config>(&format!("[group.web]\n{keys}")).unwrap().check_files();
            let found = problems.iter().filter_map(|problem| problem.split(':').next()?.rsplit('.').next());
            assert_eq!(Vec::from_iter(found), Vec::from_iter(expected), "{keys}");
        }
    }

    #[test]
    fn each_mistake_names_its_key() {
        let local = "driver = 'local'\nmax = 4";
        for (name, keys, expected) in [
            ("links", "", ""),
            ("links", local, ""),
            ("links", "driver = 'local'", "max: a group with a driver"),
            ("links", "min = 5\nmax = 4", "max: "),
            ("registry", "", "service: the registry's servers"),
            ("voters", "service = 'consul'", "service: the registry's servers"),
            ("balancer", local, "driver: balancers do not"),
            (
                "web",
                "policy.step = [{ when = 'p99 > 1s', change = 1, cooldown = '1m' }]",
                "policy: web has no",
            ),
            ("web", "driver = 'local'\nmax = 4", "command: "),
            ("links", "metrics.cpu = 'rate('", "metrics.cpu: "),
            ("links", "metrics.cpus = 'up'", "metrics.cpus: the policy does not use"),
            ("links", "driver = 'local'\nmax = 4\nurl = 'x'", "url: the local driver does not"),
            ("links", "driver = 'kubernetes'\nmax = 4\nworkload = 'links'", "workload: "),
            ("links", "driver = 'webhook'\nmax = 4\nurl = 'http://a:b@c'\nsecret_file = 's'", "url: "),
            ("web", "start_timeout = '0s'", "start_timeout: "),
            ("web", "drain = '2h'", "drain: "),
            ("links", "driver = 'local'\nmax = 4\ndir = '/srv'", "dir: only a program"),
            ("'../x'", "", "service: "),
        ] {
            let problems =
                toml::from_str::<Config>(&format!("[group.{name}]\n{keys}")).unwrap().check(Duration::ZERO);
            let prefix = format!("operator.scaling.group.{}.{expected}", name.trim_matches('\''));
            assert_eq!(problems.len(), usize::from(!expected.is_empty()), "{keys}: {problems:?}");
            assert!(problems.iter().all(|problem| problem.starts_with(&prefix)), "{keys}: {problems:?}");
        }
    }
}
