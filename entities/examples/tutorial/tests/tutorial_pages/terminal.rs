//! A running program with a keyboard and a screen.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::Duration;

/// Only a failing test waits this long.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Kills its program on drop. So does Ctrl-C, because the programs handle no signal.
pub struct Terminal {
    program: Child,
    output: Receiver<String>,
    /// The typed line, which the screen shows before the answer.
    echo: Option<String>,
}

impl Terminal {
    pub fn run(command: &mut Command) -> Self {
        let mut program = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(program.stdout.take().unwrap()).lines();
        let (sender, output) = mpsc::channel();
        thread::spawn(move || lines.map_while(Result::ok).try_for_each(|line| sender.send(line)));
        Self { program, output, echo: None }
    }

    pub fn type_line(&mut self, line: &str) {
        writeln!(self.program.stdin.as_ref().unwrap(), "{line}").unwrap();
        self.echo = Some(line.to_owned());
    }

    /// Waits for the next line on the screen.
    pub fn next_line(&mut self) -> Result<String, RecvTimeoutError> {
        match self.echo.take() {
            Some(line) => Ok(line),
            None => self.output.recv_timeout(TIMEOUT),
        }
    }

    /// Waits for exactly these lines. Their order is free, because `main` and a child both print.
    pub fn expect_lines(&mut self, mut missing: Vec<&str>) {
        while !missing.is_empty() {
            let line = self.next_line();
            match missing.iter().position(|&expected| line.as_deref() == Ok(expected)) {
                Some(index) => missing.remove(index),
                None => panic!("expected {missing:?}, but got {line:?}"),
            };
        }
    }

    pub fn assert_all_is_read(&self) {
        assert_eq!(self.output.try_recv().ok(), None, "the page lacks a line");
    }

    /// Kills the program, and returns its unread lines.
    pub fn kill(mut self) -> Vec<String> {
        self.program.kill().unwrap();
        self.output.iter().collect()
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // An error means that the program has ended already.
        let _ = self.program.kill();
        let _ = self.program.wait();
    }
}
