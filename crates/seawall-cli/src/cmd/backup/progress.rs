//! The progress bar of a backup or restore. It is drawn on standard error, if that is a terminal.

use indicatif::{ProgressBar, ProgressStyle};
use seawall_backup::Progress;

/// Runs `work` with a bar that shows the bytes that it reports.
pub(crate) fn with_bar<T>(label: &'static str, work: impl FnOnce(Progress<'_>) -> T) -> T {
    let style = ProgressStyle::with_template("{prefix} {wide_bar} {bytes} of {total_bytes} ({eta})");
    let bar = ProgressBar::new(0).with_style(style.expect("the template is valid")).with_prefix(label);
    let result = work(&|done, total| {
        bar.update(|state| {
            state.set_len(total);
            state.set_pos(done);
        });
    });
    bar.finish_and_clear();
    result
}
