//! The application that drills deploy, as `seawall drill stub`, so that they need no interpreter.

use std::io;
use std::net::SocketAddr;
use std::os::unix::process::parent_id;
use std::path::Path;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// Distinguishes a drill's requests from health checks.
pub(super) const USER_AGENT: &str = "seawall-drill";

/// Further connections wait in the listen backlog.
const CONNECTIONS_MAX: usize = 512;
const HEAD_BYTES_MAX: u64 = 16_384;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const PARENT_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The value of `command` in an `[app]` section.
pub(super) fn command(binary: &Path, status: u16) -> toml::Value {
    vec![
        binary.to_string_lossy().into_owned(),
        "drill".to_owned(),
        "stub".to_owned(),
        format!("--status={status}"),
    ]
    .into()
}

/// Responds to a drill's requests with `status`, and to all others with 200. Blocks until its parent has exited, so that
/// a drill that is killed leaves none running.
pub fn serve(address: SocketAddr, status: u16) -> io::Result<()> {
    crate::block_on(accept(address, status))?
}

async fn accept(address: SocketAddr, status: u16) -> io::Result<()> {
    let parent = parent_id();
    let listener = TcpListener::bind(address).await?;

    let mut connections = JoinSet::new();
    while parent_id() == parent {
        tokio::select! {
            Ok((stream, _)) = listener.accept(), if connections.len() < CONNECTIONS_MAX => {
                connections.spawn(timeout(REQUEST_TIMEOUT, respond(stream, status)));
            }
            Some(_) = connections.join_next() => {}
            () = sleep(PARENT_CHECK_INTERVAL) => {}
        }
    }
    Ok(())
}

async fn respond(mut stream: TcpStream, status: u16) -> io::Result<()> {
    let mut head = BufReader::new((&mut stream).take(HEAD_BYTES_MAX)).lines();
    let mut is_drill = false;
    while let Some(line) = head.next_line().await?.filter(|line| !line.is_empty()) {
        is_drill |= line.ends_with(USER_AGENT);
    }

    let status = if is_drill { status } else { 200 };
    let response = format!("HTTP/1.1 {status} Stub\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
    stream.write_all(response.as_bytes()).await
}
