//! A minimal scriptable HTTP server.

use std::net::SocketAddr;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

/// The status line, optionally followed by header lines, and the body.
pub type MockResponse = (String, String);

pub fn mock_response(status: &str, body: &str) -> MockResponse {
    (status.to_owned(), body.to_owned())
}

/// An HTTP server that passes each request, head and body as one string, to a handler.
pub struct Server {
    pub address: SocketAddr,
    _tasks: JoinSet<()>,
}

impl Server {
    pub async fn start<F, A>(handler: F) -> Server
    where
        F: Fn(String) -> A + Clone + Send + Sync + 'static,
        A: Future<Output = MockResponse> + Send + 'static,
    {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("a bound address");
        let mut tasks = JoinSet::new();
        tasks.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                connections.spawn(serve(stream, handler.clone()));
            }
        });
        Server { address, _tasks: tasks }
    }
}

async fn serve<F, A>(mut stream: TcpStream, handler: F)
where
    F: Fn(String) -> A,
    A: Future<Output = MockResponse>,
{
    let mut received = Vec::new();
    let mut buffer = [0; 4096];
    loop {
        while let Some(end) = received.windows(4).position(|w| w == b"\r\n\r\n") {
            let head = String::from_utf8_lossy(&received[..end]).to_lowercase();
            let length = head.lines().find_map(|line| line.strip_prefix("content-length:"));
            let request_len = end + 4 + length.map_or(0, |n| n.trim().parse().expect("a numeric length"));
            if received.len() < request_len {
                break;
            }
            let request = String::from_utf8_lossy(&received[..request_len]).into_owned();
            received.drain(..request_len);
            let (status, body) = handler(request).await;
            let reply = format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
            if stream.write_all(reply.as_bytes()).await.is_err() {
                return;
            }
        }
        match stream.read(&mut buffer).await {
            Ok(n) if n > 0 => received.extend_from_slice(&buffer[..n]),
            _ => return,
        }
    }
}
