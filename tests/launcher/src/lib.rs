//! Starts and controls node processes for the examples, benchmarks and tests of Ordu.
//!
//! A [`NodeProcess`] is usually the same program again, and the two exchange lines of JSON. The
//! node reads its [`setup`], answers its [`requests`], and can send a [`report`] at any time. The
//! setup is no argument, because other users can read those.

#![allow(clippy::disallowed_methods, reason = "real processes take real time")]

mod node;

use std::io::{self, BufRead as _, BufReader, Read as _};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

pub use crate::node::{Answer, Caller, NodeProcess, report, requests, setup};

/// A process, which is killed on drop, even if it is frozen.
#[derive(Debug)]
pub struct Process(Child);

/// What [`Process::signal`] does to a process.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Signal {
    /// Suspends it, by `SIGSTOP`.
    Freeze,
    /// Resumes it, by `SIGCONT`.
    Thaw,
    /// Asks it to end, by `SIGTERM`.
    Terminate,
    /// Ends it as in a crash, by `SIGKILL`.
    Kill,
}

impl Process {
    /// Starts any program.
    pub fn spawn(command: &mut Command) -> io::Result<Self> {
        command.spawn().map(Self)
    }

    /// Starts a program with piped input. A thread passes each line of its output to `on_line`,
    /// and drops `on_line` when the output ends.
    pub fn with_lines(
        command: &mut Command,
        on_line: impl FnMut(String) + Send + 'static,
    ) -> io::Result<Self> {
        let mut process = Self::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()))?;
        let output = BufReader::new(process.0.stdout.take().expect("the output is piped"));
        thread::spawn(|| output.lines().map_while(Result::ok).for_each(on_line));
        Ok(process)
    }

    /// Closes the input, which ends the [`requests`], and [waits](Process::wait) for the end.
    #[track_caller]
    pub fn finish(&mut self, timeout: Duration) -> ExitStatus {
        self.0.stdin = None;
        self.wait(timeout)
    }

    /// Returns the id of the process in the operating system.
    pub fn id(&self) -> u32 {
        self.0.id()
    }

    /// Returns an amount of memory in bytes, such as `VmRSS` or its peak `VmHWM`. Needs Linux.
    pub fn memory(&self, field: &str) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.id()));
        let status = status.expect("the process runs, and the system is Linux");
        let mut words = status.split([':', ' ', '\t', '\n']).skip_while(|word| *word != field);
        1_024 * words.find_map(|word| word.parse::<u64>().ok()).expect("the status has the field")
    }

    /// Sends a signal. Fails on systems other than Unix.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        #[cfg(unix)]
        {
            use rustix::process::{Pid, Signal as Number, kill_process};
            let number = match signal {
                Signal::Freeze => Number::STOP,
                Signal::Thaw => Number::CONT,
                Signal::Terminate => Number::TERM,
                Signal::Kill => Number::KILL,
            };
            Ok(kill_process(Pid::from_child(&self.0), number)?)
        }
        #[cfg(not(unix))]
        Err(io::Error::other(format!("cannot send {signal:?}: signals need Unix")))
    }

    /// Kills the process unless it has ended, and waits for its end.
    pub fn kill(&mut self) {
        // An error means that the process has ended already.
        drop((self.0.kill(), self.0.wait()));
    }

    /// Returns `None` while the process runs.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.0.try_wait().expect("the process is a child of this one")
    }

    /// Waits for the end of the process. Panics after `timeout`.
    #[track_caller]
    pub fn wait(&mut self, timeout: Duration) -> ExitStatus {
        wait_for("the end of a process", timeout, || self.exit_status())
    }

    /// Reads the standard error to its end. The command must have piped it.
    pub fn errors(&mut self) -> io::Result<String> {
        let mut text = String::new();
        self.0.stderr.take().ok_or(io::ErrorKind::BrokenPipe)?.read_to_string(&mut text)?;
        Ok(text)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Returns the command that starts this program again.
pub fn this_program() -> Command {
    Command::new(env::current_exe().expect("the program has a path"))
}

/// Returns the command that runs one test of this test program, by its full path.
pub fn this_test(test: &str) -> Command {
    let mut command = this_program();
    command.args(["--exact", test, "--nocapture"]);
    command
}

/// Repeats `attempt` until it returns a value. Panics after `timeout`.
#[track_caller]
pub fn wait_for<T>(what: &str, timeout: Duration, mut attempt: impl FnMut() -> Option<T>) -> T {
    let began = Instant::now();
    loop {
        if let Some(value) = attempt() {
            return value;
        }
        assert!(began.elapsed() < timeout, "waited {timeout:?} for {what}");
        thread::sleep(Duration::from_millis(10));
    }
}

/// Makes Linux kill this process when the thread that has started it ends. A frozen process cannot
/// notice that its input is closed.
pub fn die_with_launcher() {
    // If this fails, the closed input still ends a process that is not frozen.
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL));
}
