//! The page or the first comment of each recipe shows its real output, and a page its real code.

#![allow(clippy::unwrap_used, reason = "the helpers belong to tests")]

use std::io::{BufRead, BufReader};

use ordu_tests::recipes::{
    Program, TIMEOUT, assert_pages_show_the_code, assert_pages_show_the_output,
};

const BINARY: &str = env!("CARGO_BIN_EXE_entity-recipes");

#[test]
fn pages_show_the_compiled_code() {
    assert_pages_show_the_code(env!("CARGO_MANIFEST_DIR"));
}

#[test]
fn programs_that_end_print_what_their_pages_show() {
    let recipes =
        ["transfer", "saga", "approval", "fan-out", "provider-limit", "index-entity", "sql-table"];
    assert_pages_show_the_output(BINARY, &recipes);
}

#[test]
fn daily_job_mails_reports() {
    let program = Program::start(BINARY, "daily-job");
    // Each report has a job of its own, so one can overtake another.
    let first_reports =
        program.lines().filter(|line| matches!(line.split(' ').nth(1), Some("1" | "2")));
    let mut lines = Vec::from_iter(first_reports.take(2));
    lines.sort();
    program.assert_shown(0, &lines);
}

#[test]
fn room_sends_its_history_and_resumes() {
    let program = Program::start(BINARY, "room");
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
    let program = Program::start(BINARY, "agent");
    let url = program.url("answers/1");
    assert_eq!(minreq::put(&url).with_body("good morning").send().unwrap().status_code, 200);

    let answer = events(minreq::get(&url), 3);
    program.assert_shown(0, &answer);
    program.assert_shown(1, &events(resume(&url, &answer[0]), 2));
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
