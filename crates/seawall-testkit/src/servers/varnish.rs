//! Starts Debian's Varnish as a shared cache in front of one upstream, with the `PURGE` method. It marks hits with
//! `X-Cache: HIT`. Its worker process exits when the process that the test holds is killed.

use std::net::SocketAddr;

use super::program::VARNISH;
use super::{Server, free_address, temp_dir, write};
use crate::ServerError;

/// Starts it on a free port. The upstream need not be running yet.
pub async fn start(upstream: SocketAddr) -> Result<Server, ServerError> {
    let (binary, address, dir) = (VARNISH.find()?, free_address()?, temp_dir()?);
    let (host, port, file) = (upstream.ip(), upstream.port(), dir.path().join("default.vcl"));
    let vcl = format!(
        r#"vcl 4.1;
backend upstream {{ .host = "{host}"; .port = "{port}"; }}
sub vcl_recv {{
    if (req.url == "/-/ready") {{ return (synth(200)); }}
    if (req.method == "PURGE") {{ return (purge); }}
}}
sub vcl_deliver {{
    if (obj.hits > 0) {{ set resp.http.X-Cache = "HIT"; }}
}}
"#
    );
    write(&file, &vcl)?;
    let options =
        format!("-j none -F -T none -s malloc,8m -p vsl_space=1m -p thread_pool_min=5 -a {address}");
    let paths = ["-n".into(), dir.path().join("work").into(), "-f".into(), file.into()];
    let args = options.split(' ').map(Into::into).chain(paths).collect();
    Server::start("varnish", (binary, args), dir, address, &[address]).await
}
