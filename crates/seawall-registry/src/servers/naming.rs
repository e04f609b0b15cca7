//! The leader's choice of a server's node name, and what a change of that name moves.
//!
//! The catalog remembers a default name, so it survives a new host name or address, and is part of every backup.

use super::{DEFAULT_NAME, ServerInfo, ServerRecord, deregister, server_records};
use crate::machine::model::{OWN_CHECK, OWN_SERVICE};
use crate::machine::{CheckSpec, Command, Machine, Registration, Status};

/// `server` as the catalog should record it. `is_present` says whether a Raft id belongs to this cluster.
pub(super) fn resolve(
    machine: &Machine,
    server: &ServerInfo,
    is_present: &dyn Fn(&str) -> bool,
) -> ServerInfo {
    let records = server_records(machine);
    let is_predecessor = |old: &&ServerRecord| {
        server.is_same_as(&old.server)
            || (old.server.member_name == server.member_name && !is_present(&old.server.id))
    };
    let own = records.iter().find(|old| old.server.id == server.id);
    let own = own.or_else(|| records.iter().find(is_predecessor));

    let is_taken = |name: &str| {
        let is_held = |old: &ServerRecord| old.node == name && is_present(&old.server.id);
        let is_agent = machine.check(name, OWN_CHECK).is_some_and(|check| check.ttl_ms.is_some());
        is_agent || records.iter().any(|old| is_held(old) || old.shared_node() == Some(name))
    };
    let node_name = match (&server.default_name, own) {
        (None, _) => server.node_name.as_str(),
        (Some(_), Some(own)) => &own.server.node_name,
        (Some(_), None) if inherits_default_node(machine, &records, is_present) => DEFAULT_NAME,
        (Some(name), None) if is_taken(name) => &server.peer_address,
        (Some(name), None) => name,
    };

    let shared_node = own.into_iter().chain(&records).find_map(ServerRecord::shared_node);
    ServerInfo {
        node_name: node_name.to_owned(),
        default_name: None,
        shared_node: shared_node.filter(|shared| *shared != node_name).map(str::to_owned),
        ..server.clone()
    }
}

/// Whether the clients' registrations are on the node [`DEFAULT_NAME`], and no other server has it to itself: the
/// servers still share that name, or the catalog is a single server's backup.
fn inherits_default_node(
    machine: &Machine,
    records: &[ServerRecord],
    is_present: &dyn Fn(&str) -> bool,
) -> bool {
    let is_alive =
        machine.check(DEFAULT_NAME, OWN_CHECK).is_some_and(|check| check.status == Status::Passing);
    let allows = |old: &ServerRecord| {
        old.server.node_name == DEFAULT_NAME && (old.shares_name() || !is_present(&old.server.id))
    };
    is_alive && records.iter().all(allows)
}

/// Removes the copies of a server's node checks from the node whose name it stops sharing. Nothing would renew them.
pub(super) fn stop_sharing(machine: &Machine, old: &ServerRecord) -> Vec<Command> {
    let shared = &old.server.node_name;
    let copies = machine.node_checks(shared).filter(|check| machine.check(&old.node, &check.id).is_some());
    copies
        .filter(|check| check.id != OWN_CHECK)
        .map(|check| Command::DeregisterCheck { node: shared.clone(), id: check.id.clone() })
        .collect()
}

/// Moves a renamed server's services and checks. Its old record goes last, so the next heartbeat resumes an
/// interrupted move. Sessions cannot move, and keep the old node.
pub(super) fn rename(machine: &Machine, old: &str, new: &ServerRecord) -> Vec<Command> {
    let register = |service, checks| {
        let node = new.server.node(&new.node);
        let registration =
            Registration { node, skip_node_update: true, service, checks, replace_checks: false };
        Command::Register(Box::new(registration))
    };

    let mut commands = Vec::new();
    for check in machine.node_checks(old).filter(|check| check.id != OWN_CHECK) {
        commands.push(register(None, vec![CheckSpec::from(&**check)]));
    }
    for service in machine.services_on(old).filter(|service| service.id != OWN_SERVICE) {
        let checks = machine.service_checks(old, &service.id).map(|check| CheckSpec::from(&**check));
        commands.push(register(Some((&**service).into()), checks.collect()));
        commands.push(Command::DeregisterService { node: old.to_owned(), id: service.id.clone() });
    }

    let has_sessions = machine.sessions_on(old).next().is_some();
    commands.push(if has_sessions {
        deregister(old)
    } else {
        Command::DeregisterNode { node: old.to_owned() }
    });
    commands
}
