//! Runs simulated clusters and reports broken promises.

mod args;
mod commit;
#[cfg(feature = "console")]
mod console;
mod enumerate;
mod explain;
mod junit;
mod list;
mod output;
mod replay;
mod run;
mod shrink;
mod soak;

use std::io::{self, Write};
use std::process::ExitCode;

use crate::args::{Args, Task};
use crate::output::CommandError;

fn main() -> ExitCode {
    let args = match Args::parse(lexopt::Parser::from_env()) {
        Ok(args) => args,
        Err(wrong) => {
            // `eprintln!` would panic on a closed pipe.
            let _ = writeln!(io::stderr(), "{wrong}\n\n{}", args::USAGE);
            return ExitCode::from(2);
        }
    };
    let result = match &args.task {
        Task::Help => output::print(args::USAGE),
        Task::List => list::list(&args),
        Task::Soak => soak::soak(&args),
        Task::Enumerate => enumerate::enumerate(&args),
        Task::Run => run::run(&args),
        Task::Replay(file) => replay::replay(&args, file),
        Task::Explain(file) => explain::explain(&args, file.as_deref()),
        Task::Shrink(file) => shrink::shrink(&args, file),
        #[cfg(feature = "console")]
        Task::Play => console::play(&args),
        #[cfg(feature = "console")]
        Task::Open(files) => console::open(&args, files),
        #[cfg(not(feature = "console"))]
        Task::Play | Task::Open(_) => {
            Err(CommandError::Usage("this command needs the feature `console` of ordu-sim"))
        }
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
