//! The operator's Kubernetes driver against the running API server, with only the shipped role's permissions.

use std::path::PathBuf;
use std::time::Duration;

use serde_json::json;

use super::{READY_TIMEOUT, Tools, free_ports, output};
use crate::run::{self, Failure};

pub(super) fn verify(tools: &Tools) -> Result<(), Failure> {
    tools.kubectl("apply --filename deploy/kubernetes/autoscaling.yaml")?;
    for (kind, name, replicas) in
        [("Deployment", "links", 1), ("StatefulSet", "chat", 5), ("Deployment", "other", 1)]
    {
        create_workload(tools, kind, name, replicas)?;
    }
    let token = tools.write("operator-token", &tools.kubectl("create token seawall-operator")?)?;
    let url = tools.kubectl("config view --output jsonpath={.clusters[0].cluster.server}")?;
    let ca = tools.scratch.join("tls/apiserver.crt");
    let access = format!("driver = 'kubernetes'\nurl = {url:?}\ntoken_file = {token:?}\nca_file = {ca:?}\n");

    // The bounds alone make the first group grow and the second shrink.
    let [registry, operator, _] = free_ports()?;
    let mut config = format!(
        "registry = {{ listen = '127.0.0.1:{registry}', cluster.listen = '127.0.0.1:0' }}\n\
         discovery.registry = ['127.0.0.1:{registry}']\n\
         [operator]\nlisten = '127.0.0.1:{operator}'\nsystems = ['registry']\nscaling.interval = '200ms'\n"
    );
    for (name, workload) in [("a", "deployment/links"), ("b", "statefulset/chat"), ("c", "deployment/other")]
    {
        let policy = "min = 3\nmax = 3\nmetrics.cpu = 'vector(0.7)'";
        config += &format!("[operator.scaling.group.{name}]\nworkload = '{workload}'\n{policy}\n{access}");
    }
    tools.write("operator.toml", &config)?;
    let seawall =
        tools.start("seawall", "up registry operator --config operator.toml --data operator-data")?;
    let replicas = |workload| tools.kubectl(&format!("get {workload} --output jsonpath={{.spec.replicas}}"));
    let status = || output(tools.command("seawall").args(["scale", "status", "--config", "operator.toml"]));
    let deadline = run::now() + READY_TIMEOUT;
    while [replicas("deployment/links")?, replicas("statefulset/chat")?] != ["3", "3"]
        || !status()?.contains("returned 403")
    {
        if run::now() > deadline {
            return Err(Failure::new(format!(
                "the workloads were not scaled as the role allows:\n{}",
                status()?
            )));
        }
        std::thread::sleep(Duration::from_millis(200));
    }
    drop(seawall);
    if replicas("deployment/other")? != "1" {
        return Err(Failure::new("the operator scaled a workload that its role does not name"));
    }
    let mut conflicts =
        run::cargo(["test", "--package", "seawall-operator", "--lib", "kubernetes", "--", "--ignored"]);
    tools.kubectl("apply --filename deploy/kubernetes/endpoints.yaml")?;
    conflicts.env("SEAWALL_TEST_WRITER_TOKEN", slice_writer(tools)?);
    run::checked(conflicts.env("SEAWALL_TEST_GROUP", format!("{access}workload = 'deployment/links'")))?;
    if replicas("deployment/links")? != "9" {
        return Err(Failure::new("the test of conflicting updates did not run"));
    }
    // The test of EndpointSlices leaves this one, which shows that it ran.
    tools.kubectl("get endpointslice/other")?;
    println!("the operator scaled a Deployment and a StatefulSet, and was refused a third workload");
    Ok(())
}

/// The token file of an account that stands in for the EndpointSlice controller.
fn slice_writer(tools: &Tools) -> Result<PathBuf, Failure> {
    tools.kubectl("create serviceaccount writer")?;
    tools.kubectl("create role writer --verb create,delete --resource endpointslices.discovery.k8s.io")?;
    tools.kubectl("create rolebinding writer --role writer --serviceaccount default:writer")?;
    tools.write("writer-token", &tools.kubectl("create token writer")?)
}

fn create_workload(tools: &Tools, kind: &str, name: &str, replicas: u32) -> Result<(), Failure> {
    let pod = json!({ "metadata": { "labels": { "app": name } }, "spec": { "containers": [{ "name": "c", "image": "c" }] } });
    let spec =
        json!({ "replicas": replicas, "selector": { "matchLabels": { "app": name } }, "template": pod });
    let workload =
        json!({ "apiVersion": "apps/v1", "kind": kind, "metadata": { "name": name }, "spec": spec });
    tools.write("workload.json", &workload.to_string())?;
    // Without --warnings-as-errors: the template does not meet the namespace's pod security standard.
    output(tools.command("kubectl").args(["create", "--filename", "workload.json"])).map(drop)
}
