//! `ordu-sim open`: replays flight dumps in the web console.

use std::io::{self, Write};

use ordu_sim::page::Page;

use crate::args::Args;
use crate::output::Outcome;

/// Serves the page until the process ends.
pub(crate) fn open(args: &Args) -> Outcome {
    fn all<T: Clone + Send + Sync + 'static>(args: &Args, name: &str) -> Vec<T> {
        args.0.get_many(name).into_iter().flatten().cloned().collect()
    }
    let page = Page::open(&all(args, "dumps"), &all(args, "supervisor"), &all(args, "registry"))?;
    match page.serve(args.get("listen"), |url| writeln!(io::stdout(), "open {url}"))? {}
}
