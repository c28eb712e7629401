//! The test suite of openraft for logs and state machines.

use std::sync::Arc;

use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use ordu_transport_tcp::TokioNet;
use tempfile::TempDir;

use crate::disk::{Disk, Place};
use crate::log::Log;
use crate::machine::Machine;
use crate::protocol::Types;
use crate::runtime::Scope;

struct Files;

impl StoreBuilder<Types, Log, Machine, TempDir> for Files {
    async fn build(&self) -> Result<(TempDir, Log, Machine), StorageError<Types>> {
        let directory = TempDir::new().unwrap();
        let disk = Disk::open(Place::File(Place::file_in(directory.path())), None).await.unwrap();
        Ok((directory, Log::open(disk.clone()).await.unwrap(), Machine::open(disk).await.unwrap()))
    }
}

#[tokio::test]
async fn storage_passes_the_suite_of_openraft() {
    let scope = Scope::new(Arc::new(TokioNet::new(tokio::runtime::Handle::current())));
    scope.enter(Suite::test_all(Files)).await.unwrap();
}
