//! DNS. In `dns.txt`, `DNS TYPE NAME` is a query, and the HTTP requests only prepare the catalog.

use std::net::SocketAddr;

use hickory_proto::rr::{RData, Record};
use seawall_registry::dns::DnsConfig;
use seawall_testkit::free_address;
use serde_json::{Value, json};

use super::script::{self, Step};
use super::{Consul, file, peer, problems};
use crate::dns::client::{ask, describe};
use crate::dns::registry_with_dns;

/// Sorted, and without the SOA record's serial, which is the time.
fn section(records: &[Record]) -> Vec<String> {
    let line = |record: &Record| match &record.data {
        RData::SOA(soa) => describe(record).replace(&soa.serial.to_string(), "*"),
        _ => describe(record),
    };
    let mut lines: Vec<_> = records.iter().map(line).collect();
    lines.sort();
    lines
}

async fn run(steps: &[Step], http: SocketAddr, dns: SocketAddr) -> Vec<Value> {
    let mut responses = Vec::new();
    for step in steps {
        let Some(question) = step.request.strip_prefix("DNS ") else {
            assert_eq!(
                script::run(std::slice::from_ref(step), http).await[0]["status"],
                200,
                "line {}",
                step.line
            );
            responses.push(Value::Null);
            continue;
        };
        let response = ask(dns, question).await;
        responses.push(json!({
            "status": u16::from(response.response_code),
            "flags": response.flags().to_string(),
            "answer": section(&response.answers),
            "authority": section(&response.authorities),
            "additional": section(&response.additionals),
        }));
    }
    responses
}

#[tokio::test]
async fn dns_responses_equal_consuls_except_where_documented() {
    let steps = script::parse(&std::fs::read_to_string(file("tests/consul/dns.txt")).unwrap());
    let recording = file("tests/consul/dns.jsonl");
    let lines = |responses: &[Value]| -> String {
        steps
            .iter()
            .zip(responses)
            .map(|(step, response)| format!("{}\n", json!([step.request, response])))
            .collect()
    };
    if let Some(binary) = peer::binary() {
        let dns = free_address().unwrap();
        let settings =
            format!("ports{{dns={}}} dns_config{{enable_additional_node_meta_txt=false}}", dns.port());
        let consul = Consul::start(&binary, &settings).await;
        let live = lines(&run(&steps, consul.address, dns).await);
        if std::env::var_os("SEAWALL_RECORD").is_some() {
            std::fs::write(&recording, &live).unwrap();
        }
        assert_eq!(
            std::fs::read_to_string(&recording).unwrap(),
            live,
            "the recording is not what this Consul sends"
        );
    }
    let recorded = std::fs::read_to_string(recording).unwrap();
    let (requests, theirs): (Vec<String>, Vec<Value>) =
        recorded.lines().map(|line| serde_json::from_str::<(String, Value)>(line).unwrap()).unzip();
    assert!(
        steps.iter().map(|step| &step.request).eq(&requests),
        "the requests have changed: record them again"
    );

    let (registry, dns) = registry_with_dns(DnsConfig::default()).await;
    let ours = run(&steps, registry.addr, dns).await;
    let all = steps.iter().zip(theirs.iter().zip(&ours));
    let problems: Vec<String> = all.flat_map(|(step, (theirs, ours))| problems(step, theirs, ours)).collect();
    assert!(problems.is_empty(), "{}", problems.join("\n"));

    let manual = std::fs::read_to_string(file("../../docs/registry/dns.md")).unwrap();
    for (name, _) in steps.iter().flat_map(|step| &step.differs) {
        assert!(
            manual.contains(&format!("| {} |", name.replace('-', " "))),
            "the manual does not list `{name}`"
        );
    }
}
