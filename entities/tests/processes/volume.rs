//! A small ext4 file system on a loop device, which can lose power.

use std::fs;
use std::path::Path;
use std::process::Command;

use ordu_tests::harness::namespaces::run;

/// It is unmounted on drop.
pub(super) struct Volume {
    path: String,
}

impl Volume {
    /// Mounts a new file system at `path`. Its image lies beside that folder.
    pub(super) fn new(path: &Path, megabytes: u64) -> Self {
        fs::create_dir(path).unwrap();
        let path = path.display().to_string();
        run(&format!("mkfs.ext4 -q -m 0 -b 4096 -N 4096 {path}.img {megabytes}M"));
        let volume = Self { path };
        volume.mount();
        volume
    }

    /// Discards all data and metadata that were not synced. Each further operation fails.
    pub(super) fn cut_power(&self) {
        run(&format!("xfs_io -x -c shutdown {}", self.path));
    }

    /// The processes that have used the file system must have ended.
    pub(super) fn restore_power(&self) {
        run(&format!("umount {}", self.path));
        self.mount();
    }

    fn mount(&self) {
        run(&format!("mount -o loop {0}.img {0}", self.path));
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        drop(Command::new("umount").args(["--lazy", &self.path]).output());
    }
}
