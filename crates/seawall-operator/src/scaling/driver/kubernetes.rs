//! Reads and sets the replicas of a Deployment or StatefulSet through its `scale` subresource.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use http::{Method, Request, StatusCode};
use seawall_net::host::Host;
use seawall_store::outbox::{Endpoint, read_secret};
use serde_json::Value;

use super::{path_of, send};
use crate::scaling::config::Group;

const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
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

/// Whether Kubernetes could have an object or namespace of this name.
pub(in crate::scaling) fn is_name(text: &str) -> bool {
    text.len() <= 253
        && text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.bytes().all(|b| matches!(b, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.'))
}

pub(in crate::scaling) struct Kubernetes {
    endpoint: Endpoint,
    path: String,
    token_file: PathBuf,
    workload: Workload,
    host: Host,
}

impl Kubernetes {
    /// Without a `url`, uses the service account of the pod that this process runs in.
    pub(super) fn new(group: &Group, host: &Host) -> Result<Kubernetes, String> {
        let workload = Workload::parse(&group.workload).ok_or("workload is invalid")?;
        let (mut group, account) = (group.clone(), Path::new(SERVICE_ACCOUNT));
        if group.url.is_empty() {
            let variable =
                |name| std::env::var(name).map_err(|_| "this is not a pod; set url and token_file");
            let (server, port) = (variable("KUBERNETES_SERVICE_HOST")?, variable("KUBERNETES_SERVICE_PORT")?);
            let port = port.parse().map_err(|_| "KUBERNETES_SERVICE_PORT is not a port")?;
            group.url = format!("https://{}", seawall_net::resolve::with_port(&server, port));
            group.ca_file.get_or_insert(account.join("ca.crt"));
            if group.namespace.is_empty() {
                group.namespace = read_secret(&account.join("namespace"))?;
            }
        }
        let namespace = if group.namespace.is_empty() { "default" } else { &group.namespace };
        let (prefix, Workload { resource, name }) = (path_of(&group.url), &workload);
        let prefix = prefix.trim_end_matches('/');
        Ok(Kubernetes {
            endpoint: super::endpoint(&group, host)?,
            path: format!("{prefix}/apis/apps/v1/namespaces/{namespace}/{resource}/{name}/scale"),
            token_file: group.token_file.unwrap_or(account.join("token")),
            workload,
            host: host.clone(),
        })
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
            match self.call(Method::PUT, scale.to_string().into()).await? {
                (StatusCode::OK, _) => return Ok(()),
                (StatusCode::CONFLICT, _) => (scale, replicas) = self.read().await?,
                (status, body) => return Err(refusal(status, &body)),
            }
        }
        Err(format!("the workload changed during each of {ATTEMPTS_MAX} attempts"))
    }

    async fn read(&self) -> Result<(Value, u32), String> {
        let (status, scale) = self.call(Method::GET, Bytes::new()).await?;
        if status != StatusCode::OK {
            return Err(refusal(status, &scale));
        }
        // The API server omits a count of 0.
        let replicas = scale["spec"].get("replicas").map_or(Some(0), Value::as_u64);
        match replicas.and_then(|count| u32::try_from(count).ok()) {
            Some(replicas) if scale["kind"] == "Scale" => Ok((scale, replicas)),
            _ => Err("the response is not a Kubernetes Scale object".to_owned()),
        }
    }

    async fn call(&self, method: Method, body: Bytes) -> Result<(StatusCode, Value), String> {
        // The kubelet replaces a service account's token while the pod runs.
        let file = self.token_file.clone();
        let token =
            self.host.tasks.blocking(move || read_secret(&file)).await.map_err(|e| e.to_string())??;
        let request = Request::builder()
            .method(method)
            .uri(&self.path)
            .header(AUTHORIZATION, format!("Bearer {token}"))
            .header(ACCEPT, "application/json")
            .header(CONTENT_TYPE, "application/json");
        let response = send(&self.endpoint, request, body).await?;
        Ok((response.status(), serde_json::from_slice(response.body()).unwrap_or_default()))
    }
}

fn refusal(status: StatusCode, body: &Value) -> String {
    let message: String = body["message"].as_str().unwrap_or("no message").chars().take(300).collect();
    format!("the Kubernetes API returned {}: {message}", status.as_u16())
}

#[cfg(test)]
mod tests {
    use super::*;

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
