//! Forwarding to recursors. A second registry with the domain `example` is the recursor.

use std::net::SocketAddr;
use std::time::Duration;

use hickory_proto::op::{Message, ResponseCode};
use seawall_registry::dns::DnsConfig;
use serde_json::json;
use tokio::net::{TcpStream, UdpSocket};

use super::client::{answers, ask, describe, exchange, query, read_frame, send_frames};
use super::{check, register, registry_with_dns};
use crate::harness::TestRegistry;

const LONG: Duration = Duration::from_secs(30);

async fn example() -> (TestRegistry, SocketAddr) {
    let config = DnsConfig { domain: "example".into(), node_ttl: LONG, ..DnsConfig::default() };
    let (registry, addr) = registry_with_dns(config).await;
    register(&registry, "db", "127.0.1.1", check("passing")).await;
    register(&registry, "alias", "db.node.example", check("passing")).await;
    (registry, addr)
}

async fn forwarding(to: &[SocketAddr], recursor_timeout: Duration) -> (TestRegistry, SocketAddr) {
    let recursors = to.iter().map(SocketAddr::to_string).collect();
    registry_with_dns(DnsConfig { recursors, recursor_timeout, ..DnsConfig::default() }).await
}

#[tokio::test]
async fn other_names_and_aliases_resolve_at_the_first_recursor_that_answers() {
    let (_example, upstream) = example().await;
    let (_refusing, refusing) = registry_with_dns(DnsConfig::default()).await;
    let (registry, dns) = forwarding(&[refusing, upstream], LONG).await;
    register(&registry, "hosted", "alias.node.example", check("passing")).await;
    register(&registry, "lost", "db.invalid", check("critical")).await;

    for (question, expected) in [
        ("A db.node.example", "127.0.1.1"),
        ("A none.node.example", "NXDomain"),
        ("A db.invalid", "ServFail"),
        ("A lost.node.consul", "db.invalid."),
        ("AXFR example", "NotImp"),
    ] {
        assert_eq!(answers(dns, question).await, expected, "{question}");
    }

    let response = ask(dns, "A web.service.consul").await;
    assert_eq!(
        response.answers.iter().map(describe).collect::<Vec<_>>(),
        [
            "web.service.consul. 0 CNAME alias.node.example.",
            "alias.node.example. 30 CNAME db.node.example.",
            "db.node.example. 30 A 127.0.1.1",
        ]
    );
    assert!(response.metadata.recursion_available);
    assert!(!ask(refusing, "A web.service.consul").await.metadata.recursion_available);
}

#[tokio::test]
async fn reverse_lookup_prefers_the_catalog() {
    let (_example, upstream) = example().await;
    let (registry, dns) = forwarding(&[upstream], LONG).await;
    register(&registry, "own", "127.0.1.2", check("passing")).await;

    assert_eq!(answers(dns, "PTR 1.1.0.127.in-addr.arpa").await, "db.node.dc1.example.");
    assert_eq!(answers(dns, "PTR 2.1.0.127.in-addr.arpa").await, "own.node.dc1.consul.");
}

#[tokio::test]
async fn large_answer_is_truncated_over_udp_and_complete_over_tcp() {
    let (example, upstream) = example().await;
    for host in 1..=40 {
        let service = json!({"Name": "big", "ID": host.to_string(), "Address": format!("127.0.2.{host}")});
        example.register(&service.to_string()).await;
    }
    let (registry, dns) = forwarding(&[upstream], LONG).await;
    register(&registry, "hosted", "big.service.example", check("passing")).await;

    for (question, count) in [("A big.service.example", 40), ("A web.service.consul", 41)] {
        let request = query(question, None);
        let short = Message::from_vec(&exchange(dns, &request).await).unwrap();
        assert!(short.metadata.truncation, "{question}");
        assert_eq!(short.metadata.id, request.metadata.id);
        assert_eq!(ask(dns, question).await.answers.len(), count);

        let mut stream = TcpStream::connect(dns).await.unwrap();
        send_frames(&mut stream, &[request]).await;
        assert_eq!(read_frame(&mut stream).await.unwrap().answers.len(), count);
    }
}

#[tokio::test]
async fn silent_recursors_fail_only_other_names() {
    let silent = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let (registry, dns) = forwarding(&[silent.local_addr().unwrap(); 2], Duration::from_millis(20)).await;

    assert_eq!(answers(dns, "A db.example").await, "ServFail");
    assert_eq!(answers(dns, "A none.service.consul").await, "NXDomain");
    assert_eq!(registry.metric("dns_recursor_failures_total"), 2);
}

#[tokio::test]
async fn response_to_another_query_is_ignored() {
    let recursor = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let (_registry, dns) = forwarding(&[recursor.local_addr().unwrap()], LONG).await;
    let respond = async {
        let mut buffer = [0; 512];
        let (len, client) = recursor.recv_from(&mut buffer).await.unwrap();
        let mut responses = vec![Message::from_vec(&buffer[..len]).unwrap().into_response(); 3];
        responses[0].metadata.id ^= 1;
        responses[1].queries = query("A other.example", None).queries;
        responses[2].metadata.response_code = ResponseCode::NXDomain;
        for response in responses {
            recursor.send_to(&response.to_vec().unwrap(), client).await.unwrap();
        }
    };
    assert_eq!(tokio::join!(answers(dns, "A db.example"), respond).0, "NXDomain");
}
