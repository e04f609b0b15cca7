//! `seawall status`: queries each system's readiness endpoint.

use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use bytes::Bytes;
use http::Request;
use seawall_net::ops::Ready;
use serde_json::json;

use super::http::{HttpClient, Server, block_on};
use crate::cli::ConfigSource;
use crate::exit::Failure;
use crate::up::System;

/// A system that takes longer to respond is considered unhealthy.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) fn run(systems: &[System], source: &ConfigSource, json: bool) -> Result<ExitCode, Failure> {
    let config = source.load()?;
    let systems = if systems.is_empty() { &System::ALL[..] } else { systems };
    let rows = block_on(REQUEST_TIMEOUT, async |http| {
        let mut rows = Vec::new();
        for system in systems {
            let addr = system.ops_addr(&config);
            rows.push((
                *system,
                addr,
                fetch_readiness(&http, &Server::configured(&config, addr, None)?).await,
            ));
        }
        Ok(rows)
    })?;
    let all_ready = rows.iter().all(|(_, _, result)| result.as_ref().is_ok_and(|r| r.ready));
    if json {
        let row = |(system, addr, result): &(System, SocketAddr, Result<Ready, String>)| match result {
            Ok(ready) => json!({"system": system.name(), "address": addr, "answers": true, "ready": ready}),
            Err(error) => json!({"system": system.name(), "address": addr, "answers": false, "error": error}),
        };
        println!("{}", json!({ "systems": rows.iter().map(row).collect::<Vec<_>>() }));
    } else {
        println!("{:<10} {:<22} {:>8}  state", "system", "address", "restarts");
        for (system, addr, result) in &rows {
            print_row(*system, *addr, result);
        }
    }
    Ok(if all_ready { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn print_row(system: System, addr: SocketAddr, result: &Result<Ready, String>) {
    let (system, addr) = (system.name(), addr.to_string());
    match result {
        Err(error) => println!("{system:<10} {addr:<22} {:>8}  no response: {error}", "-"),
        Ok(ready) => {
            let last_end = ready.life.last_end.as_ref();
            let last = last_end.map(|reason| format!(" (last run {reason})")).unwrap_or_default();
            println!("{system:<10} {addr:<22} {:>8}  {}{last}", ready.life.restarts, ready.state);
        }
    }
}

async fn fetch_readiness(http: &HttpClient, server: &Server) -> Result<Ready, String> {
    let request = Request::get("/-/ready").body(Bytes::new()).map_err(|e| e.to_string())?;
    let response = http.call(server, request).await.map_err(|e| e.to_string())?;
    serde_json::from_slice(response.body())
        .map_err(|_| "unexpected response; another program is listening on this address".into())
}
