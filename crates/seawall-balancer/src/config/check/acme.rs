//! Validation of `[balancer.acme]`.

use std::net::IpAddr;
use std::time::Duration;

use http::Uri;

use crate::config::Config;
use crate::config::acme::{Acme, Challenge};
use crate::config::report::Report;

const DOMAINS_MAX: usize = 1_000;
/// A domain and `.pem` make a file name, which has at most 255 bytes.
const DOMAIN_LEN_MAX: usize = 251;
const LABEL_LEN_MAX: usize = 63;
const DNS_DELAY_MAX: Duration = Duration::from_secs(3600);

impl Config {
    pub(super) fn check_acme(&self, report: &mut Report<'_>) {
        let Some(acme) = &self.acme else { return };
        let Acme { domains, email, directory, accept_terms, .. } = acme;
        let mut report = report.within("acme");
        report.require(*accept_terms, "accept_terms: read the CA's terms of service, then set it to true");
        if !(1..=DOMAINS_MAX).contains(&domains.len()) {
            return report
                .error(format!("domains: list 1 to {DOMAINS_MAX} names; there are {}", domains.len()));
        }
        for (i, domain) in domains.iter().enumerate() {
            let repeated = || domains[..i].contains(domain).then_some("is listed twice; remove one");
            if let Some(problem) =
                domain_problem(domain).or_else(repeated).or_else(|| self.dns_problem(acme, domain))
            {
                report.error(format!("domains[{i}]: {domain:?} {problem}"));
            }
        }
        let is_address = |(user, host): (&str, &str)| !user.is_empty() && !host.is_empty();
        report.require(
            email.is_empty()
                || (email.split_once('@').is_some_and(is_address) && !email.contains([' ', ','])),
            format_args!("email: use one address, such as \"ops@example.org\"; got {email:?}"),
        );
        report.require(
            directory.parse::<Uri>().is_ok_and(|url| url.scheme_str() == Some("https")),
            format_args!("directory: use the https:// URL of the CA's directory; got {directory:?}"),
        );
        report.require(
            !self.acme_challenges().is_empty() || domains.iter().all(|domain| acme.uses_dns(domain)),
            "challenge: no listener can answer it; http-01 needs an \"http\" listener, tls-alpn-01 an \"https\" one",
        );
        if let Some(datacenter) = &acme.datacenter {
            report.require(!datacenter.is_empty(), "datacenter: name one, or remove the key");
            report.require(acme.shared_key_file.is_some(), "datacenter: also set shared_key_file");
        }
        check_hook(acme, &mut report);
    }

    fn dns_problem(&self, acme: &Acme, domain: &str) -> Option<&'static str> {
        if !acme.uses_dns(domain) {
            return domain
                .starts_with("*.")
                .then_some("is a wildcard, which needs dns-01; remove `challenge`");
        }

        // The name servers may be other balancers of the group.
        if acme.shared_key_file.is_some() && acme.challenge.is_some() && self.geodns.is_none() {
            return None;
        }

        let name = format!(".{}", Acme::record_name(domain));
        let mut zones = self.geodns.iter().flat_map(|geodns| &geodns.zone);
        let is_served =
            zones.any(|zone| name.ends_with(&format!(".{}", zone.name.trim_end_matches('.').to_lowercase())));
        (acme.dns_hook.is_none() && !is_served)
            .then_some("needs the DNS-01 challenge; set dns_hook, or add its zone to [balancer.geodns]")
    }
}

fn check_hook(acme: &Acme, report: &mut Report<'_>) {
    let Some(hook) = &acme.dns_hook else {
        report.require(acme.dns_delay.is_none(), "dns_delay: it applies only to dns_hook; remove it");
        return;
    };

    report.require(hook.is_absolute(), "dns_hook: use the absolute path of a program");
    report.require(
        matches!(acme.challenge, None | Some(Challenge::Dns01)),
        "dns_hook: it applies only to dns-01; remove it or `challenge`",
    );
    report.require(acme.propagation_delay() <= DNS_DELAY_MAX, "dns_delay: use at most \"1h\"");
}

fn domain_problem(domain: &str) -> Option<&'static str> {
    let is_label = |label: &str| {
        (1..=LABEL_LEN_MAX).contains(&label.len())
            && label.trim_matches('-') == label
            && label.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
    };
    let base = domain.strip_prefix("*.").unwrap_or(domain);
    if base.contains('*') {
        Some("has a misplaced *; write a wildcard as \"*.example.org\"")
    } else if base.parse::<IpAddr>().is_ok() {
        Some("is an IP address; use a DNS name")
    } else if domain.len() > DOMAIN_LEN_MAX || !base.split('.').all(is_label) {
        Some("is not a DNS name; write it in lower-case ASCII (punycode), without a port or a final dot")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Challenge::{Http01, TlsAlpn01};

    const HTTPS: &str = "listener = [{ name = 's', listen = '127.0.0.1:443', protocol = 'https' }]";

    #[test]
    fn invalid_settings_are_refused_with_advice() {
        for (keys, expected) in [
            ("domains = []", "acme.domains: list 1 to"),
            ("domains = ['*.a.test']", "needs the DNS-01 challenge"),
            ("domains = ['a.test'], challenge = 'dns-01'", "set dns_hook"),
            ("domains = ['*.a.test'], challenge = 'http-01'", "is a wildcard"),
            ("domains = ['*.a.test'], shared_key_file = 'key'", "set dns_hook"),
            ("domains = ['a.test'], datacenter = 'us'", "also set shared_key_file"),
            ("domains = ['a.*.test']", "misplaced *"),
            ("domains = ['a.test'], dns_hook = 'hook'", "absolute path"),
            ("domains = ['a.test'], dns_hook = '/hook', challenge = 'http-01'", "only to dns-01"),
            ("domains = ['a.test'], dns_hook = '/hook', dns_delay = '2h'", "acme.dns_delay"),
            ("domains = ['a.test'], dns_delay = '1s'", "acme.dns_delay"),
            ("domains = ['127.0.0.1']", "is an IP address"),
            ("domains = ['../a']", "is not a DNS name"),
            ("domains = ['A.test']", "lower-case"),
            ("domains = ['a.test', 'a.test']", "domains[1]: \"a.test\" is listed twice"),
            ("domains = ['a.test'], email = 'ops'", "acme.email"),
            ("domains = ['a.test'], directory = 'http://ca.test/dir'", "acme.directory"),
            ("domains = ['a.test'], challenge = 'tls-alpn-01'", "acme.challenge"),
        ] {
            let config: Config =
                toml::from_str(&format!("acme = {{ accept_terms = true, {keys} }}")).unwrap();
            let errors = config.check();
            assert!(errors.len() == 1 && errors[0].contains(expected), "{keys}: {errors:?}");
        }
        let config: Config = toml::from_str("acme.domains = ['a.test']").unwrap();
        assert!(config.check()[0].starts_with("balancer.acme.accept_terms"));
    }

    #[test]
    fn challenges_follow_the_listeners() {
        for (keys, expected) in [
            (String::new(), &[Http01][..]),
            (HTTPS.to_owned(), &[TlsAlpn01, Http01]),
            (format!("{HTTPS}\nlisten = '127.0.0.1:80'"), &[Http01, TlsAlpn01]),
            (format!("{HTTPS}\nacme.challenge = 'http-01'"), &[Http01]),
        ] {
            let text = format!("{keys}\nacme.domains = ['a.test']\nacme.accept_terms = true");
            assert_eq!(crate::fixture::config(&text).acme_challenges(), expected, "{keys}");
        }
    }
}
