//! Starts Debian's nginx with the nchan module: one channel, subscribers at `/sub` and publishers at `/pub`.
//!
//! It runs as one process, as in [`super::nginx`], with access logs off. nchan buffers messages in memory, so
//! a slow subscriber misses none.

use std::net::SocketAddr;
use std::path::Path;

use super::program::{NCHAN, NGINX, pinned};
use super::{Server, free_address, temp_dir, write};
use crate::ServerError;

/// Starts it on a free port, pinned to `core` if given.
pub async fn start(core: Option<u32>) -> Result<Server, ServerError> {
    let binary = NGINX.find()?;
    let module = NCHAN.find()?;
    let address = free_address()?;
    let dir = temp_dir()?;
    let file = dir.path().join("nginx.conf");
    write(&file, &configuration(&module, address, dir.path()))?;
    let args = ["-e".into(), "stderr".into(), "-p".into(), dir.path().into(), "-c".into(), file.into()];
    Server::start("nchan", pinned(&binary, args.to_vec(), core), dir, address, &[address]).await
}

fn configuration(module: &Path, address: SocketAddr, dir: &Path) -> String {
    let (module, dir) = (module.display(), dir.display());
    format!(
        "load_module {module};
daemon off;
master_process off;
pid {dir}/pid;
error_log stderr error;
events {{ worker_connections 32768; }}
http {{
  access_log off;
  keepalive_requests 1000000000;
  keepalive_timeout 1h;
  client_body_temp_path {dir}/body;
  proxy_temp_path {dir}/proxy;
  fastcgi_temp_path {dir}/fastcgi;
  uwsgi_temp_path {dir}/uwsgi;
  scgi_temp_path {dir}/scgi;
  nchan_shared_memory_size 256M;
  nchan_message_buffer_length 4096;
  nchan_message_timeout 1m;
  server {{
    listen {address} backlog=1024;
    location = /-/ready {{ return 200; }}
    location = /pub {{ nchan_publisher; nchan_channel_id bench; }}
    location = /sub {{ nchan_subscriber websocket; nchan_channel_id bench; nchan_subscriber_first_message newest; }}
  }}
}}
"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn publishers_and_subscribers_share_one_channel() {
        let module = Path::new("/m/nchan.so");
        let text = configuration(module, "127.0.0.1:80".parse().unwrap(), Path::new("/tmp/x"));
        assert!(text.starts_with("load_module /m/nchan.so;"), "{text}");
        assert_eq!(text.matches("nchan_channel_id bench;").count(), 2);
    }
}
