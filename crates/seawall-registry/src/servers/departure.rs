//! Unlists the services of a voter that stays silent.
//!
//! Consul's autopilot removes a dead server with its services, and clients that ignore health, as Spring does by
//! default, rely on that. Here the catalog has the only copy of those services, so the leader marks the server's
//! `serfHealth` and reads leave them out. They are critical by then, so DNS and `?passing` do not change.

use super::FAILED_OUTPUT;
use crate::machine::catalog::InstanceView;
use crate::machine::model::{OWN_CHECK, OWN_SERVICE};
use crate::machine::{Command, Machine, Status};
use crate::result::worst_status;

/// Holds autopilot's `CleanupDeadServers`, as `true` or `false`.
pub(crate) const SWITCH_KEY: &str = "seawall/operator/cleanup-dead-servers";
/// Missed heartbeats before a voter counts as departed. A restart takes less.
const DEPARTED_AFTER: u32 = 30;
/// The output of a departed server's `serfHealth`. Its next heartbeat overwrites it.
const MARK: &str = "Agent not live or unreachable; its services are unlisted until it returns";

pub(crate) fn is_enabled(machine: &Machine) -> bool {
    machine.key(SWITCH_KEY).is_none_or(|entry| entry.value != b"false".as_slice())
}

/// The command that sets or clears a voter's mark. A new leader counts from 0, so a low count clears nothing.
pub(super) fn plan(machine: &Machine, node: &str, missed: u32) -> Option<Command> {
    let is_marked = machine.check(node, OWN_CHECK)?.output == MARK;
    let output = match (is_marked, is_enabled(machine)) {
        (false, true) if missed > DEPARTED_AFTER => MARK,
        (true, false) => FAILED_OUTPUT,
        _ => return None,
    };
    Some(Command::UpdateCheck {
        node: node.to_owned(),
        id: OWN_CHECK.into(),
        status: Status::Critical,
        output: output.into(),
    })
}

/// Removes the departed instances, unless no healthy one would remain: a server that is cut off from the leader looks
/// like a dead one, and its instances may still serve their clients.
pub(crate) fn unlist(instances: &mut Vec<InstanceView>) {
    let is_healthy =
        |instance: &InstanceView| worst_status(&instance.checks) != Status::Critical && !instance.is_stale();
    if instances.iter().any(is_healthy) {
        instances.retain(|instance| !has_departed(instance));
    }
}

/// The server's own entry stays, because it is still a voter. So does what self-preservation keeps.
fn has_departed(instance: &InstanceView) -> bool {
    instance.checks.iter().any(|check| check.id == OWN_CHECK && check.output == MARK)
        && instance.service.id != OWN_SERVICE
        && !instance.is_stale()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::call::Call;
    use crate::api::options::ParseOptions;
    use crate::api::parse::parse;
    use crate::machine::tests::web;
    use crate::machine::{CheckSpec, Registration, Topic};
    use crate::preservation::STALE_OUTPUT;
    use crate::result::{ReadResult, evaluate};
    use crate::servers::tests::{apply, plan_and_apply, register_all, server};

    /// Registers an instance of `web` with one check.
    fn report(machine: &mut Machine, node: &str, status: Status, output: &str) {
        let check = CheckSpec { id: "web".into(), service_id: "web".into(), ..CheckSpec::default() };
        let registration = Registration {
            node: server(1, node).node(node),
            skip_node_update: true,
            service: Some(web("web")),
            checks: vec![check],
            replace_checks: false,
        };
        let update =
            Command::UpdateCheck { node: node.into(), id: "web".into(), status, output: output.into() };
        apply(machine, vec![Command::Register(Box::new(registration)), update]);
    }

    fn miss(machine: &mut Machine, missed: u32) {
        plan_and_apply(machine, |machine| Vec::from_iter(plan(machine, "a", missed)));
    }

    /// The servers `a` and `b` each have an instance, and `a` has departed.
    fn fixture() -> Machine {
        let mut machine = Machine::new();
        register_all(&mut machine, &[server(1, "a"), server(2, "b")]);
        report(&mut machine, "a", Status::Passing, "");
        report(&mut machine, "b", Status::Passing, "");

        assert_eq!(plan(&machine, "a", DEPARTED_AFTER), None);
        miss(&mut machine, DEPARTED_AFTER + 1);
        machine
    }

    /// The names of the listed nodes, joined.
    fn listed(machine: &Machine, target: &str) -> String {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let options = ParseOptions { datacenter: "dc1".into(), kv_value_max: 0 };
        let request = parse("GET", &format!("/v1/{path}"), query, Vec::new(), &options).unwrap();
        let Call::Read(read) = request.call else { panic!("{target} is no read") };
        match evaluate(machine, &read.query) {
            ReadResult::HealthService(all) | ReadResult::CatalogService(all) => {
                all.iter().map(|instance| instance.node.name.as_str()).collect()
            }
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn only_health_reads_with_another_instance_omit_it() {
        let machine = fixture();
        for (target, nodes) in [
            ("health/service/web", "b"),
            ("health/service/web?near=a", "b"),
            ("health/service/web?filter=Node.Node==a", "a"),
            ("health/service/web?departed", "ab"),
            ("health/service/web?departed&passing", "b"),
            ("health/service/consul", "ab"),
            ("catalog/service/web", "ab"),
        ] {
            assert_eq!(listed(&machine, target), nodes, "{target}");
        }
    }

    #[test]
    fn instance_stays_if_it_is_preserved_or_no_other_is_healthy() {
        for (node, status, output, nodes) in [
            ("b", Status::Warning, "", "b"),
            ("b", Status::Critical, "", "ab"),
            ("b", Status::Passing, STALE_OUTPUT, "ab"),
            ("a", Status::Passing, STALE_OUTPUT, "ab"),
        ] {
            let mut machine = fixture();
            report(&mut machine, node, status, output);
            assert_eq!(listed(&machine, "health/service/web"), nodes, "{node} {status:?}");
        }
    }

    #[test]
    fn mark_lasts_until_the_server_returns_or_cleanup_is_turned_off() {
        let mut machine = fixture();
        assert_eq!(machine.index_of(&Topic::Service("web".into())), machine.index());
        assert_eq!([1, u32::MAX].map(|missed| plan(&machine, "a", missed)), [None, None]);
        register_all(&mut machine, &[server(1, "a")]);
        assert_eq!(listed(&machine, "health/service/web"), "ab");

        let mut machine = fixture();
        let off = Command::Put { key: SWITCH_KEY.into(), value: b"false".to_vec(), flags: 0, cas: None };
        apply(&mut machine, vec![off]);
        miss(&mut machine, u32::MAX);
        assert_eq!(listed(&machine, "health/service/web"), "ab");
        assert_eq!(plan(&machine, "a", u32::MAX), None);
    }
}
