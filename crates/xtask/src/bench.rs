//! `cargo xtask bench`: builds `seawall` and the `seawall-lab` benchmark binary, runs it, and forwards its
//! exit code.
//!
//! Results count only with the `release` profile, which users build. `--smoke` briefly runs the same code
//! with the dev profile to check that the benchmarks work, and gives no verdict.

use seawall_needs::Need;

use crate::run::{self, Failure};
use crate::setup;

const USAGE: &str = "usage: cargo xtask bench NAME [--quick|--smoke] [--seawall PATH] [--only ROW,...] \
                     [--rounds N] [--seconds N], or cargo xtask bench --smoke";

/// The baselines and load generators of each benchmark.
pub(crate) const NEEDS: &[(&str, &[&Need])] = {
    use seawall_needs::catalog::*;
    &[
        ("balancer", &[NGINX, HAPROXY, WRK, NGHTTP]),
        ("chat", &[NATS, NCHAN]),
        ("cluster", &[POSTGRES]),
        ("counts", &[NGINX, STRACE, VALGRIND]),
        ("feed", &[POSTGRES]),
        ("geodns", &[GDNSD, DNSPERF, DIG]),
        ("graph", &[POSTGRES, REDIS]),
        ("links", &[NGINX, WRK]),
        ("policy", &[]),
        ("registry", &[CONSUL, ETCD]),
        ("store", &[POSTGRES, STRACE]),
    ]
};

pub(crate) fn needs_of(selection: &str) -> Vec<&'static Need> {
    let selected = NEEDS.iter().filter(|(name, _)| selection == *name || selection == "--smoke");
    selected.flat_map(|(_, needs)| needs.iter().copied()).collect()
}

/// Options after the name go to the benchmark binary. With `--seawall PATH`, `seawall` is not built.
pub(crate) fn run(args: &[String]) -> Result<(), Failure> {
    let selection = match args {
        [flag] if flag == "--smoke" => flag,
        [name, options @ ..]
            if !name.starts_with('-') && options.first().is_none_or(|first| first.starts_with("--")) =>
        {
            name
        }
        _ => return Err(Failure::usage(USAGE)),
    };
    let has = |option: &str| args.iter().any(|arg| arg.split('=').next() == Some(option));
    let (profile, profile_dir) =
        if has("--smoke") { (None, "debug") } else { (Some("--release"), "release") };
    setup::require(&needs_of(selection))?;
    // The whole workspace has the same features as `seawall` alone (`tidy` checks it), so the builds share their dependencies.
    run::checked(run::cargo(["build", "--workspace", "--bin", "bench"]).args(profile))?;
    let bin_dir = run::target_dir().join(profile_dir);
    let mut bench = run::command(bin_dir.join("bench"));
    bench.args(args);
    if !has("--seawall") {
        if profile.is_some() {
            run::build_release()?;
        } else {
            run::checked(&mut run::cargo(["build", "--workspace", "--bin", "seawall"]))?;
        }
        bench.arg("--seawall").arg(bin_dir.join("seawall"));
    }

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
