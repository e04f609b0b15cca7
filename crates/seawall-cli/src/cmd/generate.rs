//! `seawall completions` and `seawall man`: files generated from the definition of the command line.

use std::io;
use std::path::Path;
use std::process::ExitCode;

use clap::Command;
use clap_complete::Shell;
use clap_mangen::Man;

use super::terminal::write_stdout;
use crate::exit::Failure;

/// The end of the main page, in roff.
const FILES: &str = "\
.SH FILES
.TP
\\&./seawall.toml, ./seawall-data
The default configuration file and data directory.
.TP
/etc/seawall/seawall.toml, /var/lib/seawall
The configuration file and data directory of the systemd service.
.TP
/usr/share/doc/seawall, /usr/local/share/doc/seawall
The manual, as installed by the Debian package and by the tarball.
";

/// The end of every other page.
const SEE_ALSO: &str = ".SH \"SEE ALSO\"\n.BR seawall (1)\n";

pub(crate) fn completions(mut cli: Command, shell: Shell) -> Result<ExitCode, Failure> {
    // Buffered, because the generator panics when a write fails.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut cli, "seawall", &mut script);
    write_stdout(&script)?;
    Ok(ExitCode::SUCCESS)
}

pub(crate) fn man_pages(cli: Command, dir: &Path) -> Result<ExitCode, Failure> {
    let mut cli = cli.disable_help_subcommand(true);
    cli.build();
    std::fs::create_dir_all(dir)
        .and_then(|()| write_pages(&cli, dir, FILES))
        .map_err(|error| Failure::Failed(format!("cannot write man pages to {}: {error}", dir.display())))?;
    Ok(ExitCode::SUCCESS)
}

/// Writes the page of `command`, with `ending` appended, and the pages of its subcommands.
fn write_pages(command: &Command, dir: &Path, ending: &str) -> io::Result<()> {
    let man = Man::new(command.clone()).source(concat!("seawall ", env!("CARGO_PKG_VERSION")));
    let mut roff = Vec::new();
    man.render(&mut roff)?;
    // The text that follows `--help` holds examples and exit codes.
    let page = String::from_utf8_lossy(&roff).replace(".SH EXTRA\n", ".SH NOTES\n") + ending;
    std::fs::write(dir.join(man.get_filename()), page)?;
    command
        .get_subcommands()
        .filter(|sub| !sub.is_hide_set())
        .try_for_each(|sub| write_pages(sub, dir, SEE_ALSO))
}
