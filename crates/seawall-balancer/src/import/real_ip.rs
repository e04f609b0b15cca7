//! `set_real_ip_from`, which decides the address that `allow` and `deny` see. The balancer has one list for all routes.

use super::Context;
use super::directive::Refused;
use super::scope::Scope;
use super::server::Server;
use crate::config::{Listener, Network};

fn header(scope: &Scope<'_>) -> String {
    scope.value("real_ip_header").unwrap_or("x-real-ip").to_ascii_lowercase()
}

/// `None` if the balancer cannot find the address in the same way.
fn proxies(scope: &Scope<'_>) -> Option<Vec<Network>> {
    let directives = scope.all(&["set_real_ip_from"]);
    if !directives.is_empty() && !matches!(header(scope).as_str(), "x-forwarded-for" | "proxy_protocol") {
        return None;
    }
    directives.iter().map(|directive| Network::try_from(directive.arg(0).to_owned()).ok()).collect()
}

/// Those of the first server that has any.
pub(super) fn trusted_proxies(servers: &[Server<'_>]) -> Vec<Network> {
    servers
        .iter()
        .filter_map(|server| proxies(&server.root.scope))
        .find(|list| !list.is_empty())
        .unwrap_or_default()
}

/// Refuses rules that would be applied to another address than in nginx.
pub(super) fn require_same_address(
    scope: &Scope<'_>,
    context: &Context<'_>,
    listener: &Listener,
) -> Result<(), Refused> {
    let own = scope.all(&["set_real_ip_from"]);
    let has_same_source = own.is_empty() || listener.proxy_protocol == (header(scope) == "proxy_protocol");
    if has_same_source && proxies(scope).as_deref() == Some(context.trusted_proxies) {
        if let Some(first) =
            own.first().filter(|_| !listener.proxy_protocol && !scope.flag("real_ip_recursive", false))
        {
            first.differs("all trusted addresses in X-Forwarded-For are skipped, as with real_ip_recursive");
        }
        return Ok(());
    }

    if own.is_empty() {
        scope.block.differs("another server's set_real_ip_from applies here too");
    }
    for directive in own {
        directive
            .differs("there is one list of trusted_proxies, for X-Forwarded-For and the PROXY protocol only");
    }
    match scope.all(&["allow", "deny"]).into_iter().find(|rule| !rule.has("all")) {
        Some(rule) => {
            Err(rule.refuse("it would see another client address, unless all servers have the same set_real_ip_from, with X-Forwarded-For or the PROXY protocol"))
        }
        None => Ok(()),
    }
}
