//! Validation of listeners and certificates.

use crate::config::Config;
use crate::config::listener::{Listener, ListenerProtocol, overlap};
use crate::config::report::Report;

const LISTENERS_MAX: usize = 256;

impl Config {
    pub(super) fn check_listeners(&self, report: &mut Report<'_>) {
        if self.listener.len() > LISTENERS_MAX {
            return report
                .error(format!("listener: use at most {LISTENERS_MAX}; there are {}", self.listener.len()));
        }
        let all = self.listeners();
        if let Some((key, _)) =
            all.iter().find(|(_, listener)| !listener.is_udp() && overlap(listener.listen, self.admin.listen))
        {
            report.error(format!(
                "admin.listen: use a different address from {key}; the admin API needs its own port"
            ));
        }
        // TLS needs no `exposure.insecure`, so nothing else would stop a copied listener from publishing them.
        report.require(
            !self.exposes_default_routes(),
            "route: an \"https\" listener would expose the default routes to Seawall's own systems; list the routes to serve",
        );
        let has_https = self.listener.iter().any(|listener| listener.protocol == ListenerProtocol::Https);
        for (i, listener) in self.listener.iter().enumerate() {
            let mut report = report.within(&format!("listener[{i}]"));
            let Listener { name, listen, protocol, .. } = listener;
            report.check_name("name", name);
            report.require(
                self.listener[..i].iter().all(|earlier| earlier.name != *name),
                format_args!("name: an earlier listener is also named {name:?}; choose another name"),
            );
            let mut earlier = all.iter().take_while(|(_, other)| other.name != *name);
            if let Some((key, other)) = earlier
                .find(|(_, other)| other.is_udp() == listener.is_udp() && overlap(other.listen, *listen))
            {
                let advice = if key == "balancer.listen" && !listener.internal {
                    ", or name this listener \"default\" to replace it"
                } else {
                    ""
                };
                report.error(format!(
                    "listen: {listen} overlaps {key} ({}); use another port{advice}",
                    other.listen
                ));
            }
            let is_https = *protocol == ListenerProtocol::Https;
            report.require(
                !is_https || self.has_certificates(),
                "protocol: \"https\" needs a certificate; add a [[balancer.certificate]] section or [balancer.acme]",
            );
            report.require(
                !listener.redirect_to_https || (*protocol == ListenerProtocol::Http && has_https),
                "redirect_to_https: set it on an \"http\" listener, and add an \"https\" listener to redirect to",
            );
            listener.check_tls(&mut report);
            report.require(
                !listener.internal || protocol.is_http(),
                "internal: a layer 4 listener has no routes; remove it",
            );
            listener.check_l4(self, &mut report);
        }
        self.check_route_listeners(report);
    }

    fn has_certificates(&self) -> bool {
        !self.certificate.is_empty() || self.acme.is_some()
    }
}

impl Listener {
    fn check_tls(&self, report: &mut Report<'_>) {
        let is_https = self.protocol == ListenerProtocol::Https;
        report.require(
            is_https || self.client_ca_file.is_none(),
            "client_ca_file: client certificates need protocol = \"https\"",
        );
        report.require(
            self.client_auth.is_none() || self.client_ca_file.is_some(),
            "client_auth: also set client_ca_file, the authorities to verify clients against",
        );

        report.require(is_https || !self.strict_sni, "strict_sni: needs protocol = \"https\"");
        if let Some(versions) = &self.tls_versions {
            report.require(is_https, "tls_versions: needs protocol = \"https\"");
            report.require(!versions.is_empty(), "tls_versions: list \"1.2\", \"1.3\" or both");
        }
    }
}
