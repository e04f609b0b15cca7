//! Checks that each release's command line still parses. `crates/seawall/tests/compat/README.md` describes
//! the records used here.

use std::collections::BTreeSet;

use clap::{Arg, Command, CommandFactory};

use super::Cli;

const RELEASES: [&str; 2] = [
    include_str!("../../../seawall/tests/compat/36d4178/cli.txt"),
    include_str!("../../../seawall/tests/compat/757ea9a8/cli.txt"),
];

/// Everything a script can rely on, one fact per line, under the name and each alias of a command or flag.
fn facts(command: &Command, path: &str) -> Vec<String> {
    let mut lines = vec![path.to_owned()];
    for arg in command.get_arguments().filter(|arg| !matches!(arg.get_id().as_str(), "help" | "version")) {
        for name in spellings(arg) {
            let takes_value = arg.get_action().takes_values();
            lines.push(format!(
                "{path}: {name}{}",
                if takes_value && !arg.is_positional() { " VALUE" } else { "" }
            ));
            if matches!(arg.get_action(), clap::ArgAction::Append) {
                lines.push(format!("{path}: {name} repeats"));
            }
            if arg.is_required_set() {
                lines.push(format!("{path}: {name} is required"));
            }
            for value in arg.get_possible_values().iter().filter(|_| takes_value) {
                lines.extend(
                    value.get_name_and_aliases().map(|value| format!("{path}: {name} accepts {value}")),
                );
            }
        }
    }
    for sub in command.get_subcommands().filter(|sub| sub.get_name() != "help") {
        for name in std::iter::once(sub.get_name()).chain(sub.get_all_aliases()) {
            lines.extend(facts(sub, &format!("{path} {name}")));
        }
    }
    lines
}

fn spellings(arg: &Arg) -> Vec<String> {
    let longs = arg.get_long().into_iter().chain(arg.get_all_aliases().unwrap_or_default());
    let shorts = arg.get_short().into_iter().chain(arg.get_all_short_aliases().unwrap_or_default());
    let position = arg.get_index().map(|index| format!("argument {index}"));
    longs
        .map(|long| format!("--{long}"))
        .chain(shorts.map(|short| format!("-{short}")))
        .chain(position)
        .collect()
}

/// Returns the breaking changes: removed facts, and new required arguments on released commands.
fn breaking_changes(released: &str, mut cli: Command) -> Vec<String> {
    cli.build();
    let current = BTreeSet::from_iter(facts(&cli, "seawall"));
    let released = BTreeSet::from_iter(released.lines());
    let is_requirement = |line: &str| line.ends_with(" is required");
    let removed = released.iter().filter(|line| !is_requirement(line) && !current.contains(**line));
    let is_released_command =
        |line: &str| line.split(':').next().is_some_and(|path| released.contains(&path));
    let newly_required = current.iter().filter(|line| {
        is_requirement(line) && is_released_command(line) && !released.contains(&line.as_str())
    });
    removed
        .map(|line| format!("gone: {line}"))
        .chain(newly_required.map(|line| format!("new: {line}")))
        .collect()
}

#[test]
fn released_commands_and_flags_are_still_accepted() {
    for released in RELEASES {
        assert_eq!(breaking_changes(released, Cli::command()), [""; 0]);
    }
}

#[test]
fn renamed_flag_without_alias_is_breaking() {
    for released in RELEASES {
        let with_data = |change: fn(Arg) -> Arg| {
            breaking_changes(released, Cli::command().mut_subcommand("up", |up| up.mut_arg("data", change)))
        };
        assert_eq!(with_data(|arg| arg.long("data-dir")), ["gone: seawall up: --data VALUE"]);
        assert_eq!(with_data(|arg| arg.long("data-dir").alias("data")), [""; 0]);
        assert_eq!(
            with_data(|arg| arg.default_value(None).required(true)),
            ["new: seawall up: --data is required"]
        );
    }
}

#[test]
fn client_commands_share_the_address_and_token_flags() {
    let cli = Cli::command();
    for name in ["registry", "balancer", "links", "chat", "graph", "feed"] {
        let flags: Vec<_> =
            cli.find_subcommand(name).unwrap().get_arguments().filter_map(Arg::get_long).collect();
        assert!(flags.contains(&"addr") && flags.contains(&"token-file"), "{name}: {flags:?}");
    }
}
