//! Connects the responder to a TCP listener.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use bytes::BytesMut;
use seawall_net::dns::{TcpServer, WhenFull};
use seawall_net::tasks::Tasks;
use tokio::net::TcpListener;

use super::message::{Request, Transport};
use super::responder::Responder;

const CONNECTIONS_MAX: usize = 512;

pub(super) fn start(
    listener: std::net::TcpListener,
    responder: Arc<Responder>,
    tasks: Tasks,
) -> io::Result<()> {
    let server = TcpServer {
        listener: TcpListener::from_std(listener)?,
        tasks: tasks.clone(),
        connections_max: CONNECTIONS_MAX,
        when_full: WhenFull::Reject(responder.metrics.connections_rejected.clone()),
    };
    let serving = server.run(move |message: BytesMut, _: IpAddr| {
        let request = Request::decode(&message, Transport::Tcp)?;
        Some(respond(responder.clone(), request))
    });

    tasks.clone().critical("registry dns connections", async move {
        tokio::select! {
            _ = tasks.stopping() => {}
            () = serving => {}
        }
    });
    Ok(())
}

async fn respond(responder: Arc<Responder>, request: Request) -> Vec<u8> {
    responder.in_time(responder.clone().respond(request.clone()), &request).await
}
