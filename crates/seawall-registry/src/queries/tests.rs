use std::net::IpAddr;

use async_trait::async_trait;

use super::*;
use crate::addresses::Owner;
use crate::machine::tests::{check, node, register, web};
use crate::machine::{CheckSpec, Machine, Node, Status};
use crate::preservation::STALE_OUTPUT;

/// Datacenters that are named after their state. The field is the local one's.
struct Datacenters(&'static str);

#[async_trait]
impl Lookup for Datacenters {
    async fn instances(&self, datacenter: &str, service: &str) -> Result<Vec<InstanceView>, LookupError> {
        let (status, output) = match if datacenter.is_empty() { self.0 } else { datacenter } {
            "up" | "far" => (Status::Passing, ""),
            "stale" => (Status::Passing, STALE_OUTPUT),
            "down" => (Status::Critical, ""),
            "lost" => return Err(LookupError::Unavailable("lost".into())),
            "silent" => std::future::pending().await,
            _ => return Err(LookupError::UnknownDatacenter),
        };
        let (mut machine, check) =
            (Machine::new(), CheckSpec { status, output: output.into(), ..check("c", "w") });
        machine.apply(2, &register(node("n"), Some(web("w")), vec![check]));
        Ok(machine.instances_of(service).collect())
    }

    async fn node(&self, _: &str, _: &str) -> Result<Option<Shared<Node>>, LookupError> {
        Ok(None)
    }

    async fn owner(&self, _: IpAddr) -> Result<Option<Owner>, LookupError> {
        Ok(None)
    }

    async fn execute(&self, _: &str, _: &str) -> Result<Option<Execution>, LookupError> {
        Ok(None)
    }

    fn other_datacenters(&self) -> Vec<String> {
        ["down", "up", "far"].map(str::to_owned).into()
    }
}

#[tokio::test]
async fn failover_takes_the_first_datacenter_with_fresh_instances() {
    // The datacenter, its instances and the failovers; `None` if the result is unknown.
    for (local, nearest_n, listed, expected) in [
        ("up", 3, "far", Some(("local", 1, 0))),
        ("down", 0, "", Some(("local", 0, 0))),
        ("down", 1, "", Some(("down", 0, 1))),
        ("down", 2, "far", Some(("up", 1, 2))),
        ("down", 1, "down local typo far up", Some(("far", 1, 2))),
        ("down", 0, "lost silent far", Some(("far", 1, 3))),
        ("down", 0, "lost down", None),
        ("stale", 0, "stale up", Some(("up", 1, 2))),
        ("stale", 1, "lost stale", Some(("local", 1, 3))),
    ] {
        let datacenters = listed.split(' ').map(str::to_owned).collect();
        let failover = Failover { nearest_n, datacenters, ..Failover::default() };
        let service = ServiceQuery { service: "web".into(), failover, ..ServiceQuery::default() };
        let query = PreparedQuery { service, ..PreparedQuery::default() };
        let result = execute(&query, "local", &Datacenters(local)).await.ok();
        let found = result.as_ref().map(|r| (r.datacenter.as_str(), r.instances.len(), r.failovers));
        assert_eq!(found, expected, "{local} {nearest_n} {listed}");
    }
}
