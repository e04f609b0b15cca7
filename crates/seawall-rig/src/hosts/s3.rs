//! SeaweedFS on a host, as an S3 service with TLS that checks signatures.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::{fs, io};

use serde_json::json;

use super::host::spawn;
use super::{Authority, Certificate, Host, RigError, wait_until};
use crate::fault::process::{Process, free_ports};

/// A server with one bucket, and its log in `weed.stderr` in the host's directory. Dropping it kills it.
pub struct S3 {
    host: Host,
    ports: Vec<u16>,
    binary: OsString,
    args: Vec<OsString>,
    /// `None` while it is stopped.
    process: Option<Process>,
    outages: usize,
}

impl S3 {
    pub const BUCKET: &str = "backups";
    /// `ACCESS_KEY_ID:SECRET_ACCESS_KEY`.
    pub const CREDENTIALS: &str = "test-access-key:test-secret-key";
    /// The number of ports that a server needs. The first is S3's, and the second is S3's with TLS.
    pub const PORTS: usize = 9;

    /// Starts the program that `SEAWALL_WEED` names, or else `weed`, and waits until it stores objects.
    pub fn create(host: &Host) -> Result<S3, RigError> {
        let binary = std::env::var_os("SEAWALL_WEED").unwrap_or_else(|| "weed".into());
        if !host.command(&binary).arg("version").output().is_ok_and(|output| output.status.success()) {
            let advice = "SeaweedFS is not installed; put weed in PATH, or name it in SEAWALL_WEED";
            return Err(RigError::Invalid(advice.to_owned()));
        }
        let certificate =
            Authority::create(&host.dir().join("s3-ca.pem"))?.issue(&[host.name()], host.dir())?;
        // The host has ports of its own, but the server names files in /tmp after them.
        let ports = free_ports(S3::PORTS).map_err(RigError::io("find free ports"))?;
        let args = S3::server_args(host.dir(), "0.0.0.0", &ports, &certificate);
        let args = args.map_err(RigError::io("configure SeaweedFS"))?;
        let mut server = S3 { host: host.clone(), ports, binary, args, process: None, outages: 0 };
        server.start()?;
        Ok(server)
    }

    /// Starts it with its objects, killing it first if it runs, and waits until it stores new ones.
    fn start(&mut self) -> Result<(), RigError> {
        self.kill();
        let host = &self.host;
        let process =
            self.process.insert(spawn("weed", host.command(&self.binary).args(&self.args), host.dir())?);
        let credentials = S3::CREDENTIALS;
        let bucket = format!("http://127.0.0.1:{}/{}", self.ports[0], S3::BUCKET);
        let put = format!(
            "curl --silent --fail --noproxy '*' --max-time 20 --aws-sigv4 aws:amz:us-east-1:s3 --user {credentials} \
             --header 'x-amz-content-sha256: UNSIGNED-PAYLOAD' -X PUT {bucket}"
        );
        wait_until("SeaweedFS stores an object", || {
            process.check_alive()?;
            Ok(host.run(&format!("sleep 0.5; {put} || true; {put}/ready -d yes")).is_ok())
        })
    }

    /// Kills it. It starts again when the last of overlapping outages ends.
    pub fn begin_outage(&mut self) {
        self.outages += 1;
        self.kill();
    }

    pub fn end_outage(&mut self) -> Result<(), RigError> {
        self.outages = self.outages.saturating_sub(1);
        if self.outages == 0 { self.start() } else { Ok(()) }
    }

    fn kill(&mut self) {
        self.process = None;
        S3::remove_sockets(&self.ports);
    }

    #[must_use]
    pub fn endpoint(&self) -> String {
        format!("https://{}:{}", self.host.name(), self.ports[1])
    }

    #[must_use]
    pub fn ca_file(&self) -> PathBuf {
        self.host.dir().join("s3-ca.pem")
    }

    /// Writes the server's identities to `dir`, and returns the arguments of a `weed` that keeps its data there.
    pub fn server_args(
        dir: &Path,
        bind: &str,
        ports: &[u16],
        tls: &Certificate,
    ) -> io::Result<Vec<OsString>> {
        let (id, secret) = S3::CREDENTIALS.split_once(':').unwrap_or_default();
        let identity = json!({"name": "test", "credentials": [{"accessKey": id, "secretKey": secret}], "actions": ["Admin"]});
        fs::write(dir.join("s3.json"), json!({ "identities": [identity] }).to_string())?;
        let fixed = format!(
            "server -s3 -ip=127.0.0.1 -ip.bind={bind} -master.telemetry=false -master.peers=none \
             -s3.port.iceberg=0 -master.volumeSizeLimitMB=256 -volume.max=100 -volume.minFreeSpace=0"
        );
        let mut args: Vec<OsString> = fixed.split(' ').map(Into::into).collect();
        let listeners = "s3.port s3.port.https s3.port.grpc master.port master.port.grpc volume.port volume.port.grpc \
                         filer.port filer.port.grpc";
        args.extend(listeners.split(' ').zip(ports).map(|(name, port)| format!("-{name}={port}").into()));
        let paths = [
            ("dir", dir.to_owned()),
            ("s3.config", dir.join("s3.json")),
            ("s3.cert.file", tls.cert_file.clone()),
            ("s3.key.file", tls.key_file.clone()),
            ("s3.localSocket", dir.join("s3.sock")),
            ("filer.localSocket", dir.join("filer.sock")),
        ];
        args.extend(paths.iter().map(|(name, path)| format!("-{name}={}", path.display()).into()));
        Ok(args)
    }

    /// A server creates these sockets outside its directory, and no flag moves them.
    pub fn remove_sockets(ports: &[u16]) {
        for (service, index) in [("s3", 2), ("master", 4), ("volume", 6), ("filer", 8)] {
            drop(fs::remove_file(format!("/tmp/seaweedfs-{service}-grpc-{}.sock", ports[index])));
        }
    }
}

impl Drop for S3 {
    fn drop(&mut self) {
        self.kill();
    }
}
