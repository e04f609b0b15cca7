//! The `seawall` binary. Its code is in `seawall-cli`, which can be optimised for size: this package's level is also that
//! of the link-time optimisation of everything else.

/// glibc's allocator took a tenth of the CPU time of chat and the feed. With mimalloc, each of a process's many threads
/// holds a partly used page for each size, and the process grows for hours without holding more data.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> std::process::ExitCode {
    // A few live bytes would keep a whole huge page resident. Failing to prevent that only costs memory.
    _ = rustix::thread::disable_transparent_huge_pages(true);
    seawall::run()
}
