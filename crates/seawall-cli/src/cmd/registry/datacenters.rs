//! `seawall registry datacenters`.

use std::process::ExitCode;

use serde_json::Value;

use super::client::RegistryClient;
use crate::cmd::terminal::{escape, print_line};
use crate::exit::Failure;

/// A summary of 100,000 services takes about 8 MB.
const BODY_MAX: usize = 256 << 20;

pub(super) async fn list(registry: &RegistryClient, service: Option<&str>) -> Result<ExitCode, Failure> {
    let mut all =
        registry.with_limits(super::REQUEST_TIMEOUT, BODY_MAX).get("/v1/federation/datacenters").await?;
    let all = all.as_array_mut().map(std::mem::take).unwrap_or_default();
    if !registry.0.json {
        print_line(&match all.is_empty() {
            true => "there is no other datacenter; list them in registry.federation.datacenters".to_owned(),
            false => row(&[
                "DATACENTER",
                "STATUS",
                "ROUND TRIP",
                "AGE",
                "SERVICES",
                "PASSING",
                "WARNING",
                "CRITICAL",
            ]),
        })?;
    }
    for mut datacenter in all {
        if let (Some(service), Some(services)) = (service, datacenter["Services"].as_object_mut()) {
            services.retain(|name, _| name.eq_ignore_ascii_case(service));
        }
        registry.print(&datacenter, || describe(&datacenter))?;
    }
    Ok(ExitCode::SUCCESS)
}

fn describe(datacenter: &Value) -> String {
    let (services, known) =
        (datacenter["Services"].as_object(), |text: Option<String>| text.unwrap_or("-".to_owned()));
    let text = |name: &str| escape(datacenter[name].as_str().unwrap_or_default());
    let total =
        |status: &str| {
            known(services.map(|all| {
                all.values().filter_map(|counts| counts[status].as_u64()).sum::<u64>().to_string()
            }))
        };
    let line = row(&[
        &text("Name"),
        &text("Status"),
        &known(datacenter["RoundTripMs"].as_f64().map(|ms| format!("{ms:.1} ms"))),
        &known(datacenter["AgeMs"].as_f64().map(|ms| format!("{:.1} s", ms / 1000.0))),
        &known(services.map(|all| all.len().to_string())),
        &total("Passing"),
        &total("Warning"),
        &total("Critical"),
    ]);
    format!("{line}  {}", text("Error")).trim_end().to_owned()
}

fn row([name, status, numbers @ ..]: &[&str; 8]) -> String {
    numbers.iter().fold(format!("{name:<16} {status:<6}"), |line, number| format!("{line} {number:>10}"))
}
