//! Development commands: the checks to run before a commit and in CI, and the runs that produce the numbers
//! in the docs. `cargo xtask help` lists them.
//!
//! It depends only on serde, its formats and seawall-needs, so that a fresh machine starts compiling the product within
//! seconds of `git clone`. Start reading at [`ci`] (the fast checks) and [`verify`] (the slow ones).

#![expect(clippy::print_stdout, clippy::print_stderr, reason = "a command-line tool prints its output")]

use std::process::ExitCode;

use run::Failure;

mod bench;
mod ci;
mod dist;
mod docs;
mod files;
mod fuzz;
mod install;
mod last_release;
mod libfuzzer;
mod lint;
mod mutate;
mod report;
mod run;
mod run_log;
mod setup;
mod soak;
mod stages;
mod test;
mod tidy;
mod verify;

struct Command {
    name: &'static str,
    usage: &'static str,
    description: &'static str,
    run: fn(&[String]) -> Result<(), Failure>,
}

const COMMANDS: &[Command] = &[
    Command {
        name: "ci",
        usage: "",
        description: "run the checks every change must pass: format, tidy, clippy, lint, test",
        run: ci::run,
    },
    Command {
        name: "test",
        usage: "[--scenarios] [-p CRATE] [FILTER]",
        description: "run all tests, those of one crate, or those whose name contains FILTER; --scenarios runs the long ones",
        run: test::run,
    },
    Command {
        name: "verify",
        usage: "[CHECK]",
        description: "run the slow checks, or one of them; an unknown name lists them",
        run: verify::run,
    },
    Command {
        name: "dist",
        usage: "[--base IMAGE]",
        description: "build a tarball, a Debian package, a container image and their checksums in target/packages",
        run: dist::run,
    },
    Command {
        name: "lint",
        usage: "",
        description: "run ESLint and tsc on JavaScript, Ruff and mypy on Python",
        run: lint::run,
    },
    Command {
        name: "tidy",
        usage: "",
        description: "check repository rules: crate layers, banned calls, licences, links and generated figures in the docs",
        run: tidy::run,
    },
    Command {
        name: "docs",
        usage: "",
        description: "build the API documentation; a rustdoc warning is an error",
        run: docs::run,
    },
    Command {
        name: "soak",
        usage: "NAME [--kills|--seeds|--ops|--minutes N] [--dirty]",
        description: "run a drill with large counts and print the result with its commit and seed",
        run: soak::run,
    },
    Command {
        name: "fuzz",
        usage: "[TARGET] --minutes N [--dirty] | --replay",
        description: "run libFuzzer or property tests with new seeds, or replay saved failures",
        run: fuzz::run,
    },
    Command {
        name: "bench",
        usage: "NAME [--quick] [--seawall PATH] [--only ROW,...] | --smoke",
        description: "benchmark against a baseline; exits 3 if a target is missed (--smoke gives no verdict)",
        run: bench::run,
    },
    Command {
        name: "report",
        usage: report::USAGE,
        description: "run the benchmarks and drills on one release build, resumably, and generate the docs' figures",
        run: report::run,
    },
    Command {
        name: "mutate-presets",
        usage: "[FILTER]",
        description: "mutate each number in each preset and check that a test fails",
        run: mutate::run,
    },
    Command { name: "help", usage: "", description: "show this list", run: help },
];

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match dispatch(&args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("xtask: {}", failure.message);
            ExitCode::from(failure.code)
        }
    }
}

fn dispatch(args: &[String]) -> Result<(), Failure> {
    let Some((name, rest)) = args.split_first() else {
        return Err(Failure::usage(format!("missing command\n{}", usage_text())));
    };
    let requested = if matches!(name.as_str(), "-h" | "--help") { "help" } else { name };
    let command = COMMANDS
        .iter()
        .find(|command| command.name == requested)
        .ok_or_else(|| Failure::usage(format!("unknown command `{name}`\n{}", usage_text())))?;
    // All commands use paths relative to the repository root.
    std::env::set_current_dir(run::repo_root()?)
        .map_err(|e| Failure::new(format!("cannot enter the repository: {e}")))?;
    (command.run)(rest)
}

fn help(_: &[String]) -> Result<(), Failure> {
    println!("{}", usage_text());
    Ok(())
}

fn usage_text() -> String {
    let mut text = String::from("\nUsage: cargo xtask COMMAND\n\n");
    for command in COMMANDS {
        let synopsis = format!("{} {}", command.name, command.usage);
        text.push_str(&format!("  {}\n      {}\n", synopsis.trim_end(), command.description));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_command_exits_2_and_lists_commands() {
        let failure = dispatch(&["deploy".to_owned()]).unwrap_err();
        assert_eq!(failure.code, 2);
        assert!(failure.message.contains("`deploy`") && failure.message.contains("tidy"));
    }

    #[test]
    fn missing_command_exits_2() {
        assert_eq!(dispatch(&[]).unwrap_err().code, 2);
    }
}
