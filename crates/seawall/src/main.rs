//! The `seawall` binary. Its code is in `seawall-cli`, which can be optimised for size: this package's level is also that
//! of the link-time optimisation of everything else.

/// glibc's allocator took a tenth of the CPU time of chat and the feed.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    seawall::run()
}
