//! Validation of `[[balancer.kernel_l4]]`.

use crate::config::Config;
use crate::config::anycast::is_routable;
use crate::config::kernel_l4::{Forwarding, KernelL4, Transport};
use crate::config::pool::{Backend, Location};
use crate::config::report::Report;

/// Every packet that arrives is compared with each service.
const SERVICES_MAX: usize = 32;
/// The kernel's `IFNAMSIZ`, without the terminator.
const INTERFACE_LEN_MAX: usize = 15;

impl KernelL4 {
    fn check(&self, config: &Config, report: &mut Report<'_>) {
        let (is_dsr, name) = (self.mode == Forwarding::Dsr, &self.pool);
        let listening = config.listening(self.protocol == Transport::Udp);
        for (is_valid, message) in [
            (
                is_routable(self.listen.ip()) && self.listen.port() != 0,
                "listen: use the address and port that clients connect to, such as \"203.0.113.10:443\"",
            ),
            (!listening.contains(&self.listen), "listen: a listener has this address; remove one of them"),
            (
                !is_dsr || self.interface.is_some(),
                "interface: name the one where packets arrive, such as \"eth0\"",
            ),
            (!is_dsr || self.snat.is_none(), "snat: it applies only to mode = \"nat\"; remove it"),
        ] {
            report.require(is_valid, message);
        }
        for (key, interface) in
            [("interface", &self.interface), ("backend_interface", &self.backend_interface)]
        {
            let Some(interface) = interface else { continue };
            report.require(is_dsr, format_args!("{key}: it applies only to mode = \"dsr\"; remove it"));
            report.require(
                (1..=INTERFACE_LEN_MAX).contains(&interface.len())
                    && interface.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte)),
                format_args!(
                    "{key}: invalid name {interface:?}; use at most 15 letters, digits, '-', '_' or '.'"
                ),
            );
        }
        self.access.check(report);
        let Some(pool) = config.pool.get(name) else {
            return report
                .error(format!("pool: no pool is named {name:?}; add a [balancer.pool.{name}] section"));
        };
        let is_usable = |backend: &Backend| match backend.location() {
            Some(Location::Ip(addr)) => self.can_reach(addr),
            Some(Location::Name(..)) => true,
            Some(Location::Unix(_)) | None => false,
        };
        report.require(
            pool.backends.is_empty() || pool.backends.iter().any(is_usable),
            format_args!("pool: {name} needs a backend on another host, in the address family of listen"),
        );
        report.require(
            !pool.limits_backends() && !pool.close_on_down,
            "pool: the kernel neither queues nor closes connections; use a pool without limits and close_on_down",
        );
        report.require(
            pool.proxy_protocol.is_none(),
            "pool: the kernel sends no PROXY header; use a pool without proxy_protocol",
        );
    }
}

impl Config {
    pub(super) fn check_kernel_l4(&self, report: &mut Report<'_>) {
        let count = self.kernel_l4.len();
        report.require(
            count <= SERVICES_MAX,
            format_args!("kernel_l4: use at most {SERVICES_MAX}; there are {count}"),
        );
        for (index, service) in self.kernel_l4.iter().enumerate().take(SERVICES_MAX) {
            let report = &mut report.within(&format!("kernel_l4[{index}]"));
            let is_same =
                |other: &KernelL4| (other.listen, other.protocol) == (service.listen, service.protocol);
            report.require(
                !self.kernel_l4[..index].iter().any(is_same),
                format_args!("listen: {service} is listed twice; remove one"),
            );
            service.check(self, report);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_sections_are_refused_with_their_key() {
        let problems = |line: &str| {
            let mut keys: toml::Table =
                "listen = '203.0.113.10:80'\nmode = 'nat'\npool = 'a'".parse().unwrap();
            keys.extend(line.parse::<toml::Table>().unwrap());
            let config: Config = toml::from_str("pool.a.backends = ['10.0.0.1:80']").unwrap();
            Config { kernel_l4: vec![keys.try_into().unwrap()], ..config }.check()
        };
        assert_eq!(problems("snat = false"), [""; 0]);
        for (line, expected) in [
            ("listen = '0.0.0.0:80'", "listen: use the address"),
            ("listen = '[2001:db8::1]:80'", "pool: a needs a backend"),
            ("pool = 'b'", "pool: no pool"),
            ("mode = 'dsr'", "interface: name the one"),
            ("mode = 'dsr'\ninterface = 'a\"; flush'", "interface: invalid name"),
            ("mode = 'dsr'\ninterface = 'eth0'\nsnat = true", "snat: it applies only"),
            ("interface = 'eth0'", "interface: it applies only"),
        ] {
            let problems = problems(line);
            let expected = format!("balancer.kernel_l4[0].{expected}");
            assert!(problems.len() == 1 && problems[0].starts_with(&expected), "{line}: {problems:?}");
        }
    }
}
