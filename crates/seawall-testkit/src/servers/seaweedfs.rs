//! Starts SeaweedFS as an S3 service that checks signatures.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use seawall_rig::fault::process::free_ports;
use seawall_rig::hosts::{Certificate, S3};

use super::program::Program;
use super::{Server, temp_dir, wait_until, write};
use crate::ServerError;
use crate::tls::Authority;

const WEED: Program = Program { name: "weed" };
/// The bucket that exists.
pub const BUCKET: &str = S3::BUCKET;
/// `ACCESS_KEY_ID:SECRET_ACCESS_KEY`.
pub const CREDENTIALS: &str = S3::CREDENTIALS;

/// A running SeaweedFS. Dropping it kills it.
pub struct SeaweedFs {
    server: Server,
    tls_port: u16,
    authority: Authority,
    credentials_file: PathBuf,
    ports: Vec<u16>,
}

impl SeaweedFs {
    /// # Panics
    /// If it does not start.
    pub async fn start() -> SeaweedFs {
        SeaweedFs::try_start().await.expect("start SeaweedFS")
    }

    async fn try_start() -> Result<SeaweedFs, ServerError> {
        let binary = WEED.find()?;
        let (dir, authority) = (temp_dir()?, Authority::new());
        let ports = free_ports(S3::PORTS).map_err(ServerError::io("find free ports"))?;
        let credentials_file = dir.path().join("credentials");
        write(&credentials_file, CREDENTIALS)?;
        let issued = authority.issue(&["localhost", "127.0.0.1"]);
        let certificate = Certificate { cert_file: issued.cert, key_file: issued.key };
        let args = S3::server_args(dir.path(), "127.0.0.1", &ports, &certificate);
        let args = args.map_err(ServerError::io("configure SeaweedFS"))?;
        let [address, tls] = [ports[0], ports[1]].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let mut server =
            Server::start_listening("weed", (binary, args), dir, address, &[address, tls]).await?;
        // The first object also waits for the volumes.
        let is_writable = || async {
            curl(address, "", &["-X", "PUT"]);
            curl(address, "/ready", &["-X", "PUT", "-d", "yes"]).is_some()
        };
        wait_until(&mut server.process, "write to SeaweedFS", is_writable).await?;
        Ok(SeaweedFs { server, tls_port: tls.port(), authority, credentials_file, ports })
    }

    /// The address without TLS.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.server.address()
    }

    /// The URL with TLS, whose certificate is from [`SeaweedFs::ca_file`].
    #[must_use]
    pub fn tls_endpoint(&self) -> String {
        format!("https://localhost:{}", self.tls_port)
    }

    #[must_use]
    pub fn ca_file(&self) -> &Path {
        self.authority.ca_file()
    }

    /// A file with [`CREDENTIALS`].
    #[must_use]
    pub fn credentials_file(&self) -> &Path {
        &self.credentials_file
    }

    /// The response headers of an object in [`BUCKET`], as another client sees them.
    #[must_use]
    pub fn head(&self, key: &str) -> Option<String> {
        curl(self.address(), &format!("/{key}"), &["--head"])
    }
}

impl Drop for SeaweedFs {
    fn drop(&mut self) {
        S3::remove_sockets(&self.ports);
    }
}

fn curl(address: SocketAddr, path: &str, args: &[&str]) -> Option<String> {
    let mut command = Command::new("curl");
    command.args([
        "--silent",
        "--fail",
        "--max-time",
        "20",
        "--aws-sigv4",
        "aws:amz:us-east-1:s3",
        "--user",
        CREDENTIALS,
    ]);
    command.args(["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]).args(args);
    let output = command.arg(format!("http://{address}/{BUCKET}{path}")).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}
