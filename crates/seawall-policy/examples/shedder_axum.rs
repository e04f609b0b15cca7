//! Load shedding in an axum service: under high load, messages are served and searches are rejected.
//!
//! `cargo run -p seawall-policy --example shedder_axum`
//!
//! The service allows ten concurrent requests. The example starts nine slow ones and then sends one request
//! of each kind. At 90 % load the service rejects searches (P3) and serves messages (P0).

#![expect(clippy::print_stdout, reason = "examples print their output")]
#![expect(
    clippy::disallowed_methods,
    reason = "standalone users of the crate supply their own clock and tasks"
)]

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Router;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::http::header::RETRY_AFTER;
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use seawall_policy::admission::{AdmissionRequest, Chain, ConcurrencyLimit, Parts};
use seawall_policy::inflight::Limit;
use seawall_policy::priority::Priority;
use seawall_policy::shed::{Policy, Shedder};
use seawall_policy::{Mono, Outcome};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

#[derive(Clone)]
struct Admission {
    chain: Arc<Chain>,
    start: Instant,
}

/// Middleware that runs the request if the chain admits it, and otherwise responds with 503.
async fn admit(State(admission): State<Admission>, request: Request, next: Next) -> Response {
    let now = || Mono(admission.start.elapsed().as_nanos() as u64);
    let priority = match request.uri().path() {
        "/search" => Priority::P3,
        _ => Priority::P0,
    };
    // The guard holds the permit and releases it even if this future is cancelled.
    match Chain::admit_to(admission.chain.clone(), &AdmissionRequest::new(priority), now()) {
        Ok(guard) => {
            let response = next.run(request).await;
            let failed = response.status().is_server_error();
            guard.report(if failed { Outcome::Failed } else { Outcome::Success }, now());
            response
        }
        Err(rejection) => {
            (StatusCode::SERVICE_UNAVAILABLE, [(RETRY_AFTER, "1")], rejection.to_string()).into_response()
        }
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> std::io::Result<()> {
    let chain = Chain::new(Parts {
        shed: Some(Shedder::new(Policy::priority_default())),
        places: ConcurrencyLimit::Fixed(Limit::new(10)),
        ..Parts::default()
    });
    let admission = Admission { chain: Arc::new(chain), start: Instant::now() };
    let app = Router::new()
        .route("/message", get(async || "delivered"))
        .route("/search", get(async || "found"))
        .route("/slow", get(async || tokio::time::sleep(Duration::from_millis(500)).await))
        .layer(middleware::from_fn_with_state(admission.clone(), admit));
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let addr = listener.local_addr()?;
    tokio::spawn(async move { axum::serve(listener, app).await });

    println!("idle:  /message {}", get_status(addr, "/message").await?);
    println!("idle:  /search  {}", get_status(addr, "/search").await?);
    for _ in 0..9 {
        tokio::spawn(get_status(addr, "/slow"));
    }
    tokio::time::sleep(Duration::from_millis(100)).await;
    println!("at 90 %: /message {}", get_status(addr, "/message").await?);
    println!("at 90 %: /search  {}", get_status(addr, "/search").await?);
    println!("{:?}", admission.chain.counts());
    Ok(())
}

/// Sends a GET request and returns the response's status line.
async fn get_status(addr: SocketAddr, path: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(addr).await?;
    stream
        .write_all(format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").as_bytes())
        .await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    Ok(response.lines().next().unwrap_or_default().to_owned())
}
