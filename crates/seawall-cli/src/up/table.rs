//! Prints the ready table at startup: each endpoint, its address and an example command.

use std::collections::BTreeMap;

use seawall_net::host::Endpoint;
use serde_json::json;

use super::System;
use crate::cmd::backup::open;
use crate::config::Config;

pub(super) fn print(ready: &BTreeMap<System, Vec<Endpoint>>, config: &Config, json: bool) {
    let hint = |system, endpoint: &Endpoint| {
        if config.origin.is_isolated { open::hint(system, endpoint, config) } else { endpoint.try_it.clone() }
    };
    if json {
        let rows: Vec<_> = rows(ready)
            .map(|(system, e)| json!({"system": system.name(), "what": e.what, "address": e.addr, "try": hint(system, e)}))
            .collect();
        println!("{}", json!({ "ready": rows }));
        return;
    }
    let rows: Vec<[String; 4]> = rows(ready)
        .map(|(system, e)| [system.name().to_owned(), e.what.to_owned(), e.addr.to_string(), hint(system, e)])
        .collect();
    let header = ["system", "serves", "address", "try"].map(str::to_owned);
    let width = |column: usize| rows.iter().chain([&header]).map(|r| r[column].len()).max().unwrap_or(0);
    let (a, b, c) = (width(0), width(1), width(2));
    for [system, role, addr, try_it] in std::iter::once(&header).chain(&rows) {
        println!("{system:<a$}  {role:<b$}  {addr:<c$}  {try_it}");
    }
}

fn rows(ready: &BTreeMap<System, Vec<Endpoint>>) -> impl Iterator<Item = (System, &Endpoint)> {
    ready.iter().flat_map(|(system, endpoints)| endpoints.iter().map(|e| (*system, e)))
}
