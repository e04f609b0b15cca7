//! The `stream` block. A server that cannot be translated gets no listener.

use std::net::SocketAddr;
use std::time::Duration;

use super::directive::{Directive, Refused};
use super::scope::Scope;
use super::{Context, access, pools, server};
use crate::config::{Config, Listener, ListenerProtocol, ProxyProtocol, Timeout};

/// nginx's default.
const IDLE_TIMEOUT: Timeout = Timeout(Duration::from_secs(600));

pub(super) fn translate(context: &Context<'_>, config: &mut Config) {
    for block in context.block.children("server") {
        let scope = Scope::new(context.block).enter(block);
        for (address, listen) in server::addresses(block) {
            config.listener.extend(listener(context, &scope, address, listen).ok());
        }
    }
}

fn listener(
    context: &Context<'_>,
    scope: &Scope<'_>,
    address: SocketAddr,
    listen: &Directive,
) -> Result<Listener, Refused> {
    scope.require_known()?;
    if listen.has("ssl") || scope.flag("proxy_ssl", false) {
        return Err(listen.refuse("a layer 4 listener neither terminates nor starts TLS"));
    }
    if listen.has("proxy_protocol") {
        return Err(listen.refuse("add this listener yourself, with proxy_protocol and trusted_proxies"));
    }
    if listen.has("udp") && address.ip().is_unspecified() {
        return Err(listen.refuse("a UDP listener needs a specific address"));
    }

    let pass = scope.get("proxy_pass").ok_or_else(|| scope.block.refuse("it has no proxy_pass"))?;
    if pass.arg(0).contains('$') || scope.get("server_name").is_some() {
        return Err(
            pass.refuse("the backend must be fixed; to choose it by name, add a tls-passthrough listener")
        );
    }
    let mut pool = pools::backends(context, pass, pass.arg(0), 0)?;
    pool.connect_timeout = scope.get("proxy_connect_timeout").map(Directive::timeout).transpose()?;
    pool.proxy_protocol = scope.flag("proxy_protocol", false).then_some(ProxyProtocol::V1);

    let protocol = if listen.has("udp") { ListenerProtocol::Udp } else { ListenerProtocol::Tcp };
    Ok(Listener {
        access: access::addresses(scope, false)?,
        idle_timeout: Some(scope.get("proxy_timeout").map_or(Ok(IDLE_TIMEOUT), Directive::timeout)?),
        pool: Some(context.pools.add(pass.arg(0), pool)),
        ..server::listener(protocol, address)
    })
}
