//! Packages of the release build: a tarball to unpack into `/usr/local`, a Debian package and a container image.
//!
//! The first two hold the same tree below their prefix: the stripped binary, man pages, shell completions, a systemd
//! unit and the manual. The binary generates its own man pages and completions, so they always match its flags.

mod base;
pub(crate) mod image;
pub(crate) mod podman;

use std::path::{Path, PathBuf};

use crate::run::{self, Failure};
use crate::{files, setup};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Files of the repository, and their paths below the prefix.
const COPIED: &[(&str, &str)] = &[
    ("deploy/systemd/seawall.service", "lib/systemd/system/seawall.service"),
    ("deploy/systemd/seawall.sysusers", "lib/sysusers.d/seawall.conf"),
];

/// Files and directories of the repository that go into `share/doc/seawall`.
const DOCUMENTS: &[&str] = &[
    "README.md",
    "ARCHITECTURE.md",
    "CHANGELOG.md",
    "CONTRIBUTING.md",
    "LICENSE-APACHE",
    "LICENSE-MIT",
    "seawall.toml",
    "docs",
    "deploy/prometheus",
    "deploy/systemd",
    "examples",
];

/// Shells, and where each looks for completions below the prefix.
const COMPLETIONS: &[(&str, &str)] = &[
    ("bash", "share/bash-completion/completions/seawall"),
    ("zsh", "share/zsh/site-functions/_seawall"),
    ("fish", "share/fish/vendor_completions.d/seawall.fish"),
];

pub(crate) struct Packages {
    pub(crate) tarball: PathBuf,
    pub(crate) deb: PathBuf,
    /// The image's archive, or why this machine cannot build it.
    pub(crate) image: Result<PathBuf, Failure>,
    pub(crate) checksums: PathBuf,
}

pub(crate) fn run(args: &[String]) -> Result<(), Failure> {
    let base = match args {
        [] => None,
        [option, image] if option == "--base" => Some(image.as_str()),
        _ => return Err(Failure::usage(format!("dist takes only `--base IMAGE`, not `{}`", args.join(" ")))),
    };
    let Packages { tarball, deb, image, checksums } = build(base)?;
    println!("{}\n{}\n{}", tarball.display(), deb.display(), checksums.display());
    match image {
        Ok(archive) => println!("{}", archive.display()),
        Err(reason) => eprintln!("left out the container image: {}", reason.message),
    }
    Ok(())
}

/// `base` names the image to build on, in place of a Debian from debootstrap.
pub(crate) fn build(base: Option<&str>) -> Result<Packages, Failure> {
    setup::require(&[seawall_needs::catalog::DPKG])?;
    let binary = run::build_release()?;
    let out = run::target_dir().join("packages");
    files::empty_dir(&out)?;
    let staging = run::target_dir().join("packages-staging");
    files::empty_dir(&staging)?;

    let name = format!("seawall-{VERSION}-{}-linux", std::env::consts::ARCH);
    stage(&binary, &staging.join(&name))?;
    let tarball = out.join(format!("{name}.tar.gz"));
    let mut tar = run::command("tar");
    tar.args(["--create", "--gzip", "--sort=name", "--owner=0", "--group=0", "--numeric-owner", "--file"]);
    run::checked(tar.arg(&tarball).arg("--directory").arg(&staging).arg(&name))?;

    let deb = debian_package(&staging.join(&name), &staging.join("deb"), &out)?;
    // Written before the image too, so that the other packages are complete if that fails.
    let checksums = write_checksums(&out, &[&tarball, &deb])?;
    if let Err(reason) = image::require(base) {
        return Ok(Packages { tarball, deb, image: Err(reason), checksums });
    }

    let archive = image::build(&staging.join("deb/usr/bin"), base, &staging, &out).map_err(|failure| {
        let written = format!("wrote the tarball and the Debian package to {}", out.display());
        Failure::new(format!("{written}, but cannot build the container image: {}", failure.message))
    })?;
    write_checksums(&out, &[&tarball, &deb, &archive])?;
    Ok(Packages { tarball, deb, image: Ok(archive), checksums })
}

/// Lists `packages` by file name, so that `sha256sum --check` works wherever they are copied.
fn write_checksums(out: &Path, packages: &[&Path]) -> Result<PathBuf, Failure> {
    let names = packages.iter().filter_map(|package| package.file_name());
    let path = out.join("SHA256SUMS");
    files::write(&path, run::capture(run::command("sha256sum").args(names).current_dir(out))?)?;
    Ok(path)
}

/// Fills `prefix` with everything that is installed.
fn stage(binary: &Path, prefix: &Path) -> Result<(), Failure> {
    let installed = prefix.join("bin/seawall");
    run::checked(run::command("install").args(["-D", "--strip", "--mode=755"]).args([binary, &installed]))?;
    for (from, to) in COPIED {
        files::copy(from, &prefix.join(to))?;
    }
    let documents = prefix.join("share/doc/seawall");
    files::empty_dir(&documents)?;
    run::checked(run::command("cp").args(["--recursive", "--parents"]).args(DOCUMENTS).arg(&documents))?;
    for (shell, to) in COMPLETIONS {
        files::write(&prefix.join(to), run::capture(run::command(&installed).args(["completions", shell]))?)?;
    }
    let man = prefix.join("share/man/man1");
    run::checked(run::command(&installed).arg("man").arg(&man))?;
    run::checked(run::command("gzip").args(["--best", "--no-name", "--recursive"]).arg(&man))?;
    make_world_readable(prefix)
}

/// Builds the package from a staged `prefix`, which it moves into `root`.
fn debian_package(prefix: &Path, root: &Path, out: &Path) -> Result<PathBuf, Failure> {
    let (usr, control) = (root.join("usr"), root.join("DEBIAN"));
    files::empty_dir(root)?;
    rename(prefix, &usr)?;
    // Debian's zsh does not search `site-functions` below /usr.
    rename(&usr.join("share/zsh/site-functions"), &usr.join("share/zsh/vendor-completions"))?;
    files::copy("deploy/debian/copyright", &usr.join("share/doc/seawall/copyright"))?;
    files::copy("seawall.toml", &root.join("etc/seawall/seawall.toml"))?;
    files::write(&control.join("conffiles"), "/etc/seawall/seawall.toml\n")?;
    for script in ["postinst", "prerm", "postrm"] {
        let from = Path::new("deploy/debian").join(script);
        run::checked(run::command("install").arg("--mode=755").args([&from, &control]))?;
    }

    let architecture = first_word(run::capture(run::command("dpkg").arg("--print-architecture"))?);
    // The binary may use any symbol of the C library that it was linked against.
    let libc = run::capture(run::command("getconf").arg("GNU_LIBC_VERSION"))?.replace("glibc", "");
    let kib = run::capture(run::command("du").args(["--summarize", "--apparent-size", "-k"]).arg(root))?;
    let text = String::from_utf8_lossy(&files::read(Path::new("deploy/debian/control"))?)
        .replace("@VERSION@", VERSION)
        .replace("@ARCHITECTURE@", &architecture)
        .replace("@LIBC@", &first_word(libc))
        .replace("@SIZE@", &first_word(kib));
    files::write(&control.join("control"), text)?;
    make_world_readable(root)?;

    let deb = out.join(format!("seawall_{VERSION}_{architecture}.deb"));
    run::capture(run::command("dpkg-deb").args(["--root-owner-group", "--build"]).args([root, &deb]))?;
    Ok(deb)
}

/// Modes in a package must not depend on the builder's umask.
fn make_world_readable(dir: &Path) -> Result<(), Failure> {
    run::checked(run::command("chmod").args(["--recursive", "u=rwX,go=rX"]).arg(dir))
}

fn rename(from: &Path, to: &Path) -> Result<(), Failure> {
    std::fs::rename(from, to).map_err(Failure::io("rename", from))
}

fn first_word(text: String) -> String {
    text.split_whitespace().next().unwrap_or_default().to_owned()
}
