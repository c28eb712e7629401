//! The page of each recipe shows its real code and its real output.

#![allow(clippy::unwrap_used, reason = "the helpers belong to tests")]

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::Command;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

use ordu_launcher::Process;

const PACKAGE: &str = env!("CARGO_MANIFEST_DIR");
const TIMEOUT: Duration = Duration::from_secs(120);
/// The word after each of these differs between runs.
const LABELS: [&str; 3] = ["node", "id", "id:"];

#[test]
fn pages_show_the_compiled_code() {
    for file in fs::read_dir(Path::new(PACKAGE).join("src")).unwrap() {
        let path = file.unwrap().path();
        let recipe = path.file_stem().unwrap().to_str().unwrap().replace('_', "-");
        if recipe == "main" {
            continue;
        }
        let source = read(&path).replace("pub(crate) async fn main", "async fn main");
        let shown = blocks(&recipe, "rust,ignore").join("\n");
        assert!(shown == source, "copy {} into {recipe}.md", path.display());
    }
}

#[test]
fn programs_that_end_print_what_their_pages_show() {
    let recipes = [
        "existing-code",
        "singleton",
        "worker-per-device",
        "pool",
        "transfer",
        "saga",
        "approval",
        "fan-out",
        "provider-limit",
        "index-entity",
        "sql-table",
    ];
    for mut program in recipes.map(Program::start) {
        program.assert_shown(0, &Vec::from_iter(program.lines()));
        assert!(program.process.wait(TIMEOUT).success());
    }
}

#[test]
fn daily_job_mails_reports() {
    let program = Program::start("daily-job");
    // Each report has a job of its own, so one can overtake another.
    let first_reports =
        program.lines().filter(|line| matches!(line.split(' ').nth(1), Some("1" | "2")));
    let mut lines = Vec::from_iter(first_reports.take(2));
    lines.sort();
    program.assert_shown(0, &lines);
}

#[test]
fn room_sends_its_history_and_resumes() {
    let program = Program::start("room");
    let url = program.url("rooms/lobby");
    for (key, text) in [("1", "hello"), ("1", "hello"), ("2", "anyone here?")] {
        let request = minreq::post(&url).with_header("Idempotency-Key", key).with_body(text);
        assert_eq!(request.send().unwrap().status_code, 200);
    }

    let history = events(minreq::get(&url), 2);
    program.assert_shown(0, &history);
    program.assert_shown(1, &events(resume(&url, &history[0]), 1));

    let other_room = url.replace("lobby", "attic");
    assert_eq!(events(resume(&other_room, &history[0]), 1)[1], "event: reset");
}

#[test]
fn agent_streams_and_resumes() {
    let program = Program::start("agent");
    let url = program.url("answers/1");
    assert_eq!(minreq::put(&url).with_body("good morning").send().unwrap().status_code, 200);

    let answer = events(minreq::get(&url), 3);
    program.assert_shown(0, &answer);
    program.assert_shown(1, &events(resume(&url, &answer[0]), 2));
}

struct Program {
    recipe: &'static str,
    process: Process,
    output: Receiver<String>,
}

impl Program {
    fn start(recipe: &'static str) -> Self {
        let mut command = Command::new(env!("CARGO_BIN_EXE_recipes"));
        command.arg(recipe).env("ADDRESS", "127.0.0.1:0").env("SCHEDULE", "*/2 * * * * *");
        let (sender, output) = mpsc::channel();
        let process = Process::with_lines(&mut command, move |line| _ = sender.send(line)).unwrap();
        Self { recipe, process, output }
    }

    fn lines(&self) -> impl Iterator<Item = String> {
        std::iter::from_fn(|| match self.output.recv_timeout(TIMEOUT) {
            Ok(line) => Some(line),
            Err(RecvTimeoutError::Disconnected) => None,
            Err(RecvTimeoutError::Timeout) => panic!("{} prints nothing more", self.recipe),
        })
    }

    fn url(&self, path: &str) -> String {
        let line = self.lines().next().unwrap();
        format!("http://{}/{path}", line.strip_prefix("listening on ").unwrap())
    }

    /// Compares `lines` with the page's block of output that has this index.
    #[track_caller]
    fn assert_shown(&self, index: usize, lines: &[String]) {
        let block = &blocks(self.recipe, "text")[index];
        let shown = Vec::from_iter(block.lines().filter(|line| !line.is_empty()).map(masked));
        let printed = Vec::from_iter(lines.iter().map(|line| masked(line)));
        assert_eq!(printed, shown, "{}.md shows another output", self.recipe);
    }
}

fn masked(line: &str) -> String {
    let mut words = Vec::new();
    for word in line.split(' ') {
        let varies = words.last().is_some_and(|previous| LABELS.contains(previous));
        words.push(if varies { "_" } else { word });
    }
    words.join(" ")
}

fn resume(url: &str, id_line: &str) -> minreq::Request {
    minreq::get(url).with_header("Last-Event-ID", id_line.strip_prefix("id: ").unwrap())
}

/// Returns the two lines of each of the first `count` events, without keep-alive comments.
fn events(request: minreq::Request, count: usize) -> Vec<String> {
    let response = request.with_timeout(TIMEOUT.as_secs()).send_lazy().unwrap();
    let lines = BufReader::new(response).lines().map(Result::unwrap);
    lines.filter(|line| !line.is_empty() && !line.starts_with(':')).take(2 * count).collect()
}

fn blocks(recipe: &str, language: &str) -> Vec<String> {
    let page = read(&Path::new(PACKAGE).join(format!("../../docs/src/recipes/{recipe}.md")));
    let fence = format!("```{language}\n");
    page.split(&fence).skip(1).map(|rest| rest.split("```").next().unwrap().to_owned()).collect()
}

/// Git on Windows can change the ends of lines.
fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap().replace("\r\n", "\n")
}
