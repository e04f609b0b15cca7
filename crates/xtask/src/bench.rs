//! Ours against an opponent, measured by `seawall-lab`; here only: build both, and let its exit
//! code through.
//!
//! A number counts when it comes from the profile that users build (`release`). `--smoke` runs the
//! same code on the dev profile for a moment, to see that benches still work, and judges nothing.

use crate::run::{self, Failure};
use crate::servers::{Install, Stage};

const RELEASE: &[&str] = &["--release"];

pub(crate) fn run(args: &[String]) -> Result<(), Failure> {
    let (profile, folder, what, quick) = match args {
        [one] if one == "--smoke" => (&[][..], "debug", "--smoke", None),
        [name, smoke] if !name.starts_with('-') && smoke == "--smoke" => {
            (&[][..], "debug", name.as_str(), Some(smoke))
        }
        [name] if !name.starts_with('-') => (RELEASE, "release", name.as_str(), None),
        [name, quick] if !name.starts_with('-') && quick == "--quick" => {
            (RELEASE, "release", name.as_str(), Some(quick))
        }
        _ => {
            return Err(Failure::usage(
                "bench takes one name, and --quick or --smoke if wanted, or --smoke alone",
            ));
        }
    };
    let servers = Install::start();
    // Selecting the whole workspace gives the features of the other builds, whose dependencies are then reused.
    run::must(run::cargo(["build", "--workspace", "--bin", "bench"]).args(profile))?;
    if profile == RELEASE {
        run::build_release()?;
    } else {
        run::must(&mut run::cargo(["build", "--workspace", "--bin", "seawall"]))?;
    }
    servers.finish(Stage::Bench)?;

    let built = run::target_dir().join(folder);
    let mut bench = run::command(built.join("bench"));
    bench.args([what, "--seawall"]).arg(built.join("seawall")).args(quick);
    let status = run::status(&mut bench)?;
    match status.code() {
        Some(0) => Ok(()),
        Some(3) => Err(Failure { code: 3, message: format!("{what}: a bar was missed") }),
        code => {
            let code = code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1);
            Err(Failure { code, message: format!("`{}`: {status}", run::shown(&bench)) })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bench_needs_exactly_one_name() {
        for args in [&[][..], &["links", "feed"], &["--fast"], &["--quick", "links"], &["--smoke", "--quick"]]
        {
            let args: Vec<String> = args.iter().map(|arg| (*arg).to_owned()).collect();
            assert_eq!(run(&args).unwrap_err().code, 2);
        }
    }
}
