//! The end of a test run: what was skipped, and how to add it.

use std::collections::BTreeMap;
use std::path::Path;

use seawall_needs::Need;

use crate::run::Failure;
use crate::setup;

/// Runs a command as root with this user's toolchain, and keeps root's files out of this user's build.
const AS_ROOT: &str =
    "sudo env PATH=\"$PATH\" RUSTUP_HOME=\"$(rustup show home)\" CARGO_TARGET_DIR=/var/cache/seawall-target";

/// `skipped` is what the tests have recorded, `list` a copy of it, and `command` repeats the run.
pub(super) fn summary(skipped: &str, list: &Path, command: &str, is_root: bool) -> Result<String, Failure> {
    let mut counts: BTreeMap<&Need, usize> = BTreeMap::new();
    for name in skipped.lines().flat_map(|line| line.split(' ').skip(1)) {
        let need = Need::named(name)
            .ok_or_else(|| Failure::new(format!("{}: unknown need `{name}`", list.display())))?;
        *counts.entry(need).or_default() += 1;
    }
    if counts.is_empty() {
        return Ok("This machine has all that the selected tests need.".to_owned());
    }

    let mut lines = vec![
        format!(
            "SKIPPED: {} of the tests counted above did not run; {} names them.",
            skipped.lines().count(),
            list.display()
        ),
        "  tests  missing".to_owned(),
    ];
    for (need, count) in &counts {
        lines.push(format!("{count:>7}  {}{}", need.name, if need.is_privilege() { " (root)" } else { "" }));
    }

    let (privileges, packages): (Vec<&Need>, Vec<&Need>) =
        counts.keys().partition(|need| need.is_privilege());
    if !packages.is_empty() {
        lines.push("To add the programs and libraries (package names are Debian's):".to_owned());
        let steps = setup::remedies(&packages).into_iter().chain([command.to_owned()]);
        lines.extend(steps.map(|step| format!("  {step}")));
    }
    if !privileges.is_empty() && is_root {
        lines.push(
            "Root cannot use namespaces or loop devices here; start a container with --privileged."
                .to_owned(),
        );
    } else if !privileges.is_empty() {
        lines.push(format!(
            "To run the tests as root, which also installs Debian's packages:\n  {AS_ROOT} {command}"
        ));
    }
    Ok(lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn summary_of(skipped: &str, is_root: bool) -> Result<String, Failure> {
        summary(skipped, Path::new("list"), "cargo xtask test -p a", is_root)
    }

    #[test]
    fn counts_tests_by_need_and_gives_the_command() {
        let text = summary_of("a::b POSTGRES\na::c POSTGRES AGE\n", false).unwrap();
        assert!(text.starts_with("SKIPPED: 2 ") && text.contains("1  AGE\n      2  POSTGRES\n"), "{text}");
        assert!(text.ends_with("recommends age postgresql\n  cargo xtask test -p a"), "{text}");
    }

    #[test]
    fn suggests_sudo_only_to_other_users_than_root() {
        assert!(
            summary_of("a HOSTS\n", false).unwrap().ends_with(&format!("{AS_ROOT} cargo xtask test -p a"))
        );
        assert!(summary_of("a HOSTS\n", true).unwrap().ends_with("--privileged."));
    }

    #[test]
    fn reports_no_skip_if_none_is_recorded() {
        assert!(!summary_of("", false).unwrap().contains("SKIPPED"));
    }

    #[test]
    fn malformed_skip_line_is_an_error() {
        assert!(summary_of("it was too hard\n", false).is_err());
    }
}
