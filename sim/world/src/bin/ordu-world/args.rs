//! The command-line arguments.

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::str::FromStr;

use clap::{Arg, ArgAction, ArgGroup, ArgMatches, Command, value_parser};
use ordu_world::plan::{Plan, ProfileChoice};

const EXIT_CODES: &str = "\
Exit codes: 0 if all promises held; 127 after a panic; 128 if an expected state was not reached,
or a check has never applied; 129 if a forbidden state was reached; 130 if two runs of one seed
differed; 131 if a limit was exceeded; 2 if the command line or an input file is invalid.";

pub(crate) struct Args<'a>(pub(crate) &'a ArgMatches);

impl Args<'_> {
    pub(crate) fn get<T: Clone + Send + Sync + 'static>(&self, name: &str) -> Option<T> {
        self.0.get_one(name).cloned()
    }

    /// Returns an argument that is required or has a default.
    pub(crate) fn value<T: Clone + Send + Sync + 'static>(&self, name: &str) -> T {
        self.get(name).expect("the argument is required or has a default")
    }

    pub(crate) fn path(&self, name: &str) -> Option<PathBuf> {
        self.get(name)
    }

    pub(crate) fn has(&self, flag: &str) -> bool {
        self.0.get_flag(flag)
    }

    pub(crate) fn jobs(&self) -> usize {
        let jobs = self.get("jobs").or_else(|| std::thread::available_parallelism().ok());
        jobs.map_or(1, NonZeroUsize::get)
    }

    pub(crate) fn plan(&self, seed: u64) -> Plan {
        Plan::draw(seed, self.value("profile"))
    }
}

fn option<T>(name: &'static str, help: &'static str) -> Arg
where
    T: FromStr<Err: std::error::Error + Send + Sync> + Clone + Send + Sync + 'static,
{
    Arg::new(name).long(name).help(help).value_parser(T::from_str)
}

fn flag(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).help(help).action(ArgAction::SetTrue)
}

pub(crate) fn command() -> Command {
    let path = option::<PathBuf>;
    let file =
        Arg::new("file").help("A plan file or failure file").value_parser(value_parser!(PathBuf));
    let seed = option::<u64>("seed", "The seed that determines the run");
    let json = flag("json", "Prints JSON");
    let profile = option::<ProfileChoice>(
        "profile",
        "`any`, `small`, `directed`, or a profile shown by `list`",
    );
    let profile = profile.default_value("any");
    let jobs = option::<NonZeroUsize>("jobs", "The number of parallel runs");
    let trace = path("trace", "Writes the trace to this file");
    let saving = [
        path("failures", "The folder for failure files").default_value("target/ordu-world"),
        flag("no-shrink", "Saves failures without shrinking them"),
        json.clone(),
    ];
    let commands = [
        Command::new("soak").about("Runs many seeds").args(&saving).args([
            option::<u64>("seeds", "The number of seeds").default_value("100"),
            option::<u64>("base-seed", "The first seed; by default derived from the commit"),
            profile.clone(),
            jobs,
        ]),
        Command::new("run").about("Runs one seed").args(&saving).args([&seed, &profile, &trace]),
        Command::new("replay")
            .about("Replays a plan or a failure, and checks determinism")
            .args([&file.clone().required(true), &trace, &json])
            .arg(path("keep", "Copies the file to this folder")),
        Command::new("explain")
            .about("Prints the history of one name or child on each machine")
            .args([&file, &seed, &profile])
            .args([
                option::<String>("name", "The registered name to follow"),
                option::<String>("child", "The id of the child to follow"),
            ])
            .group(ArgGroup::new("run").args(["file", "seed"]).required(true))
            .group(ArgGroup::new("subject").args(["name", "child"]).required(true)),
        Command::new("shrink")
            .about("Shrinks a failing plan, and saves the result in the same folder")
            .args([&file.required(true), &json]),
        Command::new("list").about("Prints the profiles, networks, promises and checks").arg(json),
    ];
    let command = Command::new("ordu-world").subcommand_required(true).after_help(EXIT_CODES);
    command.subcommands(commands)
}
