//! The `ordu-store` command-line tool.

use std::error::Error;
use std::fmt::Write as _;
use std::io::{self, Write as _};
use std::path::{self, Path};
use std::process::{self, ExitCode};
use std::time::Duration;

use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use ordu::admin::copy_store;
use ordu::config::{CredentialFiles, Role};
use ordu::store::{Store, StoreError};
use ordu::{Node, NodeId};
use ordu_store_postgres::Postgres;
use ordu_store_raft::{Backup, Raft, Status};

/// By default, the text to print.
type Outcome<T = String> = Result<T, Box<dyn Error>>;

const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

fn command() -> Command {
    let required = |name: &'static str| Arg::new(name).required(true);
    let option = |name: &'static str, help: &'static str| Arg::new(name).long(name).help(help);
    let online = |name: &'static str, about: &'static str| {
        Command::new(name).about(about).args([
            option("seed", "The address of any node").env("ORDU_SEED_ADDRESS").required(true),
            option("cluster", "The name of the cluster").env("ORDU_CLUSTER").default_value("ordu"),
            option("secret-file", "The file with the secret").env("ORDU_SECRET_FILE"),
        ])
    };
    Command::new("ordu-store")
        .about("Operates the store of entities on the nodes' own disks")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommands([
            online("status", "Shows the leader and each replica"),
            online("add", "Gives a replica to a running node").arg(required("NODE")),
            online("remove", "Takes the replica from a node").arg(required("NODE")),
            online("backup", "Writes a backup while the service runs").arg(required("BACKUP")),
            online("erase", "Removes deleted data from the files of all replicas"),
            Command::new("restore")
                .about("Puts a backup into the empty directory of one node of a new store")
                .args([required("BACKUP"), required("DIRECTORY")]),
            Command::new("recover")
                .about("Writes a backup from the directories of a majority of stopped replicas")
                .args([required("BACKUP"), required("DIRECTORY").num_args(1..)])
                .arg(option("force", "Accepts a minority").action(ArgAction::SetTrue)),
            Command::new("copy")
                .about("Copies all rows while the service is stopped")
                .args(["FROM", "TO"].map(|end| required(end).help("A backup, or postgres://…")))
                .arg(option("shards", "The new number of shards").value_parser(value_parser!(u32))),
        ])
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let arguments = command().get_matches();
    let (name, arguments) = arguments.subcommand().expect("a command is required");
    let Err(error) = run(name, arguments).await.and_then(print) else { return ExitCode::SUCCESS };
    // The text of a `StoreError` includes that of its source.
    let causes = std::iter::successors(Some(&*error), |error| {
        if error.is::<StoreError>() { None } else { (*error).source() }
    });
    eprintln!("cannot {name}: {}", Vec::from_iter(causes.map(ToString::to_string)).join(": "));
    ExitCode::FAILURE
}

/// A closed pipe is not a failure.
fn print(report: String) -> Outcome<()> {
    match io::stdout().write_all(report.as_bytes()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(format!("the work is done, but its report is lost: {error}").into())
        }
        _ => Ok(()),
    }
}

fn text<'a>(arguments: &'a ArgMatches, name: &str) -> &'a str {
    arguments.get_one::<String>(name).expect("the argument is required")
}

async fn run(name: &str, arguments: &ArgMatches) -> Outcome {
    let text = |name| text(arguments, name);
    match name {
        "restore" => {
            Backup::restore(text("BACKUP"), text("DIRECTORY")).await?;
            let directory = path::absolute(text("DIRECTORY"))?;
            let next = "start one node with exactly this directory, and the others with empty ones";
            Ok(format!("restored into {}; {next}\n", directory.display()))
        }
        "recover" => recover(arguments).await,
        "copy" => {
            let is_new = !is_database(text("TO")) && !Path::new(text("TO")).exists();
            let outcome = copy(arguments).await;
            if is_new && outcome.is_err() {
                drop(std::fs::remove_dir_all(text("TO")));
            }
            outcome
        }
        _ => {
            let raft = Raft::without_disk();
            let node = join(arguments, raft.clone()).await?;
            let outcome = operate(name, arguments, &raft).await;
            drop(node.leave().timeout(JOIN_TIMEOUT).await);
            outcome
        }
    }
}

async fn copy(arguments: &ArgMatches) -> Outcome {
    let from = open(text(arguments, "FROM"), false).await?;
    let to = open(text(arguments, "TO"), true).await?;
    let shards = arguments.get_one("shards").copied();
    let copied = copy_store(&*from, &*to, shards, tokio::time::sleep).await?;
    Ok(format!("copied {} entities into {} shards\n", copied.entities, copied.shards))
}

/// Joins the cluster as a client.
async fn join(arguments: &ArgMatches, raft: Raft) -> Outcome<Node> {
    let name = format!("ordu-store-{}-{:x}", process::id(), getrandom::u32().unwrap_or(0));
    let mut builder = Node::builder(name)
        .role(Role::Client)
        .cluster(text(arguments, "cluster"))
        .seeds([text(arguments, "seed")])
        .store(raft);
    if let Some(file) = arguments.get_one::<String>("secret-file") {
        builder = builder.credential_files(CredentialFiles::secrets(file));
    }
    let node = builder.start().await?;
    if let Err(error) = node.wait_ready().timeout(JOIN_TIMEOUT).await {
        let problems = node.health().await.problems;
        drop(node.leave().timeout(JOIN_TIMEOUT).await);
        let texts = Vec::from_iter(problems.iter().map(ToString::to_string));
        return Err(if texts.is_empty() { error.into() } else { texts.join("\n").into() });
    }
    Ok(node)
}

async fn operate(name: &str, arguments: &ArgMatches, raft: &Raft) -> Outcome {
    match name {
        "add" => raft.add_replica(text(arguments, "NODE")).await?,
        "remove" => raft.remove_replica(text(arguments, "NODE")).await?,
        "erase" => raft.erase().await?,
        "backup" => {
            return Ok(format!("wrote {} rows\n", raft.backup(text(arguments, "BACKUP")).await?));
        }
        _ => (),
    }
    let Status { leader, committed, replicas, .. } = raft.status().await?;
    let mut report = format!("{leader} leads, at entry {committed}\n");
    for replica in replicas {
        let loss = if replica.has_reverted { ", has lost confirmed entries" } else { "" };
        writeln!(
            report,
            "{}: {:?}, {} entries behind, holds {}{loss}",
            replica.node, replica.state, replica.lag, replica.usage
        )?;
    }
    Ok(report)
}

async fn recover(arguments: &ArgMatches) -> Outcome {
    let directories: Vec<&String> = arguments.get_many("DIRECTORY").into_iter().flatten().collect();
    let path = Path::new(text(arguments, "BACKUP"));
    let recovery = Backup::recover(&directories, path).await?;
    let mut report =
        format!("wrote {} with all entries up to {}\n", path.display(), recovery.position);
    if !recovery.unheard.is_empty() {
        let nodes = Vec::from_iter(recovery.unheard.iter().map(NodeId::as_str)).join(", ");
        let loss = format!("{nodes} may have answered writes after entry {}", recovery.position);
        if !arguments.get_flag("force") {
            std::fs::remove_dir_all(path)?;
            return Err(format!("{loss}; add their directories, or lose those by --force").into());
        }
        let advice = "the backup lacks those, and their directories must never run again";
        writeln!(report, "{loss}; {advice}")?;
    }
    Ok(report)
}

/// Settings like `host=db user=shop` count as a database, so that the user is asked for a URL
/// instead of getting a backup folder of that name.
fn is_database(location: &str) -> bool {
    location.contains("://") || location.split(' ').any(|setting| setting.starts_with("host="))
}

async fn open(location: &str, is_target: bool) -> Outcome<Box<dyn Store>> {
    Ok(match (is_database(location), is_target) {
        (true, _) => Box::new(Postgres::new(location)),
        (false, true) => Box::new(Backup::create(location).await?),
        (false, false) => Box::new(Backup::open(location).await?),
    })
}
