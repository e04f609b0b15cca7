//! What the administrator does after a host is restored.

use seawall_store::claim::Probation;

use super::RestoreArgs;
use super::roles::Roles;
use crate::up::uploads;

pub(super) fn next(roles: &Roles, args: &RestoreArgs) -> Vec<String> {
    let mut lines = vec![String::new(), "This host is ready. Next:".to_owned()];
    let mut number = 0;
    let mut add = |text: &str, commands: &[String]| {
        number += 1;
        lines.push(format!("{number}. {text}"));
        lines.extend(commands.iter().map(|command| format!("     {command}")));
    };

    add("Complete this command on every other host, with the same options.", &[]);
    if roles.databases.is_empty() && roles.patroni.is_empty() {
        let moment = args.moment();
        add(&format!("If a provider runs PostgreSQL, have it restore the database to {moment}."), &[]);
        add(
            "In that case, put its URL into store.url on every host, and run once:",
            &["seawall store adopt URL".to_owned()],
        );
    }

    if !roles.databases.is_empty() && roles.patroni.is_empty() {
        add("Start PostgreSQL:", &["systemctl enable --now postgresql".to_owned()]);
    }
    if let Some(role) = roles.seawall.as_ref().filter(|_| Probation::of(&args.data).is_some())
        && role.config.operator.scaling.group.iter().any(|(_, group)| group.worker)
    {
        add(
            "A host with a worker does not start while the old hosts may exist. Remove the worker from the \
             configuration or, if they are lost for good, run on every host as Seawall's user:",
            &[format!("seawall installation take-over --data {}", args.data.display())],
        );
    }
    add("Start all hosts, from the cluster's directory:", &["seawall cluster apply".to_owned()]);

    for role in &roles.databases {
        let file = role.file.display();
        let flag = if args.take_over { " --take-over" } else { "" };
        add(
            "PostgreSQL archives from its start. Test that:",
            &[format!("seawall backup setup{flag} --config {file}")],
        );
        if roles.patroni.is_empty() {
            add(
                "Start the service that schedules its backups:",
                &[format!("seawall backup schedule --config {file}")],
            );
        }
    }

    if let Some(role) = &roles.seawall {
        let file = role.file.display();
        if uploads::stores(&role.config, &args.data).iter().any(|store| store.is_shared) {
            add(
                "If the file store was lost too, run on one host, as Seawall's user:",
                &[format!("seawall files restore --config {file} --data {}", args.data.display())],
            );
        }
        if !args.take_over {
            add(
                "Backups and uploads wait up to 10 minutes for the old hosts, and no uploaded file is deleted. If those \
                 hosts are lost for good, run as Seawall's user:",
                &[format!("seawall installation take-over --data {}", args.data.display())],
            );
        }
        if crate::cmd::history::is_enabled(&role.config) {
            add(
                "Unless this is a rehearsal, complete the history tier from one host, as Seawall's user:",
                &[format!(
                    "seawall history restore --take-over --config {file} --data {}",
                    args.data.display()
                )],
            );
        }
        add("Check the cluster.", &[format!("seawall status --config {file} --wait 15m")]);
    }
    lines
}
