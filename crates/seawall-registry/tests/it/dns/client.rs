//! A DNS client.

use std::net::SocketAddr;

use hickory_proto::op::{Edns, Message, Query};
use hickory_proto::rr::{Name, Record};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use crate::harness::HANG;

/// A query for `TYPE NAME`, with EDNS if it has a `size`.
pub(crate) fn query(question: &str, size: Option<u16>) -> Message {
    let (kind, name) = question.split_once(' ').unwrap();
    let mut message = Message::query();
    message.add_query(Query::query(Name::from_ascii(format!("{name}.")).unwrap(), kind.parse().unwrap()));
    message.edns = size.map(|size| Edns::new().set_max_payload(size).clone());
    message
}

/// A socket that accepts datagrams only from `server`.
pub(crate) async fn connect(server: SocketAddr) -> UdpSocket {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    socket.connect(server).await.unwrap();
    socket
}

pub(crate) async fn receive(socket: &UdpSocket) -> Vec<u8> {
    let mut bytes = vec![0; 1 << 16];
    let len = timeout(HANG, socket.recv(&mut bytes)).await.expect("a response").unwrap();
    bytes.truncate(len);
    bytes
}

pub(crate) async fn exchange(server: SocketAddr, query: &Message) -> Vec<u8> {
    let socket = connect(server).await;
    socket.send(&query.to_vec().unwrap()).await.unwrap();
    receive(&socket).await
}

pub(crate) async fn ask(server: SocketAddr, question: &str) -> Message {
    Message::from_vec(&exchange(server, &query(question, Some(4096))).await).unwrap()
}

/// The data of the answers, sorted, or else the response code.
pub(crate) async fn answers(server: SocketAddr, question: &str) -> String {
    let response = ask(server, question).await;
    let mut data: Vec<_> = response.answers.iter().map(|record| record.data.to_string()).collect();
    data.sort();
    if data.is_empty() { format!("{:?}", response.response_code) } else { data.join(", ") }
}

pub(crate) fn describe(record: &Record) -> String {
    format!("{} {} {} {}", record.name, record.ttl, record.record_type(), record.data)
}

pub(crate) async fn send_frames(stream: &mut TcpStream, queries: &[Message]) {
    let frame = |bytes: Vec<u8>| [&(bytes.len() as u16).to_be_bytes()[..], &bytes].concat();
    let frames: Vec<u8> = queries.iter().flat_map(|query| frame(query.to_vec().unwrap())).collect();
    stream.write_all(&frames).await.unwrap();
}

/// `None` if the server has closed the connection.
pub(crate) async fn read_frame(stream: &mut TcpStream) -> Option<Message> {
    let mut bytes = vec![0; timeout(HANG, stream.read_u16()).await.expect("a response").ok()?.into()];
    stream.read_exact(&mut bytes).await.unwrap();
    Some(Message::from_vec(&bytes).unwrap())
}
