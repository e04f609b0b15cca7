//! Runs a real Redis server on its own port, in a temporary directory.

use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Stdio};
use std::time::Duration;

use seawall_testkit::needs;
use tempfile::TempDir;

pub(crate) struct Redis {
    process: Child,
    pub(crate) addr: SocketAddr,
    _dir: TempDir,
}

impl Redis {
    /// Starts the server and waits until it accepts connections.
    pub(crate) fn start(options: &[&str]) -> Redis {
        let dir = tempfile::tempdir().unwrap();
        let addr = seawall_testkit::free_address().unwrap();
        let process = needs::command("redis-server")
            .args(["--port", &addr.port().to_string(), "--bind", "127.0.0.1"])
            .args(["--save", "", "--appendonly", "no"])
            .args(options)
            .current_dir(dir.path())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("redis-server is part of the tests: apt-get install redis-server");
        let mut redis = Redis { process, addr, _dir: dir };
        while TcpStream::connect(addr).is_err() {
            assert!(redis.process.try_wait().unwrap().is_none(), "redis-server exited");
            std::thread::sleep(Duration::from_millis(10));
        }
        redis
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}
