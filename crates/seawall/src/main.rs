//! The `seawall` binary. Its code is in `seawall-cli`, which can be optimised for size: this package's level is also that
//! of the link-time optimisation of everything else.

use mimalloc::sys::{mi_option_generic_collect, mi_option_purge_delay};

/// glibc's allocator took a tenth of the CPU time of chat and the feed.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    return_free_memory_early();
    seawall::run()
}

/// Each thread holds a mostly empty page for each size. By default such a page may reuse memory that is still resident
/// from a full one, so a process grows for hours without holding more data.
fn return_free_memory_early() {
    for (variable, option, value) in [
        ("MIMALLOC_PURGE_DELAY", mi_option_purge_delay, 0),
        // A thread releases its empty pages after this many slow allocations.
        ("MIMALLOC_GENERIC_COLLECT", mi_option_generic_collect, 1_000),
    ] {
        if std::env::var_os(variable).is_none() {
            mimalloc::option_set(option, value);
        }
    }
}
