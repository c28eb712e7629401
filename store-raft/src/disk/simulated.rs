//! A disk for simulations.

use std::fmt;
use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use ordu::config::Runtime;
use redb::{BackendError, StorageBackend};

use crate::locks::lock;
use crate::runtime::sleep;

/// A disk in memory that needs no thread, for [`Raft::simulated`](crate::Raft::simulated). Clones
/// share it. Each start of a node on it loses what was not synced, as after a power loss.
#[derive(Clone, Default)]
pub struct SimulatedDisk(Arc<Mutex<Device>>);

#[derive(Default)]
struct Device {
    bytes: Vec<u8>,
    /// One item for each change since the last sync, oldest first.
    undo: Vec<Undo>,
    /// Only the latest user can still reach the device.
    user: u64,
    delay: Duration,
    hangs: bool,
    is_full: bool,
}

/// What a change has replaced.
struct Undo {
    /// The length of the file before the change.
    length: usize,
    /// Where `old` begins.
    offset: usize,
    old: Vec<u8>,
}

impl SimulatedDisk {
    /// Creates an empty disk without faults.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets how long each read or transaction takes. Default: no time.
    pub fn set_delay(&self, delay: Duration) {
        lock(&self.0).delay = delay;
    }

    /// Sets whether all operations wait.
    pub fn set_hanging(&self, hangs: bool) {
        lock(&self.0).hangs = hangs;
    }

    /// Sets whether all writes fail.
    pub fn set_full(&self, is_full: bool) {
        lock(&self.0).is_full = is_full;
    }

    /// Returns the length of the file in bytes.
    pub fn size(&self) -> usize {
        lock(&self.0).bytes.len()
    }

    /// Loses what was not synced, and fails all further operations of the running node.
    pub fn crash(&self) {
        let device = &mut *lock(&self.0);
        while let Some(Undo { length, offset, old }) = device.undo.pop() {
            device.bytes.resize(length, 0);
            device.bytes[offset..][..old.len()].copy_from_slice(&old);
        }
        device.user += 1;
    }

    pub(super) fn attach(&self) -> impl StorageBackend {
        self.crash();
        Backend { disk: self.clone(), user: lock(&self.0).user }
    }

    pub(super) async fn wait(&self, runtime: &dyn Runtime) {
        let delay = lock(&self.0).delay;
        if !delay.is_zero() {
            sleep(runtime, delay).await;
        }
        while lock(&self.0).hangs {
            sleep(runtime, Duration::from_millis(50)).await;
        }
    }
}

impl fmt::Debug for SimulatedDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimulatedDisk").finish_non_exhaustive()
    }
}

#[derive(Debug)]
struct Backend {
    disk: SimulatedDisk,
    /// The value of [`Device::user`] until the next crash.
    user: u64,
}

impl Backend {
    fn device(&self, writes: bool) -> io::Result<MutexGuard<'_, Device>> {
        match lock(&self.disk.0) {
            device if device.user != self.user => Err(ErrorKind::NotConnected.into()),
            device if device.is_full && writes => Err(ErrorKind::StorageFull.into()),
            device => Ok(device),
        }
    }
}

fn part(bytes: &mut [u8], offset: u64, length: usize) -> io::Result<&mut [u8]> {
    bytes.get_mut(offset as usize..offset as usize + length).ok_or(ErrorKind::UnexpectedEof.into())
}

impl StorageBackend for Backend {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.device(false)?.bytes.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        out.copy_from_slice(part(&mut self.device(false)?.bytes, offset, out.len())?);
        Ok(())
    }

    fn set_len(&self, length: u64) -> Result<(), BackendError> {
        let Device { bytes, undo, .. } = &mut *self.device(true)?;
        let kept = bytes.len().min(length as usize);
        undo.push(Undo { length: bytes.len(), offset: kept, old: bytes.split_off(kept) });
        bytes.extend_from_slice(&vec![0; length as usize - kept]);
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.device(false)?.undo.clear();
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let Device { bytes, undo, .. } = &mut *self.device(true)?;
        let length = bytes.len();
        let place = part(bytes, offset, data.len())?;
        undo.push(Undo { length, offset: offset as usize, old: place.to_vec() });
        place.copy_from_slice(data);
        Ok(())
    }
}
