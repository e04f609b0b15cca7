//! An HTTP or HTTPS server that receives messages.

use std::path::PathBuf;

use bytes::Bytes;
use http::{Request, Response};
use seawall_net::endpoint::{self, SendError};
use seawall_net::host::{Fault, Host};
use seawall_net::tls::ClientOptions;

use crate::{Failure, is_private_address};

/// A server, with its own connection pool. For a URL from a user, see [`Endpoint::public_only`].
pub struct Endpoint {
    server: endpoint::Endpoint,
    is_public_only: bool,
    is_isolated: bool,
}

impl Endpoint {
    /// The server of `url`, whose path is not used. HTTPS trusts the CAs in `ca_file`, or else the system's.
    ///
    /// # Errors
    /// The URL is not http or https or has a user name, or the CAs cannot be loaded.
    pub fn new(url: &str, ca_file: Option<PathBuf>, host: &Host) -> Result<Endpoint, Fault> {
        let options = ClientOptions { ca_file, ..Default::default() };
        let server = endpoint::Endpoint::new(url, options, host.clock.clone(), host.tasks.clone())?;
        Ok(Endpoint { server, is_public_only: false, is_isolated: host.node().is_isolated })
    }

    /// Makes a request fail for good if the host has a [private address](is_private_address). The check is on the
    /// addresses that the request would use, so a name cannot change in between.
    #[must_use]
    pub fn public_only(self) -> Endpoint {
        Endpoint { is_public_only: true, ..self }
    }

    /// Sends a request whose URI is a path, and returns the response whatever its status; see
    /// [`Failure::check_status`]. It follows no redirect. The caller sets the time limit.
    ///
    /// A body that is longer than 64 KiB, broken or slow is returned as empty: the status has acknowledged the request.
    pub async fn send(&self, request: Request<Bytes>) -> Result<Response<Bytes>, Failure> {
        if self.is_isolated {
            return Err(Failure::permanent("a copy of a backup sends nothing"));
        }

        let failure = |error: SendError| Failure::new(error.outcome, &error.reason);
        let addresses = self.server.addresses().await.map_err(failure)?;
        if self.is_public_only && addresses.iter().any(|address| is_private_address(address.ip())) {
            return Err(Failure::permanent("the host has a private address"));
        }
        self.server.send_to(addresses, request).await.map_err(failure)
    }
}
