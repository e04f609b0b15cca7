//! `cargo xtask bench`: builds `seawall` and the `seawall-lab` benchmark binary, runs it, and forwards its
//! exit code.
//!
//! Results count only with the `release` profile, which users build. `--smoke` briefly runs the same code
//! with the dev profile to check that the benchmarks work, and gives no verdict.

use crate::run::{self, Failure};
use crate::servers::{Install, Stage};

const RELEASE: &[&str] = &["--release"];

pub(crate) fn run(args: &[String]) -> Result<(), Failure> {
    let (profile, profile_dir, selection, mode_flag) = match args {
        [flag] if flag == "--smoke" => (&[][..], "debug", "--smoke", None),
        [name, smoke] if !name.starts_with('-') && smoke == "--smoke" => {
            (&[][..], "debug", name.as_str(), Some(smoke))
        }
        [name] if !name.starts_with('-') => (RELEASE, "release", name.as_str(), None),
        [name, quick] if !name.starts_with('-') && quick == "--quick" => {
            (RELEASE, "release", name.as_str(), Some(quick))
        }
        _ => {
            return Err(Failure::usage(
                "usage: cargo xtask bench NAME [--quick|--smoke], or cargo xtask bench --smoke",
            ));
        }
    };
    let servers = Install::start();
    // Selecting the whole workspace gives the features of the other builds, whose dependencies are then reused.
    run::checked(run::cargo(["build", "--workspace", "--bin", "bench"]).args(profile))?;
    if profile == RELEASE {
        run::build_release()?;
    } else {
        run::checked(&mut run::cargo(["build", "--workspace", "--bin", "seawall"]))?;
    }
    servers.finish(Stage::Bench)?;

    let bin_dir = run::target_dir().join(profile_dir);
    let mut bench = run::command(bin_dir.join("bench"));
    bench.args([selection, "--seawall"]).arg(bin_dir.join("seawall")).args(mode_flag);
    let status = run::status(&mut bench)?;
    match status.code() {
        Some(0) => Ok(()),
        Some(3) => Err(Failure { code: 3, message: format!("{selection}: a target was missed") }),
        code => {
            let code = code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1);
            Err(Failure { code, message: format!("`{}`: {status}", run::display(&bench)) })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bench_requires_exactly_one_name() {
        for args in [&[][..], &["links", "feed"], &["--fast"], &["--quick", "links"], &["--smoke", "--quick"]]
        {
            let args: Vec<String> = args.iter().map(|arg| (*arg).to_owned()).collect();
            assert_eq!(run(&args).unwrap_err().code, 2);
        }
    }
}
