//! Starts nginx and HAProxy as the balancer's baselines, each tuned for one kind of traffic.
//!
//! Both run as one process with one thread. They reuse backend connections without limit, and do none of the
//! optional work that the balancer does by default: no logs, forwarding headers or health checks.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use super::program::{HAPROXY, NGINX, NGINX_STREAM, pinned};
use super::{Server, free_address, temp_dir, write};
use crate::ServerError;
use crate::tls::Issued;

/// Client connections that a baseline accepts.
pub const CONNECTIONS_MAX: usize = 6000;

#[derive(Debug, Clone, Copy)]
pub enum Protocol<'a> {
    Http,
    /// TLS 1.3, with HTTP/1.1 or HTTP/2 chosen by ALPN.
    Https(&'a Issued),
    WebSocket,
    Tcp,
}

/// A proxy in front of one backend.
#[derive(Debug, Clone, Copy)]
pub struct Proxy<'a> {
    pub protocol: Protocol<'a>,
    pub backend: SocketAddr,
    /// Tune for large responses: large buffers in nginx, `splice` in HAProxy.
    pub bulk: bool,
    pub core: Option<u32>,
}

impl Proxy<'_> {
    /// Starts nginx on a free port and waits until it listens.
    pub async fn start_nginx(&self) -> Result<Server, ServerError> {
        let (binary, address, dir) = (NGINX.find()?, free_address()?, temp_dir()?);
        let file = dir.path().join("nginx.conf");
        write(&file, &self.nginx_configuration(address, dir.path())?)?;
        let args = ["-e".into(), "stderr".into(), "-p".into(), dir.path().into(), "-c".into(), file.into()];
        let command = pinned(&binary, args.to_vec(), self.core);
        Server::start_listening("nginx", command, dir, address, &[address]).await
    }

    /// Starts HAProxy on a free port and waits until it listens.
    pub async fn start_haproxy(&self) -> Result<Server, ServerError> {
        let (binary, address, dir) = (HAPROXY.find()?, free_address()?, temp_dir()?);
        let file = dir.path().join("haproxy.cfg");
        write(&file, &self.haproxy_configuration(address, dir.path())?)?;
        let command = pinned(&binary, vec!["-db".into(), "-f".into(), file.into()], self.core);
        Server::start_listening("haproxy", command, dir, address, &[address]).await
    }

    fn nginx_configuration(&self, address: SocketAddr, dir: &Path) -> Result<String, ServerError> {
        let (backend, dir) = (self.backend, dir.display());
        // Backend connections count too, and a TCP proxy has one per client.
        let connections = 2 * CONNECTIONS_MAX;
        let main = format!(
            "daemon off;
master_process off;
pid {dir}/pid;
error_log stderr error;
worker_rlimit_nofile {connections};
events {{ worker_connections {connections}; }}"
        );
        let mut listen = format!("listen {address};");
        let mut headers = "proxy_set_header Connection \"\";";
        match self.protocol {
            Protocol::Http => {}
            Protocol::Https(Issued { cert, key }) => {
                let (cert, key) = (cert.display(), key.display());
                listen = format!(
                    "listen {address} ssl http2; ssl_protocols TLSv1.3; \
                     ssl_certificate {cert}; ssl_certificate_key {key};"
                );
            }
            Protocol::WebSocket => {
                headers = "proxy_set_header Upgrade $http_upgrade; proxy_set_header Connection upgrade;";
            }
            Protocol::Tcp => {
                let module = NGINX_STREAM.find()?;
                let buffer = if self.bulk { "proxy_buffer_size 256k;" } else { "" };
                return Ok(format!(
                    "load_module {};\n{main}\nstream {{ server {{ {listen} proxy_pass {backend}; {buffer} }} }}\n",
                    module.display()
                ));
            }
        }
        let buffers =
            if self.bulk { "proxy_buffering off; proxy_buffer_size 256k; proxy_buffers 4 256k;" } else { "" };
        Ok(format!(
            "{main}
http {{
  access_log off;
  keepalive_requests 1000000000;
  client_body_temp_path {dir}/body;
  proxy_temp_path {dir}/proxy;
  fastcgi_temp_path {dir}/fastcgi;
  uwsgi_temp_path {dir}/uwsgi;
  scgi_temp_path {dir}/scgi;
  proxy_max_temp_file_size 0;
  {buffers}
  upstream backend {{ server {backend}; keepalive 512; keepalive_requests 1000000000; }}
  server {{
    {listen}
    location / {{ proxy_pass http://backend; proxy_http_version 1.1; {headers} }}
  }}
}}
"
        ))
    }

    fn haproxy_configuration(&self, address: SocketAddr, dir: &Path) -> Result<String, ServerError> {
        let mut tls = String::new();
        if let Protocol::Https(Issued { cert, key }) = self.protocol {
            // HAProxy reads the certificate and its key from one file.
            let read = |path| fs::read_to_string(path).map_err(ServerError::io("read the certificate"));
            let pem = dir.join("site.pem");
            write(&pem, &(read(cert)? + &read(key)?))?;
            tls = format!("ssl crt {} ssl-min-ver TLSv1.3 alpn h2,http/1.1", pem.display());
        }
        let mode = match self.protocol {
            Protocol::Tcp => "mode tcp",
            _ => "mode http\n  http-reuse always",
        };
        let (pipes, splice) = if self.bulk {
            ("maxpipes 128\n  tune.pipesize 1048576", "option splice-response")
        } else {
            ("", "")
        };
        Ok(format!(
            "global
  nbthread 1
  maxconn {CONNECTIONS_MAX}
  {pipes}
listen proxy
  bind {address} {tls}
  {mode}
  {splice}
  timeout connect 5s
  timeout client 75s
  timeout server 75s
  server backend {}
",
            self.backend
        ))
    }
}
