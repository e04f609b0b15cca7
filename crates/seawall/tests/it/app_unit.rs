//! Express, FastAPI and Go servers under the shipped systemd unit. `tests/applications/unit.py` has the steps.
//!
//! The machine sees only the Node.js and the Python in `/usr`.

use std::path::Path;
use std::process::Command;

use seawall_testkit::hosts::{Machines, network};
use seawall_testkit::needs;

use crate::harness::{binary, stdout_of};

fn copy(from: impl AsRef<Path>, to: &Path) {
    stdout_of(&Command::new("cp").arg("-RLT").arg(from.as_ref()).arg(to).output().unwrap());
}

#[test]
#[ignore = "cargo xtask verify scenarios"]
fn applications_run_under_the_shipped_unit_and_outlive_its_restart() {
    needs!(MACHINES, EXPRESS, FASTAPI, GO);
    let [admin, host] = network(["admin", "sw1"]);
    let machine = Machines::new(&admin).unwrap().boot(&host).unwrap();

    copy(binary(), &machine.path("/usr/local/bin/seawall"));
    copy("../../deploy", &machine.path("/srv/deploy"));
    copy("tests/applications", &machine.path("/srv/source"));
    copy(needs::EXPRESS.dir().join("node_modules"), &machine.path("/srv/node_modules"));
    copy(needs::FASTAPI.dir(), &machine.path("/srv/python"));

    let mut go = needs::command("go");
    stdout_of(&go.args(["build", "shop.go"]).current_dir(machine.path("/srv/source/go")).output().unwrap());

    if let Err(error) = machine.run("SEAWALL_BINARY=/usr/local/bin/seawall python3 -B /srv/source/unit.py") {
        panic!("{error}\n{}", machine.run("journalctl --unit seawall --lines 60").unwrap());
    }
}
