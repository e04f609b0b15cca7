//! Reads and sets the replicas of a Deployment or StatefulSet through its `scale` subresource, and finds its pods.

use bytes::Bytes;
use http::Method;
use seawall_cluster::kubernetes::{Access, Api, ApiError, Pod, PodState, Service, is_name};
use seawall_net::host::Host;
use serde_json::Value;

use crate::collect::Health;
use crate::scaling::config::Group;
use crate::scaling::members::Member;

/// Every update of the workload's status changes its `resourceVersion`, so a conflict need not concern the replicas.
const ATTEMPTS_MAX: usize = 5;

/// A workload, written as kubectl takes it: `deployment/NAME` or `statefulset/NAME`.
pub(in crate::scaling) struct Workload {
    resource: &'static str,
    name: String,
}

impl Workload {
    pub(in crate::scaling) fn parse(text: &str) -> Option<Workload> {
        let (kind, name) = text.split_once('/').filter(|(_, name)| is_name(name))?;
        let resource = match kind.to_ascii_lowercase().as_str() {
            "deployment" | "deployments" | "deploy" => "deployments",
            "statefulset" | "statefulsets" | "sts" => "statefulsets",
            _ => return None,
        };
        Some(Workload { resource, name: name.to_owned() })
    }

    /// Whether `host` has the name of one of its pods. Only a StatefulSet's pods have lasting names, which a voter needs.
    fn has_pod(&self, host: &str) -> bool {
        let pod = host.split(['.', ':']).next().and_then(|pod| pod.rsplit_once('-'));
        self.resource == "statefulsets"
            && pod.is_some_and(|(set, ordinal)| set == self.name && ordinal.parse::<u32>().is_ok())
    }
}

/// Whether the Kubernetes driver can scale what `text` names.
pub fn is_workload(text: &str) -> bool {
    Workload::parse(text).is_some()
}

pub(in crate::scaling) struct Kubernetes {
    api: Api,
    path: String,
    workload: Workload,
    /// The Service in front of the workload, if its pods do not register.
    endpoints: Option<Service>,
}

impl Kubernetes {
    /// Without a `url`, uses the service account of the pod that this process runs in.
    pub(super) fn new(group: &Group, host: &Host) -> Result<Kubernetes, String> {
        let workload = Workload::parse(&group.workload).ok_or("workload is invalid")?;
        let api = Api::new(&access(group), &group.namespace, host).map_err(|error| error.to_string())?;

        let Workload { resource, name } = &workload;
        let path = format!("/apis/apps/v1/namespaces/{}/{resource}/{name}/scale", api.namespace());
        Ok(Kubernetes { api, path, workload, endpoints: Service::parse(&group.endpoints) })
    }

    /// Adds the Service's pods to the instances that have registered.
    pub(in crate::scaling) async fn add_pods(&self, members: &mut Vec<Member>) -> Result<(), String> {
        let Some(service) = &self.endpoints else { return Ok(()) };
        let pods = self.api.pods(service).await.map_err(|error| error.to_string())?;

        for pod in pods.iter().filter_map(member) {
            if members.iter().all(|known| known.address != pod.address) {
                members.push(pod);
            }
        }
        Ok(())
    }

    pub(in crate::scaling) fn has_service(&self) -> bool {
        self.endpoints.is_some()
    }

    pub(in crate::scaling) fn has_pod(&self, host: &str) -> bool {
        self.workload.has_pod(host)
    }

    /// The workload's `spec.replicas`.
    pub(in crate::scaling) async fn replicas(&self) -> Result<u32, String> {
        Ok(self.read().await?.1)
    }

    /// Changes the replicas, unless something else has changed them since they were `from`.
    pub(in crate::scaling) async fn scale(&self, from: u32, to: u32) -> Result<(), String> {
        self.update(self.read().await?, from, to).await
    }

    async fn update(
        &self,
        (mut scale, mut replicas): (Value, u32),
        from: u32,
        to: u32,
    ) -> Result<(), String> {
        for _ in 0..ATTEMPTS_MAX {
            if replicas == to {
                return Ok(());
            } else if replicas != from {
                return Err(format!("something else has changed the replicas from {from} to {replicas}"));
            }
            // The object keeps the `resourceVersion` that was read, which makes the update conditional.
            scale["spec"] = serde_json::json!({ "replicas": to });
            match self.api.call(Method::PUT, &self.path, scale.to_string().into()).await {
                Ok(_) => return Ok(()),
                Err(ApiError::Refused { status: 409, .. }) => (scale, replicas) = self.read().await?,
                Err(error) => return Err(error.to_string()),
            }
        }
        Err(format!("the workload changed during each of {ATTEMPTS_MAX} attempts"))
    }

    async fn read(&self) -> Result<(Value, u32), String> {
        let scale =
            self.api.call(Method::GET, &self.path, Bytes::new()).await.map_err(|error| error.to_string())?;
        // The API server omits a count of 0.
        let replicas = scale["spec"].get("replicas").map_or(Some(0), Value::as_u64);
        match replicas.and_then(|count| u32::try_from(count).ok()) {
            Some(replicas) if scale["kind"] == "Scale" => Ok((scale, replicas)),
            _ => Err("the response is not a Kubernetes Scale object".to_owned()),
        }
    }
}

fn access(group: &Group) -> Access {
    Access { url: group.url.clone(), token_file: group.token_file.clone(), ca_file: group.ca_file.clone() }
}

/// `None` for a pod that is terminating.
fn member(pod: &Pod) -> Option<Member> {
    let health = match pod.state {
        PodState::Ready => Health::Ready,
        PodState::NotReady => Health::Down,
        PodState::Draining | PodState::Stopping => return None,
    };
    Some(Member {
        address: pod.addr.to_string(),
        host: pod.addr.ip().to_string(),
        port: pod.addr.port(),
        health,
        is_degraded: false,
        is_beside_voter: false,
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use seawall_cluster::{Freshness, Snapshot, kubernetes};
    use serde_json::json;
    use tokio::sync::watch::Receiver;

    use super::*;

    /// A watch that fails would still see each change, by listing again, so the list must also stay fresh.
    async fn next_size(snapshots: &mut Receiver<Snapshot>) -> usize {
        tokio::time::timeout(Duration::from_secs(60), snapshots.changed()).await.unwrap().unwrap();
        let snapshot = snapshots.borrow_and_update();
        assert_eq!(snapshot.freshness, Freshness::Fresh);
        snapshot.instances.len()
    }

    /// The API server refuses loopback addresses. Nothing connects to these.
    #[tokio::test]
    #[ignore = "cargo xtask verify deploy"]
    async fn pods_are_listed_and_watched_with_the_shipped_role() {
        let host = seawall_testkit::host("operator");
        let mut group: Group = toml::from_str(&std::env::var("SEAWALL_TEST_GROUP").unwrap()).unwrap();
        group.endpoints = "shop".to_owned();
        let token_file = std::env::var_os("SEAWALL_TEST_WRITER_TOKEN").map(Into::into);
        let writer = Api::new(&Access { token_file, ..access(&group) }, "", &host).unwrap();
        let reader = Arc::new(Api::new(&access(&group), "", &host).unwrap());
        let mut snapshots = kubernetes::watch(reader, Service::parse("shop").unwrap());
        assert_eq!(next_size(&mut snapshots).await, 0);

        let slices = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
        for (service, port) in [("other", 81), ("shop", 80)] {
            let slice = json!({
                "metadata": { "name": service, "labels": { "kubernetes.io/service-name": service } },
                "addressType": "IPv4",
                "ports": [{ "name": "admin", "port": 9 }, { "name": "http", "port": port }],
                "endpoints": [
                    { "addresses": ["192.0.2.1"] },
                    { "addresses": ["192.0.2.2"], "conditions": { "ready": false } },
                    { "addresses": ["192.0.2.3"], "conditions": { "serving": true, "terminating": true } },
                ],
            });
            writer.call(Method::POST, slices, slice.to_string().into()).await.unwrap();
        }
        assert_eq!(next_size(&mut snapshots).await, 1);

        let mut members = Vec::new();
        Kubernetes::new(&group, &host).unwrap().add_pods(&mut members).await.unwrap();
        let found: Vec<_> = members.iter().map(|member| (member.address.as_str(), member.health)).collect();
        assert_eq!(found, [("192.0.2.1:80", Health::Ready), ("192.0.2.2:80", Health::Down)]);

        writer.call(Method::DELETE, &format!("{slices}/shop"), Bytes::new()).await.unwrap();
        assert_eq!(next_size(&mut snapshots).await, 0);
    }

    #[tokio::test]
    #[ignore = "cargo xtask verify deploy"]
    async fn stale_update_is_repeated_unless_the_replicas_have_changed() {
        let group = std::env::var("SEAWALL_TEST_GROUP").expect("the check names its kube-apiserver");
        let group = toml::from_str(&group).unwrap();
        let driver = Kubernetes::new(&group, &seawall_testkit::host("operator")).unwrap();
        let stale = driver.read().await.unwrap();
        let from = stale.1;
        driver.scale(from, 7).await.unwrap();
        let error = driver.update(stale.clone(), from, 9).await.unwrap_err();
        assert_eq!(error, format!("something else has changed the replicas from {from} to 7"));
        driver.scale(7, from).await.unwrap();
        driver.update(stale, from, 9).await.unwrap();
        assert_eq!(driver.replicas().await, Ok(9));
    }

    #[test]
    fn pods_of_a_stateful_set_are_recognised_by_name() {
        let set = Workload::parse("sts/seawall").unwrap();
        assert!(set.has_pod("seawall-0.seawall:8300") && set.has_pod("seawall-12"));
        assert!(!set.has_pod("seawall-links-0.seawall") && !set.has_pod("10.0.0.1:8300"));
        assert!(
            ["links", "job/links", "deploy/", "deploy/../x"].iter().all(|w| Workload::parse(w).is_none())
        );
    }
}
