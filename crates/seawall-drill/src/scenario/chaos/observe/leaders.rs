//! Finds the servers that can commit. Each is asked from its own host, so a partition hides none.
//!
//! A server's own word is not enough: a deposed leader may keep its title for a while, and is harmless if no follower
//! confirms its writes. So a database must commit a transaction, and a registry must serve a consistent read.

use std::process::Stdio;
use std::time::Duration;
use std::{fmt, fs};

use seawall_rig::Client;
use seawall_rig::hosts::{Host, Patroni};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::Command;
use tokio::time::sleep;

use super::Context;
use crate::scenario::chaos::record::Span;
use crate::scenario::chaos::schedule::Topology;
use crate::scenario::chaos::site;
use crate::scenario::hosts::api::{get, number, parse};
use crate::scenario::hosts::setup::REGISTRY_PORT;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const GLOBAL_REGISTRY_PORT: u16 = 8510;
const DATABASE_PORT: u16 = 5432;

/// Returns the timeline in hexadecimal, or an empty line on a standby. The message needs no table and no privilege, and
/// its commit waits for the synchronous standby like any other.
const COMMIT: &str = "SELECT CASE WHEN NOT pg_is_in_recovery() \
                      THEN left(pg_walfile_name(pg_logical_emit_message(true, 'drill', '')), 8) END;\n";

/// Servers of which one at a time may lead.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Group {
    Database,
    /// With regions, that of this host's region.
    Registry(Option<String>),
    GlobalRegistry,
}

impl Group {
    pub(crate) fn all(topology: Topology) -> Vec<Group> {
        let mut groups = vec![Group::Registry(None)];
        if topology.has_regions() {
            let members = &site::hosts(topology)[..site::initial_members(topology)];
            groups = members.iter().map(|host| Group::Registry(Some((*host).to_owned()))).collect();
        }
        groups.extend((topology != Topology::OneMachine).then_some(Group::Database));
        groups.extend(
            matches!(topology, Topology::TwoRegions | Topology::ThreeRegions)
                .then_some(Group::GlobalRegistry),
        );
        groups
    }

    /// Also a spare or a removed host.
    pub(super) fn may_include(&self, host: &str) -> bool {
        match self {
            Group::Registry(Some(only)) => only == host,
            Group::Database if host == site::DATABASE => true,
            _ => ![site::CLIENT, site::DATABASE, site::REDIS, site::STORAGE].contains(&host),
        }
    }
}

impl fmt::Display for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Group::Database => write!(f, "database"),
            Group::Registry(None) => write!(f, "registry"),
            Group::Registry(Some(host)) => write!(f, "registry of {host}"),
            Group::GlobalRegistry => write!(f, "global registry"),
        }
    }
}

/// Consecutive probes that one server passed in one term.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Leadership {
    pub(crate) group: Group,
    pub(crate) host: String,
    /// Raft's term, or PostgreSQL's timeline.
    pub(crate) term: u64,
    pub(crate) first: Span,
    pub(crate) last: Span,
}

pub(super) async fn probe(context: &Context, host: &Host, group: &Group) -> Option<()> {
    let port = match group {
        Group::Database => DATABASE_PORT,
        Group::Registry(_) => REGISTRY_PORT,
        Group::GlobalRegistry => GLOBAL_REGISTRY_PORT,
    };
    let access = context.access();
    if *group != Group::Database {
        let mut client = Client::for_endpoint(access.setup.direct(host, port), REQUEST_TIMEOUT);
        return record(context, host, group, async || ask_registry(&mut client).await).await;
    }

    // Far cheaper than a psql that finds no server.
    tokio::net::TcpStream::connect((host.ip(), port)).await.ok()?;
    let file = access.setup.dir.join(access.members.first()?.name()).join("postgres.password");
    // During a rotation, the file has two.
    for line in fs::read_to_string(file).ok()?.lines() {
        probe_database(context, host, line.trim_start_matches("also ")).await;
    }
    None
}

enum Role {
    Leader { term: u64 },
    Follower,
}

/// Calls `ask` until it fails.
async fn record(
    context: &Context,
    host: &Host,
    group: &Group,
    mut ask: impl AsyncFnMut() -> Option<Role>,
) -> Option<()> {
    let mut current: Option<usize> = None;
    loop {
        let start = context.clock.now();
        if let Role::Leader { term } = ask().await? {
            let span = context.since(start);
            let all = &mut context.samples().leaderships;
            if let Some(index) = current.filter(|index| all[*index].term == term) {
                all[index].last = span;
            } else {
                current = Some(all.len());
                let host = host.name().to_owned();
                all.push(Leadership { group: group.clone(), host, term, first: span, last: span });
            }
        }
        sleep(context.interval).await;
    }
}

async fn ask_registry(client: &mut Client) -> Option<Role> {
    // A follower forwards the read, so the role must be read after it.
    let read = client.send(get("/v1/catalog/services?consistent"), REQUEST_TIMEOUT).await.ok()?;
    parse(&read).ok()?;
    let agent = parse(&client.send(get("/v1/agent/self"), REQUEST_TIMEOUT).await.ok()?).ok()?;
    let raft = &agent["Stats"]["raft"];
    Some(if raft["state"] == "Leader" {
        Role::Leader { term: number(&raft["term"])? }
    } else {
        Role::Follower
    })
}

/// Keeps one session, which ends when the server stops. It has no timeout, because a commit that waits is a result.
async fn probe_database(context: &Context, host: &Host, password: &str) -> Option<()> {
    let mut command = Command::from(host.command(Patroni::bin_dir().ok()?.join("psql")));
    command.env_clear().env("PGPASSWORD", password);
    command.args(["--no-psqlrc", "--no-password", "--tuples-only", "--no-align", "--set=ON_ERROR_STOP=1"]);
    command.arg(format!("postgres://seawall@{}:{DATABASE_PORT}/seawall?sslmode=require", host.ip()));
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());

    let mut psql = command.kill_on_drop(true).spawn().ok()?;
    let mut input = psql.stdin.take()?;
    let mut output = BufReader::new(psql.stdout.take()?).lines();
    let commit = async || {
        input.write_all(COMMIT.as_bytes()).await.ok()?;
        let line = output.next_line().await.ok()??;
        Some(u64::from_str_radix(&line, 16).map_or(Role::Follower, |term| Role::Leader { term }))
    };
    record(context, host, &Group::Database, commit).await
}
