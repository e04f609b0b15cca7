//! The `seawall` binary. Its code is in `seawall-cli`, which can be optimised for size: this package's level is also that
//! of the link-time optimisation of everything else.

fn main() -> std::process::ExitCode {
    seawall::run()
}
