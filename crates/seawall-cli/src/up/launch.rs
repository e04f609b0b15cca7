//! Tells the operator how to start further processes like this one.

use std::ffi::OsString;

use seawall_operator::scaling::Launch;

use super::{System, Up, upgrade};
use crate::config::Config;

pub(super) fn of(up: &Up, config: &Config, systems: &[System]) -> Launch {
    // With `=`, so that a value may start with a hyphen.
    let flag =
        |name: &str, value: &std::ffi::OsStr| OsString::from_iter([name.as_ref(), "=".as_ref(), value]);
    let mut args = vec![flag("--data", up.data.as_ref())];
    args.extend(up.source.file.iter().map(|file| flag("--config", file.as_ref())));
    args.extend(up.source.set.iter().map(|setting| flag("--set", setting.as_ref())));
    let ports = config.sharded().into_iter().flat_map(|system| system.ports());
    Launch {
        binary: upgrade::binary_path().unwrap_or_else(|_| "seawall".into()),
        data: up.data.clone(),
        args,
        up_args: up.failpoint.iter().map(|name| flag("--failpoint", name.as_ref())).collect(),
        ports: ports.map(|port| (port.key, port.addr.ip())).collect(),
        is_alone: systems == [System::Operator],
    }
}
