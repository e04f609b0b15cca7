//! Validation of the section as a whole. Every error starts with its key and ends with a fix.

mod acme;
mod anycast;
mod kernel_l4;
mod listener;
mod pool;
mod route;
mod rules;

use std::time::Duration;

use seawall_cluster::kubernetes::Access;
use seawall_net::listener_config::ListenerConfig;
use seawall_policy::retry;

use super::Config;
use super::report::Report;
use super::units::Timeout;

/// Attempts per request, over all kinds of failure.
const ATTEMPTS_MAX: u32 = 8;
const WORKERS_MAX: usize = 256;
const POOLS_MAX: usize = 10_000;

impl Report<'_> {
    /// Checks the retry policies that a section sets, and their sum with those it inherits from `config`.
    pub(super) fn retries(&mut self, own: [Option<&retry::Policy>; 3], config: &Config) {
        let inherited = [&config.retry, &config.retry_connect, &config.retry_timeout];
        let total: u32 = own
            .iter()
            .zip(inherited)
            .map(|(own, inherited)| own.unwrap_or(inherited).amplification() - 1)
            .sum();
        self.require(
            total < ATTEMPTS_MAX,
            format_args!(
                "retry.attempts: use at most 7 retries in total across retry, retry_connect and retry_timeout; got {total}"
            ),
        );
        for (key, policy) in ["retry", "retry_connect", "retry_timeout"].into_iter().zip(own) {
            self.policy(key, policy.into_iter().flat_map(retry::Policy::check));
        }
    }
}

impl Config {
    /// Validates the section and returns every error. It reads no files; see [`crate::check_files`].
    #[must_use]
    pub fn check(&self) -> Vec<String> {
        let deadline = if self.main.deadline.is_zero() { Duration::MAX } else { self.main.deadline };
        let mut errors = ListenerConfig { deadline, ..self.main.limits() }.check("balancer");
        let report = &mut Report::new("balancer", &mut errors);
        report.require(
            self.workers <= WORKERS_MAX,
            format_args!("workers: use 1 to {WORKERS_MAX}, or 0 for one per core; got {}", self.workers),
        );
        report.require(
            !self.config_key.starts_with('/') && !self.config_key.ends_with('/'),
            "config_key: use a key without a slash at either end, such as \"balancer/config\"",
        );
        for (key, timeout) in [
            ("connect_timeout", self.connect_timeout),
            ("idle_timeout", self.idle_timeout),
            ("head_timeout", self.head_timeout),
            ("client_keepalive", self.client_keepalive),
            ("resolve_interval", self.resolve_interval),
        ] {
            report.positive(key, Some(Timeout(timeout)));
        }
        report.require(
            self.try_timeout <= deadline,
            "try_timeout: use at most balancer.deadline, or less to leave time for a retry",
        );
        report.require(
            (0.0..=1.0).contains(&self.panic_threshold),
            format_args!("panic_threshold: use 0 (never) to 1, such as 0.5; got {}", self.panic_threshold),
        );
        report.retries([&self.retry, &self.retry_connect, &self.retry_timeout].map(Some), self);
        report.policy("retry_budget", self.retry_budget.check());
        self.spike.check(report);
        pool::check_rate_peers(&self.rate_peers, report);
        self.probe.check(report);
        report.policy("breaker", self.breaker.check());
        if let Some(anycast) = &self.anycast {
            anycast.check(self, &mut report.within("anycast"));
        }
        report.policy("kubernetes", self.kubernetes.iter().flat_map(Access::check));
        self.check_kernel_l4(report);
        self.check_listeners(report);
        self.check_acme(report);
        self.check_geodns(report);
        let listening = self.listening(false);
        report.require(
            self.pool.len() <= POOLS_MAX,
            format_args!("pool: use at most {POOLS_MAX}; there are {}", self.pool.len()),
        );
        for (name, pool) in &self.pool {
            report.check_name("pool", name);
            self.check_pool(name, pool, &listening, &mut report.within(&format!("pool.{name}")));
        }
        self.check_routes(&listening, report);
        errors
    }
}
