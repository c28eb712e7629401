//! Shows the tour's progress: a spinner on a terminal, plain lines otherwise.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

/// The progress display. It uses standard error, so standard output only contains results. The
/// spinner is hidden if standard error is not a terminal.
#[derive(Clone)]
pub(crate) struct Progress(ProgressBar);

impl Progress {
    pub(crate) fn new() -> Self {
        let spinner = ProgressBar::new_spinner();
        spinner.enable_steady_tick(Duration::from_millis(100));
        Self(spinner)
    }

    /// Shows the start of a step.
    pub(crate) fn begin(&self, what: &str) {
        if self.0.is_hidden() {
            eprintln!("{what}");
        }
        let style = ProgressStyle::with_template("{spinner} {msg}{prefix}");
        self.0.set_style(style.expect("the template is fixed and well-formed"));
        self.0.set_message(what.to_owned());
    }

    /// Shows the start of a step with a bar of length `total`. The returned function advances it.
    pub(crate) fn count(&self, what: &str, total: usize) -> impl Fn(usize) {
        self.begin(what);
        let style = ProgressStyle::with_template("{spinner} {msg} {bar:40} {pos}/{len}");
        self.0.set_style(style.expect("the template is fixed and well-formed"));
        self.0.set_length(total as u64);
        |more| self.0.inc(more as u64)
    }

    /// Shows what the current step is waiting for, until [`end_detail`](Self::end_detail).
    pub(crate) fn detail(&self, what: &str) {
        if self.0.is_hidden() {
            eprintln!("waiting: {what}");
        }
        self.0.set_prefix(format!(" ({what})"));
    }

    pub(crate) fn end_detail(&self) {
        self.0.set_prefix("");
    }

    /// Prints a line of results above the spinner.
    pub(crate) fn print(&self, line: &str) {
        self.0.suspend(|| println!("{line}"));
    }

    /// Prints a line that is not a result, and that stays on the screen.
    pub(crate) fn note(&self, line: &str) {
        self.0.suspend(|| eprintln!("{line}"));
    }

    /// Removes the spinner.
    pub(crate) fn end(&self) {
        self.0.finish_and_clear();
    }
}
