//! The commands for single entities.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, IsTerminal, Read, Write};
use std::path::Path;
use std::{env, process};

use ordu_console::model::{Entity, Entry, Json, Line, Repair, Reply, Rows, Steps};

use crate::client::Failure;
use crate::{Run, entity_text, history, text};

/// `entity` shows the last steps of so many jobs, and so many steps of each.
const PREVIEWED_JOBS: usize = 5;
const PREVIEWED_STEPS: u64 = 10;

/// How many entries of the history `entity` shows.
const PREVIEWED_HISTORY: u64 = 10;

/// A job cannot have more steps.
const STEPS_MAX: u64 = 4_096;

impl Run<'_> {
    pub(crate) fn entity(&self) -> Result<(), Failure> {
        let entity = self.client.get("entity", &self.query([]))?;
        self.print(&entity, || {
            entity_text::entity(&entity)
                + &self.preview_steps(&entity)
                + &self.preview_history(&entity)
        })
    }

    pub(crate) fn steps(&self) -> Result<(), Failure> {
        let last = self.options.get_one::<u64>("last").copied().unwrap_or(STEPS_MAX);
        let steps = self.read_steps(&self.call_id()?, last)?;
        self.print(&steps, || entity_text::steps(&steps))
    }

    pub(crate) fn state(&self) -> Result<(), Failure> {
        let (state, tag) = self.read_state()?;
        writeln!(io::stderr(), "tag {tag}")?;
        self.print(&state, || entity_text::json(&state))
    }

    pub(crate) fn rows(&self) -> Result<(), Failure> {
        let last = self.number("last");
        let mut after = None;
        loop {
            let query = self.query([
                ("path", self.option("path")),
                ("after", after.as_deref()),
                ("last", last.as_deref()),
                ("limit", Some("1000")),
            ]);
            let page: Rows = self.client.get("rows", &query)?;
            page.entries.iter().try_for_each(|entry| self.print_entry(entry))?;
            after = page.next;
            if after.is_none() || last.is_some() {
                return Ok(());
            }
        }
    }

    pub(crate) fn follow(&self) -> Result<(), Failure> {
        let after = self.number("after");
        let query = self.query([("path", self.option("path")), ("after", after.as_deref())]);
        self.client.stream("follow", &query, None, |line, _| {
            if let Line::Entry(entry) = line { self.print_entry(entry) } else { Ok(()) }
        })
    }

    pub(crate) fn call(&self) -> Result<(), Failure> {
        let arguments = parse(self.value("arguments").as_bytes())?;
        let key = ("idempotency_key", self.option("idempotency-key"));
        let query = self.query([("method", self.option("method")), key]);
        let reply: Reply = self.client.post("call", &query, &arguments)?;
        self.print(&reply, || text::line(&reply.text) + &entity_text::json(&reply.reply))
    }

    pub(crate) fn edit(&self) -> Result<(), Failure> {
        if let Some(file) = self.option("file") {
            return self.replace(&parse(open(file)?)?, &self.value("tag"));
        }
        let (old, tag) = self.read_state()?;
        // Only its owner can read the file.
        let file = tempfile::Builder::new().prefix("ordu-").suffix(".json").tempfile()?;
        // On Windows, an editor may fail to save a file that is still open here.
        let file = file.into_temp_path();
        let shown = format!("{old:#}\n");
        fs::write(&file, &shown)?;
        loop {
            run_editor(&file)?;
            let edited = fs::read(&file)?;
            if edited == shown.as_bytes() {
                return Err(Failure::Unmet("the editor has saved no change".into()));
            }
            let result =
                parse(without_byte_order_mark(&*edited)?).and_then(|new| self.replace(&new, &tag));
            match result {
                Err(mistake) if mistake.exit_status() == 2 && io::stdin().is_terminal() => {
                    confirm(&format!("{mistake}. Edit it again?"))?;
                }
                Err(failure) => {
                    let path = file.keep().map_err(io::Error::from)?;
                    writeln!(io::stderr(), "your text for the tag {tag} is in {}", path.display())?;
                    return Err(failure);
                }
                Ok(()) => return Ok(()),
            }
        }
    }

    pub(crate) fn correct_call(&self) -> Result<(), Failure> {
        let arguments = parse(self.value("arguments").as_bytes())?;
        let id = self.call_id()?;
        let query = self.query([("id", Some(&id))]);
        self.report(&self.client.post("correct-call", &query, &arguments)?)
    }

    pub(crate) fn pause_or_resume(&self, route: &str) -> Result<(), Failure> {
        if let Some(keys) = self.chosen_keys()? {
            return self.post_to_each(
                route,
                &[],
                keys.into_iter().map(|key| (key, serde_json::Map::new())),
            );
        }
        self.report(&self.client.post(route, &self.query([]), &serde_json::Map::new())?)
    }

    pub(crate) fn discard_call(&self) -> Result<(), Failure> {
        // While the question is open, another call can take the name.
        let id = self.call_id()?;
        self.confirm("A discarded call never runs again. Discard it?")?;
        self.repair(&Repair::DiscardCall(id))
    }

    pub(crate) fn delete(&self) -> Result<(), Failure> {
        let kind = self.value("kind");
        let Some(keys) = self.chosen_keys()? else {
            self.confirm(&format!("Its jobs stay. Delete {kind} {} for good?", self.value("key")))?;
            return self.repair(&Repair::Delete);
        };
        self.confirm(&format!(
            "Their jobs stay. Delete {} of the kind {kind} for good?",
            keys.len()
        ))?;
        self.post_to_each("repair", &[], keys.into_iter().map(|key| (key, Repair::Delete)))
    }

    pub(crate) fn repair(&self, repair: &Repair) -> Result<(), Failure> {
        self.report(&self.client.post("repair", &self.query([]), repair)?)
    }

    /// Returns the id of the stored call that the command line names.
    pub(crate) fn call_id(&self) -> Result<String, Failure> {
        let wanted = self.value("id");
        // An id works even if this node cannot read the entity.
        let calls = match self.client.get::<Entity>("entity", &self.query([])) {
            Ok(entity) => entity.calls,
            Err(_) if wanted.bytes().all(|digit| digit.is_ascii_hexdigit()) => {
                return Ok(wanted);
            }
            Err(failure) => return Err(failure),
        };
        let named = calls.into_iter().filter(|call| call.name.as_ref() == Some(&wanted));
        let mut ids = Vec::from_iter(named.map(|call| call.id));
        if 1 < ids.len() {
            return Err(Failure::Usage(format!(
                "{wanted:?} is ambiguous; use {}",
                ids.join(" or ")
            )));
        }
        Ok(ids.pop().unwrap_or(wanted))
    }

    fn replace(&self, state: &Json, tag: &str) -> Result<(), Failure> {
        self.report(&self.client.post("state", &self.query([("tag", Some(tag))]), state)?)
    }

    fn read_state(&self) -> Result<(Json, String), Failure> {
        let Entity { state, tag, problem, .. } = self.client.get("entity", &self.query([]))?;
        let reason = problem.unwrap_or_else(|| "the entity has no stored state".to_owned());
        Ok((state, tag.ok_or(Failure::Unmet(reason))?))
    }

    fn read_steps(&self, id: &str, last: u64) -> Result<Steps, Failure> {
        self.client.get("steps", &self.query([("id", Some(id)), ("last", Some(&last.to_string()))]))
    }

    /// A job can end before its steps are read, so a failure only becomes a line of the text.
    fn preview_steps(&self, entity: &Entity) -> String {
        let mut jobs = entity.calls.iter().filter(|call| call.has_steps);
        let mut preview = String::new();
        for job in jobs.by_ref().take(PREVIEWED_JOBS) {
            let name = job.name.as_deref().unwrap_or_default();
            preview += "\n";
            preview += &text::line(&format!("Steps of the job {name}:"));
            preview += &match self.read_steps(&job.id, PREVIEWED_STEPS) {
                Ok(steps) => entity_text::steps(&steps),
                Err(failure) => text::line(&format!("They are unknown: {failure}")),
            };
        }
        if jobs.next().is_some() {
            preview += "\nMore jobs have steps; see `ordu steps`.\n";
        }
        preview
    }

    fn preview_history(&self, entity: &Entity) -> String {
        let heading = match entity.history {
            0 => return String::new(),
            1..=PREVIEWED_HISTORY => "\nHistory:\n",
            _ => "\nThe latest history; `ordu history` shows all:\n",
        };
        heading.to_owned()
            + &match self.read_history(&self.value("key"), 0, PREVIEWED_HISTORY) {
                Ok(entries) => entries.iter().map(history::describe).collect(),
                Err(failure) => text::line(&format!("It is unknown: {failure}")),
            }
    }

    fn print_entry(&self, entry: &Entry) -> Result<(), Failure> {
        self.print(entry, || entity_text::entry(entry))
    }

    fn number(&self, name: &str) -> Option<String> {
        self.options.get_one::<u64>(name).map(u64::to_string)
    }

    /// Returns the parameters that name the entity, and then `more`.
    fn query<'a, const N: usize>(
        &'a self,
        more: [(&'a str, Option<&'a str>); N],
    ) -> Vec<(&'a str, Option<&'a str>)> {
        ["kind", "key"].map(|name| (name, self.option(name))).into_iter().chain(more).collect()
    }
}

/// The path `-` is the standard input.
pub(crate) fn open(path: &str) -> Result<Box<dyn BufRead>, Failure> {
    let input = match path {
        "-" => without_byte_order_mark(io::stdin().lock()),
        _ => File::open(path).and_then(|file| without_byte_order_mark(BufReader::new(file))),
    };
    input.map_err(|error| unreadable(path, &error))
}

/// Some editors and shells begin a text with this mark, which is no part of its first line.
fn without_byte_order_mark<'a>(mut input: impl BufRead + 'a) -> io::Result<Box<dyn BufRead + 'a>> {
    const MARK: &[u8] = "\u{feff}".as_bytes();
    let mut start = Vec::new();
    input.by_ref().take(MARK.len() as u64).read_to_end(&mut start)?;
    if start == MARK {
        start.clear();
    }
    Ok(Box::new(io::Cursor::new(start).chain(input)))
}

pub(crate) fn unreadable(path: &str, error: &io::Error) -> Failure {
    Failure::Usage(format!("cannot read {path}: {error}"))
}

/// Fails unless a person agrees.
pub(crate) fn confirm(question: &str) -> Result<(), Failure> {
    if !io::stdin().is_terminal() {
        return Err(Failure::Usage(format!("{question} To confirm, add --yes")));
    }
    write!(io::stderr(), "{} [y/N] ", text::line(question).trim_end())?;
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    let agrees = ["y", "yes"].contains(&answer.trim().to_lowercase().as_str());
    if agrees { Ok(()) } else { Err(Failure::Unmet("nothing has changed".into())) }
}

pub(crate) fn parse(text: impl Read) -> Result<Json, Failure> {
    serde_json::from_reader(text).map_err(|error| Failure::Usage(format!("invalid JSON: {error}")))
}

fn run_editor(file: &Path) -> Result<(), Failure> {
    let mut editors = ["VISUAL", "EDITOR"].into_iter().flat_map(env::var);
    let editor = editors.find(|editor| !editor.is_empty()).unwrap_or_default();
    let mut words = editor.split_whitespace();
    let advice = || Failure::Usage("set EDITOR, or give --file and --tag".into());
    match process::Command::new(words.next().ok_or_else(advice)?).args(words).arg(file).status() {
        Ok(status) if status.success() => Ok(()),
        Ok(_) => Err(Failure::Unmet("the editor has failed; nothing has changed".into())),
        Err(error) => Err(Failure::Usage(format!("cannot run {editor}: {error}"))),
    }
}
