//! Commands whose output has no reader, as after `| head`, or no space.

use std::fs::{self, File};
use std::io::{self, PipeWriter};
use std::process::Command;

use crate::harness::{assert_exit, binary};

const PRINTING: [&[&str]; 5] = [
    &["config", "check"],
    &["config", "show"],
    &["config", "show", "--json"],
    &["config", "explain", "backup.url"],
    &["drill", "list"],
];

fn closed_pipe() -> PipeWriter {
    io::pipe().unwrap().1
}

fn command(args: &[&str]) -> Command {
    let mut command = Command::new(binary());
    command.args(args);
    command
}

#[test]
fn closed_pipe_is_no_error() {
    for args in PRINTING {
        let output = command(args).stdout(closed_pipe()).output().unwrap();
        assert!(output.status.success() && output.stderr.is_empty(), "{args:?}: {output:?}");
    }
}

#[test]
fn full_disk_is_an_error() {
    for args in PRINTING {
        let full = File::options().write(true).open("/dev/full").unwrap();
        let output = command(args).stdout(full).output().unwrap();
        assert_exit(&output, 1, &["cannot write to standard output", "No space left"]);
    }
}

#[test]
fn failure_keeps_its_exit_code_without_a_reader() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("seawall.toml");
    fs::write(&file, "no_such_key = 1").unwrap();

    let check = ["config", "check", "--json", "--config", file.to_str().unwrap()];
    for (args, code) in [(&check[..], 78), (&["restart"], 2)] {
        let status = command(args).stdout(closed_pipe()).stderr(closed_pipe()).status().unwrap();
        assert_eq!(status.code(), Some(code), "{args:?}");
    }
}
