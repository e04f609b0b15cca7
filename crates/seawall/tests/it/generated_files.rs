//! Tests the generated shell completions and man pages.

use std::process::Command;

use crate::harness::{assert_contains, assert_exit, seawall, stdout_of};

#[test]
fn bash_completes_commands_and_flags() {
    let dir = tempfile::tempdir().unwrap();
    let script = dir.path().join("seawall.bash");
    std::fs::write(&script, seawall(&["completions", "bash"]).stdout).unwrap();
    for (line, expected) in [("seawall links shor", "shorten"), ("seawall up --da", "--data")] {
        let complete = r#"source "$0"; COMP_WORDS=("$@"); COMP_CWORD=$(($# - 1))
            _seawall seawall "${COMP_WORDS[-1]}" "${COMP_WORDS[-2]}"; echo "${COMPREPLY[*]}""#;
        let output =
            Command::new("bash").args(["-c", complete]).arg(&script).args(line.split(' ')).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout).trim(), expected, "{output:?}");
    }
}

#[test]
fn zsh_and_fish_are_supported_and_unknown_shell_fails() {
    for (shell, marker) in [("zsh", "#compdef seawall"), ("fish", "complete -c seawall")] {
        assert_contains(&stdout_of(&seawall(&["completions", shell])), &[marker]);
    }
    assert_eq!(seawall(&["completions", "csh"]).status.code(), Some(2));
}

#[test]
fn each_command_has_a_man_page() {
    let dir = tempfile::tempdir().unwrap();
    let man1 = dir.path().join("man/man1");
    assert!(seawall(&["man", man1.to_str().unwrap()]).status.success());
    for (page, text) in [
        ("seawall.1", ".SH NOTES\nExit codes"),
        ("seawall.1", "/etc/seawall/seawall.toml"),
        ("seawall-up.1", "seawall (1)"),
        ("seawall-up.1", r"\-\-data"),
        ("seawall-links-shorten.1", "URL"),
    ] {
        let roff = std::fs::read_to_string(man1.join(page)).unwrap();
        assert!(roff.contains(".SH SYNOPSIS") && roff.contains(text), "{page}: {roff}");
    }

    let failed = seawall(&["man", man1.join("seawall.1").to_str().unwrap()]);
    assert_exit(&failed, 1, &["cannot write man pages"]);
}
