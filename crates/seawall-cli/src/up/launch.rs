//! Tells the operator how to start further processes like this one, and how to read a group again.

use std::ffi::OsString;
use std::sync::Arc;

use seawall_net::host::Fault;
use seawall_operator::scaling::{Group, GroupReader, Launch};

use super::{System, Up, upgrade};
use crate::config::{Config, ConfigSource};
use crate::exit::Failure;

pub(super) fn of(up: &Up, config: &Config, systems: &[System]) -> Launch {
    // With `=`, so that a value may start with a hyphen.
    let flag =
        |name: &str, value: &std::ffi::OsStr| OsString::from_iter([name.as_ref(), "=".as_ref(), value]);
    let mut args = vec![flag("--data", up.data.as_ref())];
    args.extend(up.source.file.iter().map(|file| flag("--config", file.as_ref())));
    args.extend(up.source.set.iter().map(|setting| flag("--set", setting.as_ref())));
    let ports = config.sharded().into_iter().flat_map(|system| system.ports());

    let mut up_args: Vec<_> = up.failpoint.iter().map(|name| flag("--failpoint", name.as_ref())).collect();
    // They share this host's cores. If each used all of them, one more would add no capacity.
    if config.up.workers == 0 {
        up_args.push("--set=up.workers=1".into());
    }

    let source = up.source.clone();
    let reader = GroupReader(Arc::new(move |name: &str| read_group(&source, name)));
    Launch {
        read_group: up.fixed_config.is_none().then_some(reader),
        binary: upgrade::binary_path().unwrap_or_else(|_| "seawall".into()),
        data: up.data.clone(),
        args,
        up_args,
        ports: ports.map(|port| (port.key, port.addr.ip())).collect(),
        is_alone: systems == [System::Operator],
    }
}

fn read_group(source: &ConfigSource, name: &str) -> Result<Group, Fault> {
    let mut config =
        Config::load_for(source.file.as_deref(), &source.set, &[System::Operator]).map_err(without_values)?;
    let group = config.operator.scaling.group.remove(name);
    group.ok_or_else(|| {
        Fault::new(format!("the configuration no longer has {name}; reload Seawall to remove it"))
    })
}

/// Keeps only the key or line of each problem, because the message goes to the registry.
fn without_values(failure: Failure) -> Fault {
    let Failure::Config(problems) = &failure else { return Fault::new(failure.to_string()) };
    let keys: Vec<&str> = problems.iter().filter_map(|problem| problem.split(": ").next()).collect();
    Fault::new(format!(
        "the configuration is invalid ({}); run `seawall config check` on that host",
        keys.join(", ")
    ))
}
