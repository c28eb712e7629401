//! A real process writes to real files, and is killed.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use ordu::Node;
use ordu::internal::store::{Row, RowId};
use ordu_store_raft::Raft;
use tempfile::TempDir;

use crate::cluster::Network;
use crate::raw::{Random, Writer, Writes, closed, export, id, persist, setting, size};

/// Makes the test the writing process, and names its directory.
const DIRECTORY: &str = "ORDU_KILLED_DIRECTORY";

/// Commits use their rows again after this many.
const ROWS: u64 = 50;

/// Every third commit is large, so that kills also meet new segments and checkpoints.
fn writes(number: u64) -> Writes {
    let row = |bytes: Vec<u8>| Some(Row::plain(bytes.into()));
    let size = if number.is_multiple_of(3) { 1 << 20 } else { 100 };
    vec![
        (id(0, "count"), row(number.to_be_bytes().into())),
        (id(1, [(number % ROWS) as u8]), row(vec![number as u8; size])),
        (id(1, [((number + 20) % ROWS) as u8]), None),
    ]
}

async fn start(directory: &Path) -> (Node, Raft, BTreeMap<RowId, Row>) {
    let raft = Raft::new(directory);
    let node = Network::at(1).builder("a", &[], raft.clone()).start().await.unwrap();
    let rows = persist(async || export(&raft).await).await;
    (node, raft, rows)
}

fn count(rows: &BTreeMap<RowId, Row>) -> u64 {
    rows.get(&id(0, "count")).map_or(0, |row| u64::from_be_bytes(row.bytes[..].try_into().unwrap()))
}

async fn write_until_killed(directory: &Path) {
    let (_node, raft, rows) = start(directory).await;
    let mut writer = Writer::open(&raft).await;
    for number in count(&rows) + 1..u64::MAX {
        writer.commit(writes(number)).await;
        writeln!(io::stdout(), "\nanswered {number}").unwrap();
    }
}

/// Returns the number of the last commit that was answered.
fn run_and_kill(directory: &Path, random: &mut Random) -> u64 {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", "kills::killed_process_loses_no_answered_commit"]);
    let mut child = command.env(DIRECTORY, directory).stdout(Stdio::piped()).spawn().unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
    let mut answers = lines.filter_map(|line| line.strip_prefix("answered ")?.parse().ok());
    let answered = answers.nth(random.below(70) as usize).expect("the process writes");
    std::thread::sleep(Duration::from_micros(random.below(30_000)));
    child.kill().unwrap();
    child.wait().unwrap();
    answers.last().unwrap_or(answered)
}

#[tokio::test]
async fn killed_process_loses_no_answered_commit() {
    if let Some(directory) = std::env::var_os(DIRECTORY) {
        return write_until_killed(directory.as_ref()).await;
    }
    let directory = TempDir::new().unwrap();
    let mut random = Random::new(setting("ORDU_SEED_BASE", 0));
    for _ in 0..setting("ORDU_KILLS", 4) {
        let answered = run_and_kill(directory.path(), &mut random);
        let (node, _, rows) = start(directory.path()).await;
        let found = count(&rows);
        assert!((answered..=answered + 1).contains(&found), "{found} after {answered} answers");
        let expected =
            BTreeMap::from_iter((found.saturating_sub(ROWS) + 1..=found).flat_map(writes));
        let expected = expected.into_iter().filter_map(|(id, row)| Some((id, row?)));
        assert!(rows.into_iter().eq(expected), "the rows are those of {found} whole commits");
        node.abort().await;
        closed(directory.path()).await;
    }
}

/// A file system can save the new content of a file, and lose its new length.
#[tokio::test]
async fn lone_replica_starts_if_its_log_mark_has_lost_its_growth() {
    let directory = TempDir::new().unwrap();
    let mark = directory.path().join("store/log-mark");
    let (node, raft, _) = start(directory.path()).await;
    let length = size(&mark);
    let mut writer = Writer::open(&raft).await;
    for number in 0..130 {
        writer.commit(vec![(id(0, [number]), Some(Row::plain("row".into())))]).await;
    }
    node.abort().await;
    closed(directory.path()).await;
    std::fs::File::options().write(true).open(&mark).unwrap().set_len(length).unwrap();
    assert_eq!(start(directory.path()).await.2.len(), 130);
}
