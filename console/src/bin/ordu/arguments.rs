//! The commands and their options.

use clap::builder::{NonEmptyStringValueParser, PossibleValuesParser};
use clap::{Arg, ArgAction, Command, value_parser};
use clap_complete::Shell;
use jiff::{SignedDuration, Timestamp};

const ENVIRONMENT: &str = "\
Environment:
  ORDU_TOKEN  The token of the console, if it has one
  EDITOR      The program for `edit`; VISUAL precedes it

Exit status:
  0  Success
  1  The node has refused the request, is not healthy, or has not finished in time;
     a part of a bulk action has failed; or children would stay with `plan --without`
  2  The command line is invalid
  3  The console cannot be reached, or the token is wrong or lacks the access
  4  The child, entity, member, supervisor or registry does not exist";

pub(crate) fn command() -> Command {
    let url = option("url", "URL", "The address of a console, with its path prefix");
    let json = Arg::new("json").long("json").help("Print JSON instead of tables");
    Command::new("ordu")
        .version(env!("CARGO_PKG_VERSION"))
        .about("Inspects and operates an Ordu cluster through the console of any node")
        .after_help(ENVIRONMENT)
        .subcommand_required(true)
        .arg_required_else_help(true)
        .arg(url.env("ORDU_URL").default_value("http://127.0.0.1:8080").global(true))
        .arg(json.action(ArgAction::SetTrue).global(true))
        .subcommands(queries())
        .subcommands(entity_queries())
        .subcommands(entity_changes())
        .subcommands(actions())
        .subcommand(
            Command::new("completion")
                .about("Print the completion script for a shell")
                .arg(Arg::new("shell").required(true).value_parser(value_parser!(Shell))),
        )
}

fn queries() -> [Command; 9] {
    let prefix = || Arg::new("prefix").help("Only names that begin with this text");
    let states =
        PossibleValuesParser::new(["running", "waiting", "failing", "stranded", "quarantined"]);
    let sorts =
        PossibleValuesParser::new(["faults", "failures", "duplicates", "losses", "actions"]);
    let count = option("count", "N", "Exit after N screens; default: 1, or no limit on a terminal");
    let without = "Plan as if this member had left; fail if children would stay";
    [
        Command::new("health").about("List the problems of all members; fail if one is an error"),
        Command::new("members").about("List the members"),
        Command::new("children")
            .about("List the children, and with --supervisor shards the shards")
            .args([
                prefix(),
                option("supervisor", "NAME", "Only children of this supervisor"),
                option("node", "NODE", "Only children that run on this member"),
                option("state", "STATE", "Only children in this state").value_parser(states),
            ]),
        Command::new("names")
            .about("List the names in a registry")
            .args([prefix(), option("registry", "NAME", "The registry").default_value("default")]),
        Command::new("groups").about("List the groups, or the members of one").args([
            Arg::new("group").help("The name of a group"),
            option("namespace", "NAME", "The namespace").default_value("default"),
        ]),
        Command::new("events").about("List what has happened on all members, oldest first").args([
            Arg::new("child").help("Only the child with this name or id, even if it has ended"),
            option("only", "SORT", "Only events of this sort").value_parser(sorts),
            option("node", "NODE", "Only events that concern this member"),
            option("last", "N", "Only the last N events")
                .value_parser(value_parser!(u64).range(1..))
                .default_value("100"),
        ]),
        Command::new("explain")
            .about("Explain where a child runs, or why it does not")
            .arg(child()),
        Command::new("plan").about("List the moves of a rebalance, without moving").args([
            option("supervisor", "NAME", "Only moves of this supervisor"),
            option("without", "NODE", without),
        ]),
        Command::new("top")
            .about("Show the members, entities, problems and latest events every second")
            .arg(count.value_parser(value_parser!(u64).range(1..))),
    ]
}

fn actions() -> [Command; 12] {
    let node = || Arg::new("node").required(true).help("The id of a member");
    let supervisor = || option("supervisor", "NAME", "The supervisor").default_value("default");
    let timeout = option("timeout", "SECONDS", "How long to wait; the drain continues after that");
    [
        Command::new("restart")
            .about("Restart a child from its arguments, which discards its state")
            .arg(child()),
        Command::new("terminate")
            .about("End a child and its nested children, and discard their states")
            .args([child(), yes()]),
        Command::new("move")
            .about("Move a child with its state to a member, which it prefers from then on")
            .args([child(), node()]),
        Command::new("clear-move")
            .about("Undo a move, so that the placement of the child chooses its member again")
            .arg(child()),
        Command::new("release").about("Release a child from quarantine").arg(child()),
        Command::new("drain")
            .about("Move all children away from a member, and wait until it is empty")
            .args([node(), timeout.value_parser(value_parser!(u64)).default_value("300")]),
        Command::new("cordon").about("Close a member to further children").arg(node()),
        Command::new("uncordon").about("Remove a cordon, and cancel a drain").arg(node()),
        Command::new("evict")
            .about("Forget a member that is down and will not return")
            .args([node(), yes()]),
        Command::new("pause-moves").about("Pause rebalancing").arg(supervisor()),
        Command::new("resume-moves").about("Resume rebalancing").arg(supervisor()),
        Command::new("accept-lost-writes")
            .about("Let halted shards serve without the writes that the store has lost"),
    ]
}

fn entity_queries() -> [Command; 11] {
    let number = |name, help| option(name, "N", help).value_parser(value_parser!(u64));
    let path = || required("path", "The path in the state, such as /history");
    [
        Command::new("stuck")
            .about("List the stored calls and entities that are failing, old or paused")
            .args([Arg::new("kind").help("Only this kind"), matching(), keys()]),
        Command::new("kinds")
            .about("List the kinds of entities with their numbers, methods and failing entities")
            .arg(Arg::new("kind").help("Only this kind, with its backlog and notable entities")),
        of_kind(
            "list",
            "List the entities of a kind with their fields, such as one customer's orders",
        )
        .args(filters())
        .arg(number("limit", "List at most N entities")),
        of_kind("keys", "Like `list`, but print only the keys, for `--keys`")
            .args(filters())
            .arg(number("limit", "List at most N keys")),
        of_entity("entity", "Show the state, the stored calls and the latest history of an entity"),
        of_kind("history", "Show what has happened to an entity, oldest first").args([
            Arg::new("key").required_unless_present("keys").help("The key of the entity"),
            keys().conflicts_with("key"),
            time("since", "Only entries since TIME"),
            number("last", "Only the last N entries"),
        ]),
        of_entity("state", "Print only the state of an entity, and its tag on standard error"),
        of_entity("steps", "List the steps of a job, with their results").args([
            required("id", "The name of the job, or an id that `entity` shows"),
            number("last", "Only the last N steps"),
        ]),
        of_entity("rows", "List the entries of a map or a log")
            .args([path(), number("last", "Only the last N entries")]),
        of_entity("follow", "Print the last entries of a log, and then each new one")
            .args([path(), number("after", "Begin after entry N")]),
        of_kind("export", "Print the entities of a kind as JSON lines").args(filters()),
    ]
}

fn entity_changes() -> [Command; 13] {
    let id = || required("id", "The name of a timer or a job, or an id that `entity` shows");
    let scope = || {
        [
            Arg::new("kind").help("Only this kind; default: all kinds"),
            Arg::new("key").help("Only this entity"),
            keys().requires("kind").conflicts_with("key"),
        ]
    };
    let old = || flag("include-old", "Also the calls that take long, but have not failed");
    [
        of_entity("call", "Call a public method of an entity").args([
            required("method", "The name of the method"),
            Arg::new("arguments").default_value("{}").help("JSON, such as '{\"units\": 2}'"),
            option("idempotency-key", "KEY", "A retry with this key has no further effect"),
        ]),
        of_kind("repair", "Call a method of many entities, once each; a preview without --run")
            .args([
                required("method", "The name of the method"),
                Arg::new("arguments").default_value("{}").help("JSON, such as '{\"units\": 2}'"),
                keys().conflicts_with_all(FILTERS),
                option(
                    "calls",
                    "FILE",
                    "Take lines such as {\"key\": \"7\", \"arguments\": {..}} from FILE or -",
                )
                .conflicts_with_all(FILTERS)
                .conflicts_with_all(["keys", "arguments"]),
                option("run", "NAME", "Begin or resume the run that the preview has named")
                    .value_parser(NonEmptyStringValueParser::new()),
            ])
            .args(filters()),
        of_entity("edit", "Replace the state of an entity, unless it has changed meanwhile").args(
            [
                option("file", "FILE", "Take the state from FILE or -, not from EDITOR")
                    .requires("tag"),
                option("tag", "TAG", "The tag of the state that was shown").requires("file"),
            ],
        ),
        of_entity("restart-call", "Run a failed, paused or hanging stored call again").arg(id()),
        of_entity("correct-call", "Restart a stored call with other arguments")
            .args([id(), required("arguments", "JSON, such as '{\"units\": 2}'")]),
        of_entity("discard-call", "Remove a timer, a message or an ask, or cancel a job")
            .args([id(), yes()]),
        of_kind("restart-calls", "Restart the calls that `stuck` lists").args([
            matching(),
            keys(),
            old(),
            yes(),
        ]),
        of_kind("discard-calls", "Discard the calls that `stuck` lists").args([
            matching(),
            keys(),
            old(),
            yes(),
        ]),
        Command::new("pause-calls").about("Pause timers, messages and jobs").args(scope()),
        Command::new("resume-calls").about("Resume timers, messages and jobs").args(scope()),
        of_kind("delete", "Delete entities, but not their jobs").args([
            Arg::new("key").required_unless_present("keys").help("The key of the entity"),
            keys().conflicts_with("key"),
            yes(),
        ]),
        of_kind("delete-kind", "Delete all entities of a kind that no member has").arg(yes()),
        of_kind("import", "Create the missing entities of an export")
            .arg(keys())
            .arg(Arg::new("file").default_value("-").help("The JSON lines; - is standard input")),
    ]
}

fn yes() -> Arg {
    flag("yes", "Do not ask first")
}

fn keys() -> Arg {
    option("keys", "FILE", "Only the entities whose keys are in FILE or -, one on each line")
}

fn matching() -> Arg {
    option("matching", "TEXT", "Only the calls whose name, sender or error contains TEXT")
        .value_parser(NonEmptyStringValueParser::new())
}

const FILTERS: [&str; 3] = ["where", "changed-since", "changed-before"];

fn filters() -> [Arg; 3] {
    let condition = "Only entities with such a field, as in purchase.customer=ann or status!=Paid; \
                     several values for one field are alternatives";
    [
        option("where", "FIELD=VALUE", condition).action(ArgAction::Append),
        time("changed-since", "Only entities whose last change was at TIME or later"),
        time("changed-before", "Only entities whose last change was before TIME"),
    ]
}

fn time(name: &'static str, help: &str) -> Arg {
    let help = format!("{help}, such as 2027-03-01T14:00Z, or 90m for an age");
    Arg::new(name).long(name).value_name("TIME").help(help).value_parser(parse_time)
}

/// Returns the milliseconds since 1970, as the parameter of a route.
fn parse_time(text: &str) -> Result<String, String> {
    let time = match text.parse::<SignedDuration>() {
        Ok(age) => Timestamp::now().checked_sub(age.abs()),
        Err(_) => text.parse::<Timestamp>(),
    };
    let advice = "give a time with its offset, such as 2027-03-01T14:00Z, or an age, such as 90m";
    Ok(time.map_err(|_| advice)?.as_millisecond().max(0).to_string())
}

fn flag(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).action(ArgAction::SetTrue).help(help)
}

fn of_kind(name: &'static str, about: &'static str) -> Command {
    Command::new(name).about(about).arg(required("kind", "The kind of entity"))
}

fn of_entity(name: &'static str, about: &'static str) -> Command {
    of_kind(name, about).arg(required("key", "The key of the entity"))
}

fn required(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).required(true).help(help)
}

fn child() -> Arg {
    Arg::new("child").required(true).help("The name of a child, its id, or 8 or more digits of it")
}

fn option(name: &'static str, value: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).value_name(value).help(help)
}
