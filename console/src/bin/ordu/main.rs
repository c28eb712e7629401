//! The command line `ordu`, a client of the console's JSON API.

mod arguments;
mod bulk;
mod client;
mod entities;
mod entity_text;
mod events;
mod history;
mod import;
mod list;
mod repair;
mod text;
mod whole_kinds;

use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;
use std::time::{Duration, Instant};
use std::{env, thread};

use clap::ArgMatches;
use clap_complete::Shell;
use ordu_console::model::{
    Action, ApiError, Child, ChildDetail, ErrorCode, Health, Names, Outcome, Plan, Repair,
    Severity, Snapshot,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use terminal_size::terminal_size;

use crate::client::{Client, Failure};

/// How often `drain` looks at the member, and how often `top` draws.
const DRAIN_INTERVAL: Duration = Duration::from_millis(250);
const TOP_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum number of digits that identify a child.
const ID_DIGITS_MIN: usize = 8;

fn main() -> ExitCode {
    let matches = arguments::command().get_matches();
    let (name, options) = matches.subcommand().expect("clap requires a command");
    match run(name, options) {
        Ok(()) => ExitCode::SUCCESS,
        // The reader has all that it wants, as in `ordu children | head`.
        Err(Failure::Output(error)) if error.kind() == io::ErrorKind::BrokenPipe => {
            ExitCode::SUCCESS
        }
        Err(failure) => {
            // `eprint!` would panic on a closed pipe.
            let _ = write!(io::stderr(), "ordu: {}", text::line(&failure.to_string()));
            ExitCode::from(failure.exit_status())
        }
    }
}

fn run(name: &str, options: &ArgMatches) -> Result<(), Failure> {
    if name == "completion" {
        let shell = *options.get_one::<Shell>("shell").expect("clap requires a shell");
        let mut script = Vec::new();
        clap_complete::generate(shell, &mut arguments::command(), "ordu", &mut script);
        return Ok(io::stdout().write_all(&script)?);
    }
    let url = options.get_one::<String>("url").expect("the URL has a default");
    let run = Run { client: Client::new(url, env::var("ORDU_TOKEN").ok())?, options };
    match name {
        "health" => run.health(),
        "members" => {
            let members = run.overview()?.members;
            run.print(&members, || text::members(&members))
        }
        "children" => run.children(),
        "names" => run.names(),
        "groups" => run.groups(),
        "events" => run.events(),
        "explain" => {
            let detail: ChildDetail = run.client.get("child", &[("id", Some(&run.child()?))])?;
            run.print(&detail, || text::detail(&detail))
        }
        "stuck" => run.stuck(),
        "restart-calls" => run.repair_stuck("Restart", Repair::RestartCall),
        "discard-calls" => run.repair_stuck("Permanently discard", Repair::DiscardCall),
        "kinds" => run.kinds(),
        "list" => run.list(),
        "keys" => run.keys(),
        "history" => run.history(),
        "repair" => run.repair_each(),
        "entity" => run.entity(),
        "state" => run.state(),
        "steps" => run.steps(),
        "rows" => run.rows(),
        "follow" => run.follow(),
        "call" => run.call(),
        "edit" => run.edit(),
        "restart-call" => run.repair(&Repair::RestartCall(run.call_id()?)),
        "correct-call" => run.correct_call(),
        "discard-call" => run.discard_call(),
        "pause-calls" | "resume-calls" => run.pause_or_resume(name),
        "delete" => run.delete(),
        "delete-kind" => run.delete_kind(),
        "export" => run.export(),
        "import" => run.import(),
        "plan" => run.plan(),
        "top" => run.top(),
        "drain" => run.drain(),
        "restart" => run.act(&Action::Restart { child: run.child()? }),
        "terminate" => run.terminate(),
        "move" => run.act(&Action::Move { child: run.child()?, node: run.value("node") }),
        "clear-move" => run.act(&Action::ClearMove { child: run.child()? }),
        "release" => run.act(&Action::Release { child: run.child()? }),
        "evict" => run.evict(),
        "cordon" => run.act(&Action::Cordon { node: run.value("node") }),
        "uncordon" => run.act(&Action::Uncordon { node: run.value("node") }),
        "pause-moves" => run.act(&Action::PauseMoves { supervisor: run.value("supervisor") }),
        "resume-moves" => run.act(&Action::ResumeMoves { supervisor: run.value("supervisor") }),
        "accept-lost-writes" => run.act(&Action::AcceptLostWrites {}),
        _ => unreachable!("clap accepts no command {name}"),
    }
}

struct Run<'a> {
    client: Client,
    options: &'a ArgMatches,
}

impl Run<'_> {
    fn health(&self) -> Result<(), Failure> {
        let health: Health = self.client.get("health", &[])?;
        let printed = self.print(&health, || text::health(&health));
        if !health.ready
            || health.problems.iter().any(|problem| problem.severity == Severity::Error)
        {
            return Err(Failure::Unmet("the cluster is not healthy".to_owned()));
        }
        printed
    }

    fn children(&self) -> Result<(), Failure> {
        let snapshot: Snapshot = self.client.get("snapshot", &[])?;
        let [prefix, supervisor, node, state] =
            ["prefix", "supervisor", "node", "state"].map(|name| self.option(name));
        if let Some(node) = node.filter(|id| snapshot.members.iter().all(|member| member.id != *id))
        {
            return Err(not_found(format!("{node} is not a member")));
        }
        let is_unknown =
            |name: &&str| snapshot.supervisors.iter().all(|supervisor| supervisor.name != *name);
        if let Some(name) = supervisor.filter(is_unknown) {
            return Err(not_found(format!("unknown supervisor {name:?}")));
        }
        let is_wanted = |child: &&Child| {
            prefix.is_none_or(|prefix| child.name.as_deref().unwrap_or("").starts_with(prefix))
                && supervisor.map_or(!child.is_shard, |name| child.supervisor == name)
                && node.is_none_or(|node| child.node.as_deref() == Some(node))
                && state.is_none_or(|state| child.state.as_str() == state)
        };
        let mut children: Vec<&Child> = snapshot.children.iter().filter(is_wanted).collect();
        children.sort_by(|a, b| a.name.cmp(&b.name));
        self.print(&children, || text::children(&children))
    }

    fn names(&self) -> Result<(), Failure> {
        let parameters = ["registry", "prefix"].map(|name| (name, self.option(name)));
        let names = self.all_pages("names", &parameters, |page: Names| (page.names, page.next))?;
        self.print(&names, || text::names(&names))
    }

    /// Returns the entries of all pages of a list. `open` returns those of a page, and its `next`.
    fn all_pages<P: DeserializeOwned, T>(
        &self,
        path: &str,
        parameters: &[(&str, Option<&str>)],
        open: impl Fn(P) -> (Vec<T>, Option<String>),
    ) -> Result<Vec<T>, Failure> {
        let mut all = Vec::new();
        let mut after = None::<String>;
        loop {
            let parameters = [parameters, &[("after", after.as_deref())]].concat();
            let (entries, next) = open(self.client.get(path, &parameters)?);
            all.extend(entries);
            after = next;
            if after.is_none() {
                return Ok(all);
            }
        }
    }

    fn plan(&self) -> Result<(), Failure> {
        let parameters = ["supervisor", "without"].map(|name| (name, self.option(name)));
        let plan: Plan = self.client.get("plan", &parameters)?;
        let printed = self.print(&plan, || text::plan(&plan));
        if let Some(node) = self.option("without").filter(|_| 0 < plan.staying) {
            let subject = if plan.staying == 1 { "child" } else { "children" };
            return Err(Failure::Unmet(format!(
                "{} {subject} would stay on {node}; `ordu explain` shows what each member lacks",
                plan.staying
            )));
        }
        printed
    }

    fn top(&self) -> Result<(), Failure> {
        let is_screen = io::stdout().is_terminal() && !self.options.get_flag("json");
        let default = if is_screen { u64::MAX } else { 1 };
        let clear = if is_screen { "\x1b[H\x1b[2J" } else { "" };
        let count = self.options.get_one("count").copied().unwrap_or(default);
        for screen in 1..=count {
            if 1 < screen {
                thread::sleep(TOP_INTERVAL);
            }
            match self.overview() {
                Ok(overview) => {
                    let size = terminal_size().filter(|_| is_screen);
                    let size = size.map(|(width, height)| (width.0.into(), height.0.into()));
                    self.print(&overview, || format!("{clear}{}", text::top(&overview, size)))?;
                }
                Err(failure) if is_screen && screen < count && failure.is_temporary() => {
                    let reason = text::line(&failure.to_string());
                    writeln!(io::stdout(), "{clear}{reason}Trying again every second.")?;
                }
                Err(failure) => return Err(failure),
            }
        }
        Ok(())
    }

    fn drain(&self) -> Result<(), Failure> {
        let node = self.value("node");
        let began = Instant::now();
        let seconds = *self.options.get_one("timeout").expect("the timeout has a default");
        let drain = || self.client.act(&Action::Drain { node: node.clone() });
        let member_if_up = || {
            let mut members = self.overview()?.members.into_iter();
            Ok::<_, Failure>(members.find(|member| member.id == node && member.status != "down"))
        };
        let first = member_if_up()?;
        drain()?;
        while let Some(first) = &first {
            let same = member_if_up()?.filter(|member| member.incarnation == first.incarnation);
            let stopped = || format!("{node} has stopped, so its children may have lost states");
            let member = same.ok_or_else(|| Failure::Unmet(stopped()))?;
            let left = member.children;
            let message = match member.cordon.as_deref() {
                Some("drained") => break,
                Some("draining") if began.elapsed() < Duration::from_secs(seconds) => {
                    thread::sleep(DRAIN_INTERVAL);
                    continue;
                }
                Some("draining") => format!(
                    "the drain continues; children on {node}: {left}; \
                     `ordu health` names those that no other member can run"
                ),
                Some(_) | None => format!("the drain of {node} was cancelled"),
            };
            return Err(Failure::Unmet(message));
        }
        // The drain of an empty member fails if that member has lost a state.
        drain()?;
        self.report(&Outcome::new(format!("{node} is drained")))
    }

    fn terminate(&self) -> Result<(), Failure> {
        let child = self.child()?;
        let name = self.value("child");
        self.confirm(&format!("{name} and its nested children lose their states. Terminate it?"))?;
        self.act(&Action::Terminate { child })
    }

    fn evict(&self) -> Result<(), Failure> {
        let node = self.value("node");
        self.confirm(&format!("If {node} still runs, its children can run twice. Evict it?"))?;
        self.act(&Action::Evict { node })
    }

    /// Fails unless the command has `--yes`, or a person agrees.
    fn confirm(&self, question: &str) -> Result<(), Failure> {
        if self.options.get_flag("yes") { Ok(()) } else { entities::confirm(question) }
    }

    fn act(&self, action: &Action) -> Result<(), Failure> {
        self.report(&self.client.act(action)?)
    }

    fn report(&self, outcome: &Outcome) -> Result<(), Failure> {
        self.print(outcome, || text::line(&outcome.text))
    }

    /// Returns the id of the child that the command line names.
    fn child(&self) -> Result<String, Failure> {
        let wanted = self.value("child");
        let Snapshot { children, .. } = self.client.get("snapshot", &[])?;
        let named = children.iter().filter(|child| child.name.as_ref() == Some(&wanted));
        let mut ids: Vec<&str> = named.map(|child| child.id.as_str()).collect();
        if ids.is_empty() && ID_DIGITS_MIN <= wanted.len() {
            let all = children.iter().map(|child| child.id.as_str());
            ids.extend(all.filter(|id| id.starts_with(&wanted)));
        }
        match ids.as_slice() {
            [id] => Ok((*id).to_owned()),
            [] => Err(not_found(format!(
                "no child has the name or id {wanted:?}; `ordu names` finds the holder of a \
                 registered name, and `ordu events` takes the whole name or id of an ended child"
            ))),
            _ => Err(Failure::Usage(format!("{wanted:?} is ambiguous; use {}", ids.join(" or ")))),
        }
    }

    fn overview(&self) -> Result<Snapshot, Failure> {
        self.client.get("overview", &[])
    }

    fn option(&self, name: &str) -> Option<&str> {
        self.options.get_one::<String>(name).map(String::as_str)
    }

    fn value(&self, name: &str) -> String {
        self.option(name).expect("the argument is required, or has a default").to_owned()
    }

    /// Prints `value` as one line of JSON, or else its `text`.
    fn print(&self, value: &impl Serialize, text: impl FnOnce() -> String) -> Result<(), Failure> {
        let output = if self.options.get_flag("json") {
            serde_json::to_string(value).expect("all keys of the model are strings") + "\n"
        } else {
            text()
        };
        Ok(io::stdout().write_all(output.as_bytes())?)
    }
}

fn not_found(message: String) -> Failure {
    ApiError::new(ErrorCode::NotFound, message).into()
}
