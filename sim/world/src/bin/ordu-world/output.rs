//! Output and errors of the commands.

use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use ordu_sim::Class;
use ordu_world::FailureError;
use serde_json::Value;

use crate::args::Args;

#[derive(Debug, thiserror::Error)]
pub(crate) enum CommandError {
    #[error(transparent)]
    Failure(#[from] FailureError),
    #[error("cannot write the output: {0}")]
    Output(#[from] io::Error),
    #[error("cannot access {path}: {source}", path = path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("{0}")]
    Usage(&'static str),
}

impl CommandError {
    pub(crate) fn file_error(path: &std::path::Path) -> impl Fn(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::File { path: path.clone(), source }
    }
}

pub(crate) type Outcome = Result<ExitCode, CommandError>;

/// Prints `json` on one line if the arguments ask for JSON, and else `text`.
pub(crate) fn print(args: &Args, json: Value, text: &str) -> Outcome {
    let text = if args.has("json") { &json.to_string() } else { text };
    writeln!(io::stdout().lock(), "{}", text.trim_end())?;
    Ok(ExitCode::SUCCESS)
}

/// Returns the exit code for a run that broke a promise of `class`, or none. The codes are
/// 127 to 131, in the order of the variants.
pub(crate) fn status(class: Option<Class>) -> ExitCode {
    class.map_or(ExitCode::SUCCESS, |class| ExitCode::from(127 + class as u8))
}

/// Returns `passed`, or the class of the broken promise.
pub(crate) fn verdict_name(class: Option<Class>) -> String {
    class.map_or("passed".to_owned(), |class| class.to_string())
}
