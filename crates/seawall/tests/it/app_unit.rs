//! Express, FastAPI and Go servers under the shipped systemd unit. `tests/applications/unit.py` has the steps.
//!
//! The machine sees only the Node.js in `/usr`, and gets a copy of the Python that FastAPI was installed for.

use std::path::Path;
use std::process::Command;

use seawall_testkit::hosts::{Machine, Machines, network};
use seawall_testkit::needs;

use crate::harness::{binary, stdout_of, trimmed_stdout};

fn copy(from: impl AsRef<Path>, to: &Path) {
    stdout_of(&Command::new("cp").arg("-RLT").arg(from.as_ref()).arg(to).output().unwrap());
}

/// Returns the interpreter's path on `machine`. FastAPI's compiled modules load only in this version of Python.
fn install_python(machine: &Machine) -> &'static str {
    let mut python = needs::command("python3");
    let prefix = trimmed_stdout(&python.args(["-c", "import sys; print(sys.base_prefix)"]).output().unwrap());
    if prefix == "/usr" {
        return "/usr/bin/python3";
    }
    stdout_of(&Command::new("cp").args(["-RHT", &prefix]).arg(machine.path("/usr/local")).output().unwrap());
    "/usr/local/bin/python3"
}

#[test]
#[ignore = "cargo xtask verify scenarios"]
fn applications_run_under_the_shipped_unit_and_outlive_its_restart() {
    needs!(MACHINES, EXPRESS, FASTAPI, GO);
    let [admin, host] = network(["admin", "sw1"]);
    let machine = Machines::new(&admin).unwrap().boot(&host).unwrap();

    // First, so that a `seawall` beside the interpreter does not replace the one under test.
    let python = install_python(&machine);
    copy(binary(), &machine.path("/usr/local/bin/seawall"));
    copy("../../deploy", &machine.path("/srv/deploy"));
    copy("tests/applications", &machine.path("/srv/source"));
    copy(needs::EXPRESS.dir().join("node_modules"), &machine.path("/srv/node_modules"));
    copy(needs::FASTAPI.dir(), &machine.path("/srv/python"));

    let mut go = needs::command("go");
    stdout_of(&go.args(["build", "shop.go"]).current_dir(machine.path("/srv/source/go")).output().unwrap());

    let steps = format!("SEAWALL_BINARY=/usr/local/bin/seawall {python} -B /srv/source/unit.py");
    if let Err(error) = machine.run(&steps) {
        panic!("{error}\n{}", machine.run("journalctl --unit seawall --lines 60").unwrap());
    }
}
