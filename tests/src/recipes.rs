//! Checks that the documentation of a recipe shows its real code and its real output.
//!
//! A recipe is documented by its page in one of the books. If it has no page, the `//!` comment of
//! its program shows the output, in `text` blocks as a page would.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

use ordu_launcher::Process;

use crate::repository::root;

/// The limit of every wait, sized for slow machines.
pub const TIMEOUT: Duration = Duration::from_secs(120);
/// The word after each of these differs between runs.
const LABELS: [&str; 3] = ["node", "id", "id:"];

/// Compares each recipe of the package in the folder `package` with its page. A recipe without a
/// page must show its output in its `//!` comment.
pub fn assert_pages_show_the_code(package: &str) {
    for file in fs::read_dir(Path::new(package).join("src")).unwrap() {
        let path = file.unwrap().path();
        let recipe = path.file_stem().unwrap().to_str().unwrap().replace('_', "-");
        if recipe == "main" {
            continue;
        }
        let source = read(&path).replace("pub(crate) async fn main", "async fn main");
        if let Some(page) = page(&recipe) {
            let shown = blocks(&read(&page), "rust,ignore").join("\n");
            assert!(shown == source, "copy {} into {recipe}.md", path.display());
        } else {
            let outputs = blocks(&module_comment(&source), "text");
            assert!(!outputs.is_empty(), "{} has no page, and shows no output", path.display());
        }
    }
}

/// Runs `recipes` side by side to their end, and compares the output of each with its
/// documentation.
pub fn assert_pages_show_the_output(binary: &str, recipes: &[&'static str]) {
    for mut program in Vec::from_iter(recipes.iter().map(|recipe| Program::start(binary, recipe))) {
        program.assert_shown(0, &Vec::from_iter(program.lines()));
        assert!(program.process.wait(TIMEOUT).success());
    }
}

/// A recipe that runs as a real process.
pub struct Program {
    recipe: &'static str,
    process: Process,
    output: Receiver<String>,
}

impl Program {
    /// Starts `recipe`, which is a part of the program at `binary`.
    pub fn start(binary: &str, recipe: &'static str) -> Self {
        let mut command = Command::new(binary);
        command.arg(recipe).env("ADDRESS", "127.0.0.1:0").env("SCHEDULE", "*/2 * * * * *");
        let (sender, output) = mpsc::channel();
        let process = Process::with_lines(&mut command, move |line| _ = sender.send(line)).unwrap();
        Self { recipe, process, output }
    }

    /// Waits for each line of the output.
    pub fn lines(&self) -> impl Iterator<Item = String> {
        std::iter::from_fn(|| match self.output.recv_timeout(TIMEOUT) {
            Ok(line) => Some(line),
            Err(RecvTimeoutError::Disconnected) => None,
            Err(RecvTimeoutError::Timeout) => panic!("{} prints nothing more", self.recipe),
        })
    }

    /// Reads the address of the server from the output, and appends `path`.
    pub fn url(&self, path: &str) -> String {
        let line = self.lines().next().unwrap();
        format!("http://{}/{path}", line.strip_prefix("listening on ").unwrap())
    }

    /// Compares `lines` with the documented block of output that has this index.
    #[track_caller]
    pub fn assert_shown(&self, index: usize, lines: &[String]) {
        let block = &blocks(&documentation(self.recipe), "text")[index];
        let shown = Vec::from_iter(block.lines().filter(|line| !line.is_empty()).map(masked));
        let printed = Vec::from_iter(lines.iter().map(|line| masked(line)));
        assert_eq!(printed, shown, "the documentation of {} shows another output", self.recipe);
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

/// Returns the page of `recipe`, or else the `//!` comment of its program.
fn documentation(recipe: &str) -> String {
    if let Some(page) = page(recipe) {
        return read(&page);
    }
    let file = format!("examples/recipes/src/{}.rs", recipe.replace('-', "_"));
    module_comment(&read(&find(&file).expect("one of the packages has the recipe")))
}

fn page(recipe: &str) -> Option<PathBuf> {
    find(&format!("docs/src/recipes/{recipe}.md"))
}

/// Looks for `file` in the root of the repository, and then in the folder `entities`.
fn find(file: &str) -> Option<PathBuf> {
    let paths = [root().join(file), root().join("entities").join(file)];
    paths.into_iter().find(|path| path.exists())
}

/// Returns the Markdown in the `//!` lines at the top of `source`.
fn module_comment(source: &str) -> String {
    let mut markdown = String::new();
    for line in source.lines().map_while(|line| line.strip_prefix("//!")) {
        markdown.push_str(line.strip_prefix(' ').unwrap_or(line));
        markdown.push('\n');
    }
    markdown
}

fn blocks(markdown: &str, language: &str) -> Vec<String> {
    let fence = format!("```{language}\n");
    let rests = markdown.split(&fence).skip(1);
    rests.map(|rest| rest.split("```").next().unwrap().to_owned()).collect()
}

/// Git on Windows can change the ends of lines.
fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap().replace("\r\n", "\n")
}
