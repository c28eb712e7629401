//! Runs simulated clusters and reports broken promises.

mod args;
mod commit;
mod list;
mod output;
mod replay;
mod run;
mod soak;

use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use crate::args::Args;
use crate::output::CommandError;

fn main() -> ExitCode {
    let matches = args::command().get_matches();
    let (command, args) = matches.subcommand().expect("a command is required");
    let args = &Args(args);
    let result = match command {
        "soak" => soak::soak(args),
        "run" => run::run(args),
        "replay" => replay::replay(args, &args.value::<PathBuf>("file")),
        "explain" => run::explain(args),
        "shrink" => run::shrink(args, &args.value::<PathBuf>("file")),
        "list" => list::list(args),
        _ => unreachable!("the parser knows no other command"),
    };
    match result {
        Ok(code) => code,
        // The reader closed the pipe, as `head` does.
        Err(CommandError::Output(error)) if error.kind() == io::ErrorKind::BrokenPipe => {
            ExitCode::SUCCESS
        }
        Err(err) => {
            let _ = writeln!(io::stderr(), "{err}");
            ExitCode::from(2)
        }
    }
}
