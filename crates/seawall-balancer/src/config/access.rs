//! `access`: ordered rules that allow or deny client addresses.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::Network;
use super::report::Report;

/// A client's address is compared with each in turn.
const NETWORKS_MAX: usize = 10_000;
const ALL: &str = "all";

/// The first rule that matches decides. An address that none matches is allowed, as in nginx.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct AccessRules(Vec<Rule>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Rule {
    #[serde(skip_serializing_if = "Option::is_none")]
    allow: Option<Networks>,
    #[serde(skip_serializing_if = "Option::is_none")]
    deny: Option<Networks>,
}

/// `None` stands for all addresses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "OneOrMany", into = "Vec<String>")]
struct Networks(Vec<Option<Network>>);

#[derive(Deserialize)]
#[serde(untagged, expecting = "expected an address, a network, \"all\", or a list of them")]
enum OneOrMany {
    One(String),
    Many(Vec<String>),
}

impl TryFrom<OneOrMany> for Networks {
    type Error = String;

    fn try_from(written: OneOrMany) -> Result<Networks, String> {
        let texts = match written {
            OneOrMany::One(text) => vec![text],
            OneOrMany::Many(texts) => texts,
        };
        let parse = |text: String| (text != ALL).then(|| Network::try_from(text)).transpose();
        texts.into_iter().map(parse).collect::<Result<_, _>>().map(Networks)
    }
}

impl From<Networks> for Vec<String> {
    fn from(networks: Networks) -> Vec<String> {
        networks.0.into_iter().map(|network| network.map_or_else(|| ALL.to_owned(), String::from)).collect()
    }
}

impl Rule {
    fn networks(&self) -> &[Option<Network>] {
        self.deny.as_ref().or(self.allow.as_ref()).map_or(&[], |networks| &networks.0)
    }
}

impl AccessRules {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Each network in order, after whether it is allowed. `None` stands for all addresses.
    pub fn iter(&self) -> impl Iterator<Item = (bool, Option<Network>)> {
        self.0
            .iter()
            .flat_map(|rule| rule.networks().iter().map(move |network| (rule.deny.is_none(), *network)))
    }

    /// Whether the first rule that matches allows `ip`; `None` if no rule matches.
    #[must_use]
    pub fn decide(&self, ip: IpAddr) -> Option<bool> {
        let (allows, _) =
            self.iter().find(|(_, network)| network.is_none_or(|network| network.contains(ip)))?;
        Some(allows)
    }

    #[must_use]
    pub fn allows(&self, ip: IpAddr) -> bool {
        self.decide(ip).unwrap_or(true)
    }

    pub(super) fn check(&self, report: &mut Report<'_>) {
        report.require(
            self.0.iter().all(|rule| rule.allow.is_some() != rule.deny.is_some()),
            "access: give each rule either allow or deny",
        );
        report.require(
            self.is_empty()
                || self.0.iter().any(|rule| rule.deny.is_some() || rule.networks().contains(&None)),
            "access: an address that no rule matches is allowed; end the list with { deny = \"all\" }",
        );
        report.require(
            self.iter().count() <= NETWORKS_MAX,
            format_args!("access: use at most {NETWORKS_MAX} networks"),
        );

        for (addr, _) in self.iter().filter_map(|(_, network)| Some(network?.parts())) {
            let canonical = addr.to_canonical();
            report
                .require(addr == canonical, format_args!("access: {addr} never matches; write {canonical}"));
        }
    }
}
