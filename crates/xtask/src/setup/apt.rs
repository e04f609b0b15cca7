//! Installs Debian's packages, as root.

use seawall_needs::Need;

use super::{installer, run_quietly};
use crate::run::Failure;

pub(super) fn install(needs: &[&Need]) {
    let packages: Vec<&str> = needs.iter().flat_map(|need| need.debian_packages()).copied().collect();
    if packages.is_empty() {
        return;
    }
    println!("installing with apt-get: {}", packages.join(" "));

    // Machines created from an image have stale package lists, or none. One broken source does not stop the others.
    if let Err(failure) = apt_get(&["update"], &[]) {
        println!("cannot update the package lists: {}", failure.message);
    }
    // One package that this distribution lacks would fail the installation of all.
    let mut available = Vec::new();
    let has_all = apt_get(&["install", "--simulate"], &packages).is_ok();
    for need in needs.iter().filter(|need| !need.debian_packages().is_empty()) {
        if !has_all && let Err(failure) = apt_get(&["install", "--simulate"], need.debian_packages()) {
            println!("cannot install {} with apt-get: {}", need.name, failure.message);
        } else {
            available.extend(need.debian_packages());
        }
    }
    if let Err(failure) = apt_get(&["install"], &available) {
        println!("apt-get failed: {}", failure.message);
    }
}

fn apt_get(args: &[&str], packages: &[&str]) -> Result<(), Failure> {
    let mut command = installer("apt-get");
    // A freshly booted machine may be running its own upgrades.
    command.args(["--quiet", "--yes", "-o", "DPkg::Lock::Timeout=120"]);
    command.args(["-o", "APT::Install-Recommends=false", "-o", "APT::Get::Remove=false"]);
    // No prompts, and no services started: tests start their own on free ports.
    command.env("DEBIAN_FRONTEND", "noninteractive").env("RUNLEVEL", "1");
    run_quietly(command.args(args).args(packages))
}
