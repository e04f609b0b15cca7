//! Says in plain words why a certificate or a handshake was refused.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::{ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::{AlertDescription, CertificateError, Error};
use seawall_policy::Wall;

use super::{Certificate, NodeFiles, PROVIDER, TlsError, pem};

/// Verifies a node's own certificate as its peers will, so that the error appears on the machine that has the fault.
pub(super) fn own_certificate(
    certificate: &Certificate,
    files: &NodeFiles,
    name: &ServerName<'_>,
    now: Wall,
) -> Result<(), TlsError> {
    let roots = Arc::new(pem::roots(&files.ca_file)?);
    let unusable = |error| TlsError::new(files.ca_file.display(), error);
    let as_server = WebPkiServerVerifier::builder_with_provider(roots.clone(), PROVIDER.clone());
    let as_client = WebPkiClientVerifier::builder_with_provider(roots, PROVIDER.clone());
    let (as_server, as_client) = (as_server.build().map_err(unusable)?, as_client.build().map_err(unusable)?);
    let now = UnixTime::since_unix_epoch(Duration::from_millis(u64::try_from(now.0).unwrap_or(0)));
    let certified = certificate.certified();
    let leaf = &certified.cert[0];
    let intermediates = &certified.cert[1..];
    as_server
        .verify_server_cert(leaf, intermediates, name, &[], now)
        .and_then(|_| as_client.verify_client_cert(leaf, intermediates, now))
        .map(drop)
        .map_err(|error| {
            let (cause, ca) = (describe(&error), files.ca_file.display());
            let fix = format!("use a current one from the CA in {ca} with the name {}", files.peer_name);
            TlsError::new(files.cert_file.display(), format!("{cause}; {fix}"))
        })
}

/// Rewords an I/O error that TLS caused. Other errors are returned as they are.
#[must_use]
pub fn explain(error: io::Error) -> io::Error {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        Some(cause) => io::Error::new(error.kind(), format!("TLS: {}", describe(cause))),
        None => error,
    }
}

fn describe(error: &Error) -> String {
    use {AlertDescription as Alert, CertificateError as Invalid};
    let text = match error {
        Error::InvalidCertificate(invalid) => match invalid {
            Invalid::Expired | Invalid::ExpiredContext { .. } => "the certificate has expired",
            Invalid::NotValidYet | Invalid::NotValidYetContext { .. } => {
                "the certificate is not valid yet (check the clocks)"
            }
            // A foreign CA with the name of a trusted one shows as a bad signature.
            Invalid::UnknownIssuer | Invalid::BadSignature => "the certificate is from an unknown CA",
            Invalid::NotValidForNameContext { expected, .. } => {
                return format!("the certificate is not valid for the host name {}", expected.to_str());
            }
            Invalid::InvalidPurpose | Invalid::InvalidPurposeContext { .. } => {
                "the certificate's extended key usage lacks serverAuth or clientAuth"
            }
            other => return format!("the certificate is invalid: {other}"),
        },
        Error::AlertReceived(Alert::CertificateExpired) => {
            "the other side refused our certificate because it has expired"
        }
        Error::AlertReceived(Alert::UnknownCA | Alert::DecryptError) => {
            "the other side refused our certificate because it is from an unknown CA"
        }
        Error::AlertReceived(Alert::BadCertificate | Alert::CertificateUnknown) => {
            "the other side refused our certificate"
        }
        Error::InvalidMessage(_) => "the other side does not speak TLS",
        other => return other.to_string(),
    };
    text.to_owned()
}
