//! Follows the tutorial and the README of `entities` as a reader does, with real processes.

mod page;
mod terminal;

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::page::{Step, steps};
use crate::terminal::Terminal;

const README: &str = include_str!("../../../../README.md");
const TUTORIAL: &str = include_str!("../../../../../entities/docs/src/tutorial.md");

#[test]
fn pages_show_the_compiled_programs() {
    assert_eq!(programs(README), [include_str!("../../src/bin/counter.rs")]);
    assert_eq!(programs(TUTORIAL), [include_str!("../../src/main.rs")]);
}

#[test]
fn readme_counter_continues_after_a_kill() {
    let directory = tempfile::tempdir().unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_counter"));
    command.current_dir(&directory);

    let mut first = Terminal::run(&mut command);
    assert_eq!(first.next_line().unwrap(), "1");
    assert_eq!(first.next_line().unwrap(), "2");
    let last = 2 + first.kill().len();

    let mut second = Terminal::run(&mut command);
    let next: usize = second.next_line().unwrap().parse().unwrap();
    // The kill can come between a commit and its line.
    assert!([last + 1, last + 2].contains(&next), "{next} follows {last}");
}

#[test]
fn tutorial_creates_a_project_with_the_dependencies_of_this_package() {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    let clone = package.ancestors().nth(3).unwrap().to_str().unwrap();
    let parent = tempfile::tempdir().unwrap();
    let mut directory = parent.path().to_owned();

    for step in steps(TUTORIAL) {
        let Step::Command(command) = step else { continue };
        let words = Vec::from_iter(command.split_whitespace());
        match words[..] {
            ["cd", folder] => directory.push(folder),
            ["cargo", "new" | "add", ..] => {
                let arguments = words[1..].iter().map(|word| word.replace("../ordu", clone));
                cargo(&directory, arguments);
            }
            // A build takes minutes, and this package has the same program.
            ["cargo", "build"] | ["cargo", "run", "--", ..] => {}
            _ => panic!("no test runs `{command}`"),
        }
    }

    assert_eq!(dependencies(&directory), dependencies(package));
}

#[test]
#[ignore = "a node that stalls for 3 s changes the output; `.ci/long processes` runs it"]
fn tutorial_shows_what_the_terminals_print() {
    let directory = tempfile::tempdir().unwrap();
    let mut free_ports = free_ports();
    let mut ports = BTreeMap::new();
    let mut running = BTreeMap::new();
    let mut has_killed = false;

    for step in steps(TUTORIAL) {
        println!("{step:?}");
        match step {
            Step::Program(_) => {}
            Step::Command(line) => {
                let Some(arguments) = line.strip_prefix("cargo run -- ") else { continue };
                let (name, shown_ports) = arguments.split_once(' ').unwrap();
                let mut command = Command::new(env!("CARGO_BIN_EXE_tutorial"));
                command.current_dir(&directory).arg(name);
                for shown in shown_ports.split(' ') {
                    let shown: u16 = shown.parse().unwrap();
                    let port = ports.entry(shown).or_insert_with(|| free_ports.next().unwrap());
                    command.arg(port.to_string());
                }
                let previous = running.insert(name, Terminal::run(&mut command));
                assert!(previous.is_none(), "terminal {name} is busy");
            }
            Step::Type { terminal, line } => running.get_mut(terminal).unwrap().type_line(line),
            Step::See { terminal, lines } => match running.get_mut(terminal) {
                Some(screen) => screen.expect_lines(lines),
                None => assert!(lines.is_empty(), "nothing runs in terminal {terminal}"),
            },
            Step::Kill { terminals } => {
                running.values().for_each(Terminal::assert_all_is_read);
                for terminal in terminals {
                    running.remove(terminal).unwrap().kill();
                    has_killed = true;
                }
            }
        }
    }

    running.values().for_each(Terminal::assert_all_is_read);
    assert!(has_killed, "the test has not found the instructions");
}

fn programs(page: &'static str) -> Vec<&'static str> {
    let mut programs = Vec::new();
    for step in steps(page) {
        if let Step::Program(program) = step {
            programs.push(program);
        }
    }
    programs
}

/// These ports lie below those that the operating system assigns. So no other test takes the port
/// of a node while that node is down.
fn free_ports() -> impl Iterator<Item = u16> {
    let first = fastrand::u16(10_000..30_000);
    (first..32_768).filter(|&port| TcpListener::bind(("127.0.0.1", port)).is_ok())
}

/// Runs cargo, and returns its standard output.
fn cargo(directory: &Path, arguments: impl IntoIterator<Item = String>) -> Vec<u8> {
    let mut command = Command::new(env!("CARGO"));
    command.current_dir(directory).arg("--offline").args(arguments);
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

/// Returns the features of each normal dependency of the package that `directory` is named after.
fn dependencies(directory: &Path) -> BTreeMap<String, Value> {
    let arguments = ["metadata", "--no-deps", "--format-version=1"].map(String::from);
    let metadata: Value = serde_json::from_slice(&cargo(directory, arguments)).unwrap();
    let name = directory.file_name().unwrap().to_str().unwrap();
    let packages = metadata["packages"].as_array().unwrap();
    let package = packages.iter().find(|package| package["name"] == name).unwrap();

    let mut features = BTreeMap::new();
    for dependency in package["dependencies"].as_array().unwrap() {
        if dependency["kind"].is_null() {
            let name = dependency["name"].as_str().unwrap();
            features.insert(name.to_owned(), dependency["features"].clone());
        }
    }
    features
}
