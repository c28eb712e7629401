//! Access to a replica's directory. All disk I/O runs on dedicated threads, so a hanging disk never
//! blocks an async task.
//!
//! The log, the reads, the checkpoints and the compactions each have their own threads. The first
//! failure stops all of them. `folder` and `tree` are the real files and trees, and `simulated` is
//! their model.

mod directory;
mod folder;
mod simulated;
mod tree;

use std::io::{self, ErrorKind};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ordu::config::Runtime;
use ordu::store::{StoreError, StoreErrorKind};
use tokio::sync::{SetOnce, oneshot};

pub(crate) use crate::disk::directory::{Directory, LABEL, Label};
use crate::disk::folder::Folder;
pub(crate) use crate::disk::folder::{copy_closed, publish};
pub use crate::disk::simulated::SimulatedDisk;
use crate::engine::damage;

/// A stopped node closes its directory in the background, so opening a locked directory is retried
/// for 3 s.
const IN_USE_RETRIES: u32 = 150;

const DAMAGE: &str = "it is damaged; a node copies the data again once the other replicas have a leader, and \
     otherwise you need an intact backup";

#[derive(Clone, Debug)]
pub(crate) enum DiskLocation {
    Directory(PathBuf),
    Simulated(SimulatedDisk),
}

impl DiskLocation {
    /// Returns the store's own subdirectory. The node's directory may already exist, with other
    /// files and loose permissions.
    pub(crate) fn store_in(directory: &Path) -> PathBuf {
        directory.join("store")
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "std has dozens of kinds")]
    pub(crate) fn explain(&self, error: io::Error) -> StoreError {
        use StoreErrorKind::{Damaged, Full, InUse, Mismatch, Other};
        let (kind, advice) = match error.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::FileTooLarge => {
                (Full, "free some space")
            }
            ErrorKind::InvalidData | ErrorKind::UnexpectedEof | ErrorKind::NotFound => {
                (Damaged, DAMAGE)
            }
            ErrorKind::ResourceBusy => {
                (InUse, "stop the program that has it open; each node needs its own directory")
            }
            ErrorKind::Unsupported => (Mismatch, "upgrade Ordu"),
            // ENFILE and EMFILE have no kind.
            _ if cfg!(unix) && matches!(error.raw_os_error(), Some(23 | 24)) => {
                (Other, "close idle connections, or raise `ulimit -n`")
            }
            _ => (Other, "check the disk, the path and its permissions"),
        };
        let name = match self {
            Self::Directory(path) => path.display().to_string(),
            Self::Simulated(_) => "the simulated disk".into(),
        };
        StoreError::with_kind(kind, format!("cannot use {name}: {error}; {advice}"))
            .with_source(error)
    }

    /// Opens or creates the directory.
    async fn open(&self) -> Result<Directory, StoreError> {
        let opened = match self {
            Self::Simulated(disk) => Directory::open(disk.attach()),
            Self::Directory(path) => {
                let path = path.clone();
                on_thread(move || Directory::open(Arc::new(open_when_free(&path)?))).await?
            }
        };
        opened.map_err(|error| self.explain(error))
    }

    /// Moves the files away once they are closed. The next open finds an empty directory.
    pub(crate) async fn set_aside(&self, number: u64) -> Result<(), StoreError> {
        match self {
            Self::Simulated(disk) => disk.set_aside(),
            Self::Directory(path) => {
                let path = path.clone();
                let moved = on_thread(move || {
                    drop(open_when_free(&path)?);
                    folder::set_aside(&path, number)
                });
                moved.await?.map_err(|error| self.explain(error))?;
            }
        }
        Ok(())
    }
}

async fn on_thread<T: Send + 'static>(
    job: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<io::Result<T>, StoreError> {
    let (done, result) = oneshot::channel();
    start_thread("ordu-open", move || drop(done.send(job())))?;
    Ok(result.await.unwrap_or_else(|_| Err(panicked())))
}

fn open_when_free(path: &Path) -> io::Result<Folder> {
    let mut folder = Folder::open(path);
    for _ in 0..IN_USE_RETRIES {
        if folder.as_ref().is_err_and(|error| error.kind() == ErrorKind::ResourceBusy) {
            std::thread::sleep(Duration::from_millis(20));
            folder = Folder::open(path);
        }
    }
    folder
}

fn start_thread(name: &str, work: impl FnOnce() + Send + 'static) -> Result<(), StoreError> {
    let started = std::thread::Builder::new().name(name.into()).spawn(work);
    started
        .map(drop)
        .map_err(|_| StoreError::new("cannot start a thread; raise the limit of tasks"))
}

fn panicked() -> io::Error {
    damage("reading it has panicked")
}

/// A queue of disk jobs, which start in order. Workers don't wait for each other's jobs.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Worker {
    /// Writes and reads the log.
    Log,
    /// Reads rows. It has several threads, so that one slow read does not hold up the others.
    Read,
    /// Writes checkpoints and snapshots.
    Write,
    /// Merges the files of the rows, which can take minutes.
    Compact,
}

/// Each worker, with the name and the number of its threads.
const WORKERS: [(Worker, &str, usize); 4] = [
    (Worker::Log, "ordu-log", 1),
    (Worker::Read, "ordu-read", 4),
    (Worker::Write, "ordu-write", 1),
    (Worker::Compact, "ordu-compact", 1),
];

type DiskJob = Box<dyn FnOnce(&Shared) + Send>;

/// Releases the directory when the last thread has stopped.
struct Running(Arc<Shared>);

impl Running {
    fn work(&self, worker: Worker, job: DiskJob) {
        job(&self.0);
        self.0.progress[worker as usize].finished.fetch_add(1, Ordering::Relaxed);
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.directory.volume().release();
        self.0.closed.set(()).ok();
    }
}

/// What the workers share with their users.
struct Shared {
    location: DiskLocation,
    directory: Directory,
    /// After the first failure, no job runs.
    failure: OnceLock<StoreError>,
    progress: [Progress; WORKERS.len()],
    closed: SetOnce<()>,
}

/// Counts the jobs of a worker.
#[derive(Default)]
struct Progress {
    submitted: AtomicU64,
    finished: AtomicU64,
}

impl Shared {
    fn attempt<T>(&self, job: impl FnOnce(&Directory) -> io::Result<T>) -> Result<T, StoreError> {
        if let Some(failure) = self.failure.get() {
            return Err(failure.clone());
        }
        let outcome = catch_unwind(AssertUnwindSafe(|| job(&self.directory)));
        let outcome = outcome.unwrap_or_else(|_| Err(panicked()));
        outcome.map_err(|error| self.failure.get_or_init(|| self.location.explain(error)).clone())
    }
}

/// An open directory. Clones share it.
#[derive(Clone)]
pub(crate) struct Disk {
    /// One for each worker.
    queues: Arc<[async_channel::Sender<DiskJob>]>,
    shared: Arc<Shared>,
}

impl Disk {
    /// Opens or creates a directory. Only a simulated one needs `runtime`.
    pub(crate) async fn open(
        location: DiskLocation,
        runtime: Option<&Arc<dyn Runtime>>,
    ) -> Result<Self, StoreError> {
        let directory = location.open().await?;
        let progress = Default::default();
        let shared = Arc::new(Shared {
            location,
            directory,
            failure: OnceLock::new(),
            progress,
            closed: SetOnce::new(),
        });
        let running = Arc::new(Running(Arc::clone(&shared)));
        let mut queues = Vec::new();
        for (worker, name, threads) in WORKERS {
            let (jobs, queue) = async_channel::unbounded();
            queues.push(jobs);
            for (queue, running) in std::iter::repeat_n((queue, Arc::clone(&running)), threads) {
                if let DiskLocation::Simulated(device) = shared.location.clone()
                    && let Some(runtime) = runtime
                {
                    let clock = Arc::clone(runtime);
                    runtime.spawn(Box::pin(async move {
                        while let Ok(job) = queue.recv().await {
                            device.wait(&*clock).await;
                            running.work(worker, job);
                        }
                    }));
                } else {
                    start_thread(name, move || {
                        while let Ok(job) = queue.recv_blocking() {
                            running.work(worker, job);
                        }
                    })?;
                }
            }
        }
        Ok(Self { queues: queues.into(), shared })
    }

    /// Queues `job` without waiting for its result. An error marks the whole disk as failed.
    pub(crate) fn submit(
        &self,
        worker: Worker,
        job: impl FnOnce(&Directory) -> io::Result<()> + Send + 'static,
    ) {
        self.send(worker, Box::new(|shared| drop(shared.attempt(job))));
    }

    pub(crate) async fn run<T: Send + 'static>(
        &self,
        worker: Worker,
        job: impl FnOnce(&Directory) -> io::Result<T> + Send + 'static,
    ) -> Result<T, StoreError> {
        let (done, result) = oneshot::channel();
        self.send(worker, Box::new(|shared| drop(done.send(shared.attempt(job)))));
        result.await.unwrap_or_else(|_| Err(StoreError::new("its directory is closed")))
    }

    fn send(&self, worker: Worker, job: DiskJob) {
        self.shared.progress[worker as usize].submitted.fetch_add(1, Ordering::Relaxed);
        drop(self.queues[worker as usize].try_send(job));
    }

    pub(crate) fn failure(&self) -> Option<&StoreError> {
        self.shared.failure.get()
    }

    /// Returns how many jobs of `worker` run or wait.
    pub(crate) fn backlog(&self, worker: Worker) -> u64 {
        let Progress { submitted, finished } = &self.shared.progress[worker as usize];
        submitted.load(Ordering::Relaxed).saturating_sub(finished.load(Ordering::Relaxed))
    }

    /// Returns a number that changes whenever `worker` finishes a job; `None` while it is idle.
    pub(crate) fn current_job(&self, worker: Worker) -> Option<u64> {
        let Progress { submitted, finished } = &self.shared.progress[worker as usize];
        let finished = finished.load(Ordering::Relaxed);
        (finished < submitted.load(Ordering::Relaxed)).then_some(finished)
    }

    /// Closes the directory after the queued jobs, even if the returned future is dropped.
    pub(crate) fn close(&self) -> impl Future<Output = ()> + use<> {
        for queue in &*self.queues {
            queue.close();
        }
        // An interrupted compaction reports success, but the queues no longer accept follow-up
        // jobs.
        self.shared.directory.volume().interrupt();
        let shared = Arc::clone(&self.shared);
        async move { *shared.closed.wait().await }
    }
}
