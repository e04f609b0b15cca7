//! TLS to clients and to backends.

use std::path::PathBuf;

use seawall_net::tls::Version;

use super::Context;
use super::directive::Refused;
use super::request::Request;
use super::scope::Scope;
use crate::config::{Certificate, ClientAuth, Config, Listener, PoolTls};

/// `servers` starts with the default server, which decides what precedes the server name.
pub(super) fn configure(context: &Context<'_>, servers: &[&Scope<'_>], listener: &mut Listener) {
    let Some(default) = servers.first() else { return };
    listener.strict_sni = default.flag("ssl_reject_handshake", false);
    listener.tls_versions = versions(default);
    for scope in servers.iter().filter(|scope| versions(scope) != listener.tls_versions) {
        if let Some(directive) = scope.get("ssl_protocols") {
            directive.differs("the default server's versions apply to the whole listener");
        }
    }

    let accepting = servers.iter().filter(|scope| !scope.flag("ssl_reject_handshake", false));
    let mut policies = accepting.map(|scope| client_policy(context, scope));
    if let Some(first) = policies.next()
        && policies.all(|other| other == first)
    {
        (listener.client_auth, listener.client_ca_file) = first.unzip();
    }
}

fn versions(scope: &Scope<'_>) -> Option<Vec<Version>> {
    let directive = scope.get("ssl_protocols")?;
    let known = [("TLSv1.2", Version::Tls12), ("TLSv1.3", Version::Tls13)];
    let versions: Vec<Version> =
        known.into_iter().filter(|(name, _)| directive.has(name)).map(|(_, version)| version).collect();
    if versions.len() < directive.args.len() {
        directive.differs("versions before TLS 1.2 are not offered");
    }
    (versions.len() == 1).then_some(versions)
}

fn client_policy(context: &Context<'_>, scope: &Scope<'_>) -> Option<(ClientAuth, PathBuf)> {
    let mode = match scope.value("ssl_verify_client")? {
        "on" => ClientAuth::Required,
        "optional" => ClientAuth::Optional,
        _ => return None,
    };
    Some((mode, context.config_dir.join(scope.value("ssl_client_certificate")?)))
}

/// Refuses a server whose listener admits clients that it would not.
pub(super) fn require_same_clients(
    context: &Context<'_>,
    scope: &Scope<'_>,
    listener: &Listener,
) -> Result<(), Refused> {
    if let Some(reject) = scope.enabled("ssl_reject_handshake") {
        reject.differs("a host that gets through the handshake is refused with 403");
        return Err(Refused);
    }

    match scope.enabled("ssl_verify_client") {
        Some(verify) if client_policy(context, scope).is_none() => {
            Err(verify.refuse("it needs on or optional, and ssl_client_certificate"))
        }
        Some(verify) if listener.client_auth.is_none() => {
            Err(verify
                .refuse("all servers of a listener must verify clients alike; give this one its own port"))
        }
        _ => Ok(()),
    }
}

pub(super) fn add_certificates(context: &Context<'_>, servers: &[&Scope<'_>], config: &mut Config) {
    for scope in servers {
        for (cert, key) in
            scope.all(&["ssl_certificate"]).into_iter().zip(scope.all(&["ssl_certificate_key"]))
        {
            if cert.arg(0).contains(['$', ':']) || key.arg(0).contains(['$', ':']) {
                cert.refuse("the certificate and its key must be fixed files");
                continue;
            }

            let certificate = Certificate {
                cert_file: context.config_dir.join(cert.arg(0)),
                key_file: Some(context.config_dir.join(key.arg(0))),
            };
            if !config.certificate.contains(&certificate) {
                config.certificate.push(certificate);
            }
        }
    }
}

/// nginx does not verify a backend by default.
pub(super) fn to_backend(request: &Request<'_>, module: &str, authority: &str) -> Result<PoolTls, Refused> {
    let value = |name: &str| -> Result<Option<String>, Refused> {
        let Some(directive) = request.scope.get(&format!("{module}_ssl_{name}")) else { return Ok(None) };
        let text = request.site.fill_in(&request.variables.require(directive, directive.arg(0))?);
        if text.contains(['{', '\n']) { Err(directive.invalid()) } else { Ok(Some(text)) }
    };
    let file = |name: &str| -> Result<Option<PathBuf>, Refused> {
        Ok(value(name)?.map(|path| request.site.context.config_dir.join(path)))
    };

    let verifies = request.scope.flag(&format!("{module}_ssl_verify"), false);
    // Without a port it may be an upstream, whose name nginx verifies instead of each server's.
    let default_name = (verifies && !authority.contains(':')).then(|| authority.to_owned());
    let name = value("name")?.and_then(|name| name.split(':').next().map(str::to_owned));
    Ok(PoolTls {
        ca_file: file("trusted_certificate")?.filter(|_| verifies),
        server_name: name.or(default_name),
        cert_file: file("certificate")?,
        key_file: file("certificate_key")?,
        insecure_skip_verify: !verifies,
    })
}
