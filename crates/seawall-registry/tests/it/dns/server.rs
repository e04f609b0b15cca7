//! The protocol, its limits and the ports, over a catalog that the test controls.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use async_trait::async_trait;
use hickory_proto::op::{Message, MessageType, OpCode, ResponseCode};
use hickory_proto::rr::DNSClass;
use proptest::prelude::*;
use proptest::test_runner::TestRunner;
use seawall_net::host::Host;
use seawall_net::listeners::{Exposure, Listeners};
use seawall_registry::dns::{self, DnsConfig, Listen, REGISTRY_KEY};
use seawall_registry::lookup::{Execution, Lookup, LookupError, Owner};
use seawall_registry::machine::catalog::InstanceView;
use seawall_registry::machine::{Node, Shared};
use seawall_registry::{Config, StartError};
use seawall_testkit::needs;
use seawall_testkit::wait::eventually;
use serde_json::json;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;

use super::client::{answers, ask, connect, exchange, query, read_frame, receive, send_frames};
use super::on_any_port;
use crate::harness::HANG;

/// The service `N` has N instances, `slow` waits for a permit, and `unknown` fails.
struct Catalog(Semaphore);

fn instance(number: usize) -> InstanceView {
    let node = json!({"name": format!("node-{number}"), "id": "", "datacenter": "dc1", "tagged": {}, "meta": {},
        "address": format!("10.0.{}.{}", number / 256, number % 256), "created": 1, "modified": 1});
    let service = json!({"id": "s", "name": "s", "tags": [], "address": "", "port": 80, "socket_path": "", "meta": {},
        "tagged": {}, "weights": {"passing": 1, "warning": 1}, "enable_tag_override": false, "kind": "",
        "created": 1, "modified": 1});
    let (node, service) = (serde_json::from_value(node).unwrap(), serde_json::from_value(service).unwrap());
    InstanceView { node, service, checks: Vec::new() }
}

#[async_trait]
impl Lookup for Catalog {
    async fn instances(&self, _: &str, service: &str) -> Result<Vec<InstanceView>, LookupError> {
        match service {
            "slow" => Ok(self.0.acquire().await.map(|_| vec![instance(1)]).unwrap()),
            "unknown" => Err(LookupError::Unavailable("No cluster leader".into())),
            count => Ok((0..count.parse().unwrap_or(0).min(4000)).map(instance).collect()),
        }
    }

    fn service_index(&self, _: &str, _: &str) -> Option<u64> {
        Some(1)
    }

    async fn node(&self, _: &str, _: &str) -> Result<Option<Shared<Node>>, LookupError> {
        Ok(Some(instance(1).node))
    }

    async fn owner(&self, _: IpAddr) -> Result<Option<Owner>, LookupError> {
        Ok(Some(Owner::Node("node-1".into())))
    }

    async fn execute(&self, _: &str, _: &str) -> Result<Option<Execution>, LookupError> {
        Ok(None)
    }
}

fn start(config: &Config, host: &Host) -> Result<Option<SocketAddr>, StartError> {
    let endpoint = dns::start(REGISTRY_KEY, config, Arc::new(Catalog(Semaphore::new(0))), host)?;
    Ok(endpoint.map(|endpoint| endpoint.addr))
}

fn serve() -> (SocketAddr, Arc<Catalog>) {
    let (host, catalog) = (seawall_testkit::host("registry"), Arc::new(Catalog(Semaphore::new(0))));
    let endpoint = dns::start(REGISTRY_KEY, &on_any_port(DnsConfig::default()), catalog.clone(), &host);
    (endpoint.unwrap().unwrap().addr, catalog)
}

fn listening_on(addr: &str) -> Config {
    let listen = Listen::Address(addr.parse().unwrap());
    Config { dns: DnsConfig { listen, ..DnsConfig::default() }, ..Config::default() }
}

#[tokio::test]
async fn udp_response_fills_the_clients_size_and_says_that_it_is_truncated() {
    let (server, _) = serve();
    for (size, limit) in [(None, 512), (Some(100), 512), (Some(1232), 1232), (Some(65_000), 8192)] {
        for kind in ["A", "SRV"] {
            let bytes = exchange(server, &query(&format!("{kind} 600.service.consul"), size)).await;
            assert!((limit - 64..=limit).contains(&bytes.len()), "{kind} {size:?}: {}", bytes.len());
            let response = Message::from_vec(&bytes).unwrap();
            assert!(response.truncation && response.edns.is_some() == size.is_some());
            assert_eq!(response.additionals.len(), if kind == "SRV" { response.answers.len() } else { 0 });
        }
    }
    assert!(!ask(server, "A 200.service.consul").await.truncation);
}

#[tokio::test]
async fn tcp_response_has_every_record_that_fits_into_64_kib() {
    let mut stream = TcpStream::connect(serve().0).await.unwrap();
    for (question, counts) in [("A 4000", 4000..=4000), ("SRV 600", 600..=600), ("SRV 4000", 700..=1000)] {
        send_frames(&mut stream, &[query(&format!("{question}.service.consul"), None)]).await;
        let response = read_frame(&mut stream).await.unwrap();
        let distinct: BTreeSet<_> = response.answers.iter().map(|record| record.data.to_string()).collect();
        assert!(counts.contains(&distinct.len()) && !response.truncation, "{question}: {}", distinct.len());
        for (answer, address) in response.answers.iter().zip(&response.additionals) {
            assert!(answer.data.to_string().ends_with(&address.name.to_string()));
        }
    }
}

#[tokio::test]
async fn every_instance_comes_first_sometimes() {
    let (server, mut first) = (serve().0, BTreeSet::new());
    for _ in 0..200 {
        first.insert(ask(server, "A 6.service.consul").await.answers[0].data.to_string());
    }
    assert_eq!(first.len(), 6);
}

#[tokio::test]
async fn errors_have_their_response_codes() {
    let (server, _) = serve();
    type Change = fn(&mut Message);
    let cases: [(Change, ResponseCode); 7] = [
        (|m| m.queries.clear(), ResponseCode::FormErr),
        (|m| m.queries.push(m.queries[0].clone()), ResponseCode::FormErr),
        (|m| m.metadata.op_code = OpCode::Update, ResponseCode::NotImp),
        (|m| m.queries = query("AXFR consul", None).queries, ResponseCode::NotImp),
        (|m| _ = m.edns.as_mut().unwrap().set_version(1), ResponseCode::BADVERS),
        (|m| m.queries[0].query_class = DNSClass::CH, ResponseCode::Refused),
        (|m| m.queries = query("A unknown.service.consul", None).queries, ResponseCode::ServFail),
    ];
    for (change, code) in cases {
        let mut message = query("A 1.service.consul", Some(512));
        change(&mut message);
        let response = Message::from_vec(&exchange(server, &message).await).unwrap();
        let found = (response.id, u16::from(response.response_code), response.answers.len());
        assert_eq!(found, (message.id, code.into(), 0), "{code:?}");
    }
}

#[tokio::test]
async fn slow_lookup_delays_no_other_query() {
    let ((server, catalog), name) = (serve(), |response: Message| response.queries[0].name.to_string());
    let queries = ["A slow.service.consul", "A 1.service.consul"].map(|question| query(question, None));
    let (socket, mut stream) = (connect(server).await, TcpStream::connect(server).await.unwrap());
    for query in &queries {
        socket.send(&query.to_vec().unwrap()).await.unwrap();
    }
    send_frames(&mut stream, &queries).await;
    // Pending queries are still answered after the client has closed its side.
    stream.shutdown().await.unwrap();
    for expected in ["1.service.consul.", "slow.service.consul."] {
        assert_eq!(name(Message::from_vec(&receive(&socket).await).unwrap()), expected);
        assert_eq!(name(read_frame(&mut stream).await.unwrap()), expected);
        catalog.0.add_permits(2);
    }
    assert!(read_frame(&mut stream).await.is_none());
}

#[tokio::test]
async fn silent_lookup_and_silent_client_time_out() {
    let (server, _catalog) = serve();
    let mut stream = TcpStream::connect(server).await.unwrap();
    stream.write_all(&[0, 30, 1]).await.unwrap();
    assert_eq!(answers(server, "A slow.service.consul").await, "ServFail");
    assert!(read_frame(&mut stream).await.is_none());
}

#[tokio::test]
async fn connections_beyond_the_limit_are_closed() {
    let host = seawall_testkit::host("registry");
    let server = start(&on_any_port(DnsConfig::default()), &host).unwrap().unwrap();
    let mut streams = Vec::new();
    while !host.metrics.encode().contains("dns_connections_rejected_total 1") {
        assert!(streams.len() < 2000, "no connection was rejected");
        let mut stream = TcpStream::connect(server).await.unwrap();
        send_frames(&mut stream, &[query("A 1.service.consul", None)]).await;
        streams.push((read_frame(&mut stream).await, stream));
    }
    assert!(streams.len() > 256 && streams.pop().unwrap().0.is_none());
    assert_eq!(answers(server, "A 1.service.consul").await, "10.0.0.0");
    drop(streams);
    eventually("the connections have ended", async || host.tasks.connections() == 0).await;
}

#[tokio::test]
async fn query_sent_during_a_restart_is_answered() {
    let (config, first) = (on_any_port(DnsConfig::default()), seawall_testkit::host("registry"));
    let server = start(&config, &first).unwrap().unwrap();
    first.tasks.stop(HANG);
    tokio::task::yield_now().await;
    let socket = connect(server).await;
    socket.send(&query("A 1.service.consul", None).to_vec().unwrap()).await.unwrap();
    let second = Host { listeners: first.listeners.clone(), ..seawall_testkit::host("registry") };
    assert_eq!(start(&config, &second).unwrap(), Some(server));
    assert_eq!(Message::from_vec(&receive(&socket).await).unwrap().answers.len(), 1);
}

#[test]
fn default_port_is_optional_and_a_wildcard_responds_from_the_address_asked() {
    needs!(HOSTS);
    let [machine] = seawall_testkit::hosts::network(["dns"]);
    let test = async {
        let host = || seawall_testkit::host("registry");
        let (first, default) = (host(), "127.0.0.1:8600".parse().ok());
        assert_eq!(start(&Config::default(), &first).unwrap(), default);
        assert_eq!(start(&Config::default(), &host()).unwrap(), None);
        let taken = start(&listening_on("127.0.0.1:8600"), &host()).unwrap_err().to_string();
        assert!(taken.starts_with("registry.dns.listen: 127.0.0.1:8600 is taken"), "{taken}");

        let wildcard = listening_on("0.0.0.0:53");
        assert!(start(&wildcard, &host()).unwrap_err().to_string().contains("exposure.insecure"));
        let listeners = Listeners::new(Exposure { insecure: true, ..Exposure::default() });
        start(&wildcard, &Host { listeners, ..host() }).unwrap();
        for ip in [machine.ip(), [127, 0, 0, 1].into()] {
            assert_eq!(answers((ip, 53).into(), "A 1.service.consul").await, "10.0.0.0");
        }
    };
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    machine.enter(|| runtime().block_on(test)).unwrap();
}

/// Valid queries with a few bytes changed or cut off, and noise.
fn datagrams() -> impl Strategy<Value = Vec<u8>> {
    let name = "(([a-z_]{1,63}|_tcp|7|90|0a000001)\\.){0,3}((service|node|addr|query)\\.)?(dc1\\.)?(consul|in-addr\\.arpa)";
    let kind = "A|AAAA|SRV|ANY|TXT|PTR|SOA|NS|MX";
    let changes = prop::collection::vec(any::<(prop::sample::Index, u8)>(), 0..3);
    let changed = (kind, name, any::<Option<u16>>(), changes, 0..2000_usize).prop_map(
        |(kind, name, size, changes, len)| {
            let mut bytes = query(&format!("{kind} {name}"), size).to_vec().unwrap();
            for (at, byte) in changes {
                *at.get_mut(&mut bytes) = byte;
            }
            bytes.truncate(len);
            bytes
        },
    );
    prop_oneof![9 => changed, 1 => prop::collection::vec(any::<u8>(), 0..600)]
}

#[test]
fn any_datagram_gets_a_valid_response_within_its_limit_or_none() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let socket = runtime.block_on(async { connect(serve().0).await });
    let marker = query("A 1.service.consul", None);
    let check = async |bytes: Vec<u8>| {
        socket.send(&bytes).await.unwrap();
        if bytes.len() >= 12 && bytes[2] & 0x80 == 0 {
            let edns = Message::from_vec(&bytes).map_or(512, |query| query.max_payload());
            let response = receive(&socket).await;
            assert!(response.len() <= edns.into() && response[..2] == bytes[..2]);
            assert_eq!(Message::from_vec(&response).unwrap().message_type, MessageType::Response);
        }
        // Shows that the server is alive, and that it sent nothing else.
        socket.send(&marker.to_vec().unwrap()).await.unwrap();
        let response = Message::from_vec(&receive(&socket).await).unwrap();
        assert_eq!((response.id, &response.queries), (marker.id, &marker.queries));
    };
    let config =
        ProptestConfig { cases: 2000, max_shrink_iters: 0, failure_persistence: None, ..Default::default() };
    TestRunner::new(config)
        .run(&datagrams(), |bytes| {
            runtime.block_on(check(bytes));
            Ok(())
        })
        .unwrap();
}
