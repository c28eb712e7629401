//! The flight recorder of a node.

use std::fs::{self, File};
use std::io::{self, Write};
#[cfg(unix)]
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ordu_core::flight::{Dump, DumpError, DumpReason, Payloads, Recorder, RecorderSettings};
use ordu_core::internal::hash64;
use ordu_core::transport::Runtime;
use ordu_core::{Config, Input, NodeId, Time};
use tokio::sync::oneshot;

use crate::telemetry::FlightNotes;
use crate::util::blocking::run_blocking;

/// A flight recorder: keeps the latest inputs of the node's state machine in memory, and dumps them
/// to files that can be replayed. Pass the recorder to [`NodeBuilder::flight_recorder`].
///
/// The node writes a dump in three cases:
///
/// * A process of this node is part of a conflict. The node writes at most one dump per minute for
///   conflicts.
/// * The state machine panics.
/// * [`Admin::dump_flight`](crate::admin::Admin::dump_flight) is called.
///
/// A dump also lists the last 4,096 turns, commits and other events of entities, with their keys.
///
/// A file name consists of the name of the node, an increasing number, and the reason. Existing
/// files are not replaced.
///
/// While the node creates a dump, it handles no inputs. Creating a dump takes about four times as
/// long as encoding the state of the node. The file is written in the background. If writing fails,
/// the node logs the error and continues.
///
/// See [`ordu_core::flight`] for the contents of a dump, the replay, and the cost of recording.
///
/// [`NodeBuilder::flight_recorder`]: crate::NodeBuilder::flight_recorder
#[derive(Clone, Debug)]
#[must_use = "pass it to `NodeBuilder::flight_recorder`"]
pub struct FlightRecorder {
    directory: PathBuf,
    settings: RecorderSettings,
    max_files: usize,
}

impl FlightRecorder {
    /// Creates a recorder that writes its dumps to `directory`. The directory is created with the
    /// first dump. On Unix, a new directory has the mode 0700, and each dump 0600.
    pub fn new(directory: impl Into<PathBuf>) -> Self {
        let directory = directory.into();
        let settings = RecorderSettings::default();
        Self { directory, settings, max_files: 16 }
    }

    /// Sets the maximum memory for inputs and states, in bytes. Default: 8 MiB; at most 96 MiB, see
    /// [`RecorderSettings::max_bytes`]. A dump file is about as large as this maximum.
    pub fn max_bytes(mut self, bytes: usize) -> Self {
        self.settings.max_bytes = bytes;
        self
    }

    /// Sets how the states that processes hand over are recorded. Default: only their length and
    /// hash, see [`Payloads`].
    pub fn payloads(mut self, payloads: Payloads) -> Self {
        self.settings.payloads = payloads;
        self
    }

    /// Sets the maximum number of dump files of this node. Default: 16. When this maximum is
    /// reached, the node still writes dumps after panics and on request, but not after conflicts.
    /// Delete files to make room.
    pub fn max_files(mut self, files: usize) -> Self {
        self.max_files = files;
        self
    }
}

pub(crate) struct Flight {
    recorder: Recorder,
    notes: FlightNotes,
    files: Arc<DumpFiles>,
    runtime: Arc<dyn Runtime>,
    last_conflict_dump: Option<Time>,
}

impl Flight {
    const CONFLICT_INTERVAL: Duration = Duration::from_secs(60);

    pub(crate) fn new(
        described: FlightRecorder,
        config: &Config,
        seed: u64,
        created_at: Time,
        runtime: Arc<dyn Runtime>,
    ) -> Self {
        let FlightRecorder { directory, settings, max_files } = described;
        let recorder = Recorder::new(config.clone(), seed, created_at, settings);
        let files = Arc::new(DumpFiles { directory, stem: stem_of(&config.id), max_files });
        Self { recorder, notes: Box::new(Vec::new), files, runtime, last_conflict_dump: None }
    }

    pub(crate) fn set_notes(&mut self, notes: FlightNotes) {
        self.notes = notes;
    }

    fn take_dump(
        &self,
        reason: DumpReason,
        machine: Option<&ordu_core::Node>,
    ) -> Result<Dump, DumpError> {
        let mut dump = self.recorder.dump(reason, machine)?;
        dump.notes = (self.notes)();
        Ok(dump)
    }

    /// Records an input and passes it to `machine`. If `machine` panics, writes a dump and then
    /// resumes the panic.
    pub(crate) fn handle_input(&mut self, machine: &mut ordu_core::Node, now: Time, input: Input) {
        self.recorder.record(now, &input, machine);
        let handled = catch_unwind(AssertUnwindSafe(|| machine.handle(now, input)));
        if let Err(panic) = handled {
            // This task can wait for the disk, because the panic stops the node.
            match self.take_dump(DumpReason::Panic, None) {
                Ok(dump) => drop(self.files.write(&dump)),
                Err(error) => tracing::error!(%error, "cannot dump the inputs that led to a panic"),
            }
            resume_unwind(panic);
        }
    }

    /// Writes a dump after a conflict, unless a conflict was dumped within the last minute.
    pub(crate) fn handle_conflict(&mut self, machine: &ordu_core::Node, now: Time) {
        let is_due = |last: Time| last + Self::CONFLICT_INTERVAL <= now;
        if !self.last_conflict_dump.is_none_or(is_due) {
            return;
        }
        self.last_conflict_dump = Some(now);
        match self.take_dump(DumpReason::Conflict, Some(machine)) {
            Ok(dump) => self.write(dump, |_| ()),
            Err(error) => tracing::warn!(%error, "cannot dump the inputs that led to a conflict"),
        }
    }

    pub(crate) fn dump(&self, machine: &ordu_core::Node, answer: DumpSender) {
        // The send fails if the caller no longer waits for the answer.
        match self.take_dump(DumpReason::Demand, Some(machine)) {
            Ok(dump) => self.write(dump, |written| drop(answer.send(written))),
            Err(source) => drop(answer.send(Err(DumpFlightError::NothingRecorded { source }))),
        }
    }

    /// Writes `dump` without blocking the node's task, and passes the result to `then`.
    fn write(
        &self,
        dump: Dump,
        then: impl FnOnce(Result<PathBuf, DumpFlightError>) + Send + 'static,
    ) {
        let files = Arc::clone(&self.files);
        let write = move || {
            then(files.write(&dump));
            Ok(())
        };
        self.runtime.spawn(Box::pin(async move { drop(run_blocking(write).await) }));
    }
}

pub(crate) type DumpSender = oneshot::Sender<Result<PathBuf, DumpFlightError>>;

#[derive(Debug)]
struct DumpFiles {
    directory: PathBuf,
    stem: String,
    max_files: usize,
}

impl DumpFiles {
    const EXTENSION: &str = "flight";

    fn write(&self, dump: &Dump) -> Result<PathBuf, DumpFlightError> {
        let reason = dump.reason;
        let written = self.write_new(dump);
        match &written {
            Ok(path) => tracing::info!(path = %path.display(), %reason, "wrote a flight dump"),
            Err(error) => {
                let directory = self.directory.display();
                tracing::error!(%error, %directory, %reason, "cannot write a flight dump");
            }
        }
        written
    }

    fn write_new(&self, dump: &Dump) -> Result<PathBuf, DumpFlightError> {
        let mut directories = fs::DirBuilder::new();
        #[cfg(unix)]
        directories.mode(0o700);
        directories.recursive(true).create(&self.directory)?;

        let numbers = self.numbers()?;
        if dump.reason == DumpReason::Conflict && self.max_files <= numbers.len() {
            return Err(DumpFlightError::TooManyFiles { max_files: self.max_files });
        }
        let mut number = numbers.into_iter().max().unwrap_or(0);
        loop {
            number += 1;
            let name = format!("{}.{number:06}.{}.{}", self.stem, dump.reason, Self::EXTENSION);
            let path = self.directory.join(name);
            match write_file(&path, &dump.encode()) {
                Ok(()) => return Ok(path),
                // Another recorder has just created a file with this number, so try the next
                // number.
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => (),
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn numbers(&self) -> io::Result<Vec<u64>> {
        let mut numbers = Vec::new();
        for entry in fs::read_dir(&self.directory)? {
            let name = entry?.file_name();
            let parts: Vec<_> = name.to_str().unwrap_or_default().split('.').collect();
            if let [stem, number, _reason, Self::EXTENSION] = parts[..]
                && stem == self.stem
            {
                numbers.extend(number.parse::<u64>());
            }
        }
        Ok(numbers)
    }
}

/// Writes `bytes` to a new file. If writing fails, the file is removed.
fn write_file(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut options = File::options();
    #[cfg(unix)]
    options.mode(0o600);
    let mut file = options.write(true).create_new(true).open(path)?;
    let written = file.write_all(bytes).and_then(|()| file.sync_all());
    if written.is_err() {
        let _ = fs::remove_file(path);
    }
    written
}

/// Converts the name of a node into the first part of its file names. Keeps ASCII letters, digits,
/// `-` and `_`, and percent-encodes all other bytes. A long name is truncated and gets its hash as
/// a suffix.
fn stem_of(node: &NodeId) -> String {
    const STEM_MAX: usize = 96;
    let mut stem = String::new();
    for byte in node.as_str().bytes() {
        if byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_' {
            stem.push(char::from(byte));
        } else {
            stem.push_str(&format!("%{byte:02x}"));
        }
    }
    if STEM_MAX < stem.len() {
        stem.truncate(STEM_MAX);
        stem.push_str(&format!("-{:016x}", hash64(node.as_str().as_bytes())));
    }
    stem
}

/// The reason why no dump was written.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DumpFlightError {
    /// The node has no flight recorder. Add one with
    /// [`NodeBuilder::flight_recorder`](crate::NodeBuilder::flight_recorder).
    #[error("the node has no flight recorder")]
    NoRecorder,
    /// The node has stopped, and its recording is lost.
    #[error("the node has stopped")]
    Stopped,
    /// The recorder holds no inputs.
    #[error("the flight recorder holds no inputs")]
    NothingRecorded {
        /// Why the recorder has no dump.
        source: DumpError,
    },
    /// The directory holds the maximum number of dumps of this node. Delete some of the files.
    #[error("the directory already holds {max_files} dumps of this node; delete some")]
    TooManyFiles {
        /// The configured limit on the number of files.
        max_files: usize,
    },
    /// The dump file cannot be written. The node and its recorder continue.
    #[error("cannot write to the directory of the flight recorder: {source}")]
    Write {
        /// The error of the file system.
        #[from]
        source: io::Error,
    },
}

#[cfg(test)]
mod tests {
    use ordu_core::placement::{Candidate, Choice, Placement, PlacementStrategy};
    use ordu_core::{Address, ChildSpec, Command, Node, Scope};
    use tempfile::tempdir;

    use super::*;
    use crate::node::testing::test_runtime;
    use crate::util::panics::catch;

    struct Panics;

    impl PlacementStrategy for Panics {
        fn name(&self) -> &str {
            "panics/1"
        }

        fn choose<'a>(&self, _: &Choice<'a>) -> Option<&'a Candidate<'a>> {
            panic!("planned")
        }
    }

    fn dumps_in(directory: impl AsRef<Path>) -> Vec<String> {
        let name = |entry: io::Result<fs::DirEntry>| entry.unwrap().file_name().into_string();
        let mut names = Vec::from_iter(fs::read_dir(directory).unwrap().flat_map(name));
        names.sort();
        names
    }

    fn flight(node: &str, described: FlightRecorder) -> (Flight, Node) {
        let mut config = Config::new(NodeId::new(node).unwrap(), Address::new("a:1").unwrap());
        config.kinds.push("never starts".into());
        config.strategies.insert(Panics);
        let flight = Flight::new(described, &config, 7, Time::ZERO, test_runtime());
        (flight, Node::new(config, 7, Time::ZERO))
    }

    #[tokio::test]
    async fn machine_panic_is_dumped_and_passed_on() {
        let directory = tempdir().unwrap();
        let (mut flight, mut machine) = flight("a/b", FlightRecorder::new(directory.path()));
        let placement = Placement::User("panics/1".into());
        let spec = ChildSpec { placement, ..ChildSpec::new("never starts", "arguments") };
        let command = Command::Start { scope: Scope::named("default"), spec };
        let request = Input::Request { request_id: 1, timeout: Duration::from_secs(5), command };
        let mut handle = |input| catch(|| flight.handle_input(&mut machine, Time::ZERO, input));
        assert_eq!((handle(Input::Flush), handle(Input::Tick)), (Ok(()), Ok(())));
        let text = handle(request).unwrap_err();
        assert!(text.contains("planned"), "{text}");

        assert_eq!(dumps_in(&directory), ["a%2fb.000001.panic.flight"]);
        let bytes = fs::read(directory.path().join("a%2fb.000001.panic.flight")).unwrap();
        let mut dump = Dump::decode(&bytes).unwrap();
        dump.config.strategies.insert(Panics);
        assert_eq!((dump.count, dump.state_hash, dump.reason), (3, None, DumpReason::Panic));
        assert_eq!(catch(|| drop(dump.replay())), Err(text));
    }

    async fn wait_for(directory: &Path, count: usize) {
        for _ in 0..2_000 {
            if dumps_in(directory).len() == count {
                return;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        panic!("{:?} instead of {count}", dumps_in(directory));
    }

    async fn dumped(flight: &Flight, machine: &Node) -> Result<PathBuf, DumpFlightError> {
        let (answer, answered) = oneshot::channel();
        flight.dump(machine, answer);
        answered.await.unwrap()
    }

    #[tokio::test]
    async fn number_of_conflict_dumps_is_limited() {
        let directory = tempdir().unwrap();
        let recorder = FlightRecorder::new(directory.path()).max_files(2);
        let (mut flight, machine) = flight("a", recorder);
        let minute = Flight::CONFLICT_INTERVAL;
        flight.handle_conflict(&machine, Time::ZERO);
        wait_for(directory.path(), 1).await;
        for early in [Duration::ZERO, minute - Duration::from_micros(1)] {
            flight.handle_conflict(&machine, Time::ZERO + early);
        }
        flight.handle_conflict(&machine, Time::ZERO + minute);
        wait_for(directory.path(), 2).await;
        let two = ["a.000001.conflict.flight", "a.000002.conflict.flight"];
        assert_eq!(dumps_in(&directory), two);

        // The limit for conflicts is reached, but a requested dump is still written.
        flight.handle_conflict(&machine, Time::ZERO + minute * 2);
        let path = dumped(&flight, &machine).await.unwrap();
        assert!(path.ends_with("a.000003.demand.flight"), "{}", path.display());
        let full = flight.files.write(&flight.recorder.dump(DumpReason::Conflict, None).unwrap());
        assert!(matches!(full, Err(DumpFlightError::TooManyFiles { max_files: 2 })), "{full:?}");
        assert_eq!(dumps_in(&directory), [two[0], two[1], "a.000003.demand.flight"]);
    }

    /// Existing files are not replaced, and numbers continue after a restart.
    #[tokio::test]
    async fn dumps_do_not_replace_existing_files() {
        let directory = tempdir().unwrap();
        for other in ["a.000007.panic.flight", "ab.000009.panic.flight", "a.x.panic.flight", "b"] {
            fs::write(directory.path().join(other), other).unwrap();
        }
        let (flight, machine) = flight("a", FlightRecorder::new(directory.path()));
        let path = dumped(&flight, &machine).await.unwrap();
        assert!(path.ends_with("a.000008.demand.flight"), "{}", path.display());
        assert_eq!(fs::read(directory.path().join("a.000007.panic.flight")).unwrap().len(), 21);
    }

    #[cfg(unix)]
    #[tokio::test]
    async fn only_the_owner_can_read_a_dump() {
        use std::os::unix::fs::PermissionsExt;

        let root = tempdir().unwrap();
        let directory = root.path().join("dumps");
        let (flight, machine) = flight("a", FlightRecorder::new(&directory));
        let file = dumped(&flight, &machine).await.unwrap();
        let mode = |path: PathBuf| path.metadata().unwrap().permissions().mode() & 0o777;
        assert_eq!([directory, file].map(mode), [0o700, 0o600]);
    }

    /// A disk error does not stop the node.
    #[tokio::test]
    async fn failure_to_create_the_directory_is_reported() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let (mut flight, machine) = flight("a", FlightRecorder::new(file.path().join("dumps")));
        flight.handle_conflict(&machine, Time::ZERO);
        let error = dumped(&flight, &machine).await.unwrap_err();
        assert!(matches!(error, DumpFlightError::Write { .. }), "{error:?}");
    }

    #[test]
    fn long_node_names_give_valid_file_names() {
        let longest = NodeId::new("é".repeat(127)).unwrap();
        let other = NodeId::new(format!("{}e", "é".repeat(126))).unwrap();
        assert!(stem_of(&longest).len() < 128);
        assert_ne!(stem_of(&longest), stem_of(&other));
        assert_eq!(stem_of(&NodeId::new("shop-1_x.y").unwrap()), "shop-1_x%2ey");
    }
}
