//! The file of a replica. One thread runs all jobs in order, so a hanging disk blocks no task.

mod simulated;

use std::fs::{self, File};
use std::io::{self, ErrorKind};
#[cfg(unix)]
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ordu::config::Runtime;
use ordu::store::{StoreError, StoreErrorKind};
use redb::{
    Database, ReadableDatabase, ReadableTable, StorageError, TableDefinition, WriteTransaction,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{mpsc, oneshot};

pub use crate::disk::simulated::SimulatedDisk;
use crate::protocol::{decode, encode};

/// Single values, by their name.
pub(crate) const VALUES: TableDefinition<&str, &[u8]> = TableDefinition::new("values");

/// The layout of the tables and of their values.
const FORMAT: u32 = 1;

/// A stopped node closes its file in the background, so the next user waits for 3 s.
const IN_USE_PAUSES: u32 = 150;

const CACHE_BYTES: usize = 64 << 20;

pub(crate) type DiskResult<T> = Result<T, redb::Error>;

#[derive(Clone, Debug)]
pub(crate) enum Place {
    File(PathBuf),
    Simulated(SimulatedDisk),
}

impl Place {
    pub(crate) fn file_in(directory: &Path) -> PathBuf {
        directory.join("store.redb")
    }

    fn name(&self) -> String {
        match self {
            Self::File(path) => path.display().to_string(),
            Self::Simulated(_) => "the simulated file".into(),
        }
    }

    fn explain(&self, error: redb::Error) -> StoreError {
        use StoreErrorKind::{Damaged, Full, InUse, Mismatch, Other};
        let io = if let redb::Error::Io(error) = &error { Some(error.kind()) } else { None };
        let (kind, advice) = match io {
            Some(ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::FileTooLarge) => {
                (Full, "free some space")
            }
            Some(ErrorKind::InvalidData | ErrorKind::UnexpectedEof) => (Damaged, DAMAGE),
            Some(_) => (Other, "check the path and the disk, and start again"),
            None if matches!(error, redb::Error::DatabaseAlreadyOpen) => {
                (InUse, "stop the program that has it open; each node needs its own directory")
            }
            // redb reports a later format of its own as damage.
            None if error.to_string().contains("file format version") => (Mismatch, "upgrade Ordu"),
            None => (Damaged, DAMAGE),
        };
        StoreError::with_kind(kind, format!("cannot use {}: {error}; {advice}", self.name()))
            .with_source(error)
    }

    /// Opens or creates the file, and verifies all its checksums.
    fn open(&self) -> Result<Database, StoreError> {
        let mut builder = Database::builder();
        builder.set_cache_size(CACHE_BYTES).set_check_integrity_on_open(true);
        let open = || {
            let database = match self {
                Self::File(path) if path.try_exists()? => builder.open(path)?,
                Self::File(path) => {
                    // A crash must leave no empty file, because that counts as damaged.
                    let partial = partial(path);
                    create_private(&partial)?;
                    let database = format(builder.create(&partial)?)?;
                    publish(&partial, path)?;
                    database
                }
                Self::Simulated(disk) => format(builder.create_with_backend(disk.attach())?)?,
            };
            Ok((read::<u32>(&database, "format")?, database))
        };
        match contain(open).map_err(|error| self.explain(error))? {
            (Some(FORMAT), database) => Ok(database),
            (found, _) => Err(StoreError::with_kind(
                StoreErrorKind::Mismatch,
                format!("{} has format {found:?}, not {FORMAT}; upgrade Ordu", self.name()),
            )),
        }
    }
}

const DAMAGE: &str = "the file is damaged, so move it away; a node then copies the data from a \
                      majority of the other replicas, and otherwise you need a sound backup";

fn format(database: Database) -> DiskResult<Database> {
    let transaction = database.begin_write()?;
    write(&transaction, "format", &FORMAT)?;
    transaction.commit()?;
    Ok(database)
}

/// Returns the name of a file until it is whole.
pub(crate) fn partial(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".partial");
    name.into()
}

/// Creates an empty file and its missing directories. On Unix, only their owner has access.
pub(crate) fn create_private(path: &Path) -> io::Result<File> {
    let mut directories = fs::DirBuilder::new();
    #[cfg(unix)]
    directories.mode(0o700);
    directories.recursive(true).create(folder(path))?;

    let mut options = File::options();
    #[cfg(unix)]
    options.mode(0o600);
    options.write(true).create(true).truncate(true).open(path)
}

/// Gives a whole file its name, durably. Never replaces a file.
pub(crate) fn publish(partial: &Path, path: &Path) -> io::Result<()> {
    File::open(partial)?.sync_all()?;
    fs::hard_link(partial, path)?;
    fs::remove_file(partial)?;
    if cfg!(unix) {
        // The directory may be new too.
        let directory = folder(path).canonicalize()?;
        File::open(&directory)?.sync_all()?;
        drop(File::open(folder(&directory)).and_then(|parent| parent.sync_all()));
    }
    Ok(())
}

fn folder(path: &Path) -> &Path {
    path.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new("."))
}

/// redb can panic on a damaged page.
fn contain<T>(work: impl FnOnce() -> DiskResult<T>) -> DiskResult<T> {
    let damage = || StorageError::Corrupted("reading it has panicked".into()).into();
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| Err(damage()))
}

pub(crate) fn parse<T: DeserializeOwned>(bytes: &[u8]) -> DiskResult<T> {
    decode(bytes).ok_or_else(|| StorageError::Corrupted("a value is invalid".into()).into())
}

pub(crate) fn read<T: DeserializeOwned>(database: &Database, name: &str) -> DiskResult<Option<T>> {
    let values = database.begin_read()?.open_table(VALUES)?;
    values.get(name)?.map(|encoded| parse(encoded.value())).transpose()
}

pub(crate) fn write(to: &WriteTransaction, name: &str, value: &impl Serialize) -> DiskResult<()> {
    to.open_table(VALUES)?.insert(name, &*encode(value))?;
    Ok(())
}

type Work = Box<dyn FnOnce(&Database, &Condition) + Send>;

enum Job {
    Run(Work),
    Close(oneshot::Sender<()>),
}

/// What the thread of a file shares with its users.
struct Condition {
    place: Place,
    /// After the first failure, no job runs.
    failure: OnceLock<StoreError>,
    /// The number of jobs that were queued.
    submitted: AtomicU64,
    /// The number of jobs that have ended.
    finished: AtomicU64,
}

/// An open file. Clones share it.
#[derive(Clone)]
pub(crate) struct Disk {
    jobs: mpsc::UnboundedSender<Job>,
    condition: Arc<Condition>,
}

impl Disk {
    /// Opens or creates a file. Only a simulated one needs `runtime`.
    pub(crate) async fn open(
        place: Place,
        runtime: Option<&Arc<dyn Runtime>>,
    ) -> Result<Self, StoreError> {
        let condition = Arc::new(Condition {
            place,
            failure: OnceLock::new(),
            submitted: AtomicU64::new(0),
            finished: AtomicU64::new(0),
        });
        let (jobs, mut queue) = mpsc::unbounded_channel();
        let disk = Self { jobs, condition: Arc::clone(&condition) };
        if let Place::Simulated(device) = condition.place.clone()
            && let Some(runtime) = runtime
        {
            let mut database = Some(condition.place.open()?);
            let clock = Arc::clone(runtime);
            runtime.spawn(Box::pin(async move {
                while let Some(job) = queue.recv().await {
                    device.wait(&*clock).await;
                    condition.work(&mut database, job);
                }
            }));
            return Ok(disk);
        }
        let (opened, result) = oneshot::channel();
        let work = move || {
            let mut database = None;
            let is_in_use = |error: &StoreError| error.kind() == StoreErrorKind::InUse;
            let mut result = condition.place.open();
            for _ in 0..IN_USE_PAUSES {
                if result.as_ref().is_err_and(is_in_use) {
                    std::thread::sleep(Duration::from_millis(20));
                    result = condition.place.open();
                }
            }
            drop(opened.send(result.map(|open| database = Some(open))));
            while let Some(job) = queue.blocking_recv() {
                condition.work(&mut database, job);
            }
        };
        drop(std::thread::Builder::new().name("ordu-disk".into()).spawn(work));
        let no_thread = || Err(StoreError::new("cannot start a thread; raise the limit of tasks"));
        result.await.unwrap_or_else(|_| no_thread()).map(|()| disk)
    }

    /// Queues `job` at once, and passes its result to `done`, unless the file is closed.
    pub(crate) fn submit<T>(
        &self,
        job: impl FnOnce(&Database) -> DiskResult<T> + Send + 'static,
        done: impl FnOnce(Result<T, StoreError>) + Send + 'static,
    ) {
        let run = move |database: &Database, condition: &Condition| {
            done(match condition.failure.get() {
                Some(failure) => Err(failure.clone()),
                None => contain(|| job(database)).map_err(|error| {
                    condition.failure.get_or_init(|| condition.place.explain(error)).clone()
                }),
            });
        };
        self.condition.submitted.fetch_add(1, Ordering::Relaxed);
        drop(self.jobs.send(Job::Run(Box::new(run))));
    }

    pub(crate) async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce(&Database) -> DiskResult<T> + Send + 'static,
    ) -> Result<T, StoreError> {
        let (done, result) = oneshot::channel();
        self.submit(job, |outcome| drop(done.send(outcome)));
        result.await.unwrap_or_else(|_| Err(StoreError::new("its file is closed")))
    }

    /// Runs `job` in a durable transaction.
    pub(crate) async fn transact<T: Send + 'static>(
        &self,
        job: impl FnOnce(&WriteTransaction) -> DiskResult<T> + Send + 'static,
    ) -> Result<T, StoreError> {
        let run = |database: &Database| {
            let transaction = database.begin_write()?;
            let result = job(&transaction)?;
            transaction.commit()?;
            Ok(result)
        };
        self.run(run).await
    }

    pub(crate) fn failure(&self) -> Option<&StoreError> {
        self.condition.failure.get()
    }

    /// Returns the number of the job that runs now.
    pub(crate) fn current_job(&self) -> Option<u64> {
        let finished = self.condition.finished.load(Ordering::Relaxed);
        (finished < self.condition.submitted.load(Ordering::Relaxed)).then_some(finished)
    }

    /// Closes the file after the queued jobs, also if the result is dropped.
    pub(crate) fn close(&self) -> impl Future<Output = ()> + use<> {
        let (done, closed) = oneshot::channel();
        drop(self.jobs.send(Job::Close(done)));
        async { drop(closed.await) }
    }
}

impl Condition {
    fn work(&self, database: &mut Option<Database>, job: Job) {
        match job {
            Job::Run(run) => {
                if let Some(database) = database {
                    run(database, self);
                }
            }
            Job::Close(done) => {
                drop(catch_unwind(AssertUnwindSafe(|| *database = None)));
                done.send(()).ok();
            }
        }
        self.finished.fetch_add(1, Ordering::Relaxed);
    }
}
