//! The test suite of openraft for logs and state machines, and the golden messages.

#[path = "../../core/tests/golden/samples.rs"]
mod golden;

use std::fmt::Debug;
use std::sync::Arc;

use openraft::StorageError;
use openraft::raft::VoteRequest;
use openraft::testing::log::{StoreBuilder, Suite};
use ordu_transport_tcp::TokioNet;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tempfile::TempDir;

use crate::disk::{Disk, Place};
use crate::log::Log;
use crate::machine::Machine;
use crate::protocol::{Answer, Candidacy, Request, Types, Vote, decode, encode};
use crate::runtime::Scope;
use crate::wire::{FETCH, PARKED, WHOLE};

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
    let scope = Scope::new(Arc::new(TokioNet::current()));
    scope.enter(Suite::test_all(Files)).await.unwrap();
}

#[test]
fn late_transfer_spares_a_later_leader() {
    let leadership_transfer_from = Some(Vote::new_committed(4, 1));
    let request =
        VoteRequest { vote: Vote::new(5, 2), last_log_id: None, leadership_transfer_from };
    for (own, yields) in [(Vote::new_committed(4, 1), true), (Vote::new_committed(5, 1), false)] {
        let seen = Candidacy::new(&request).for_voter(own);
        assert_eq!(seen.leadership_transfer_from, yields.then_some(own));
    }
}

/// The types of openraft derive their encoding, which has no names of fields. So each line also
/// shows the value, by which the test detects fields that have changed places. A file has the same
/// encoding of entries, votes and heads.
#[test]
fn golden_messages_keep_their_bytes_and_their_meaning() {
    fn check<T: Debug + Serialize + DeserializeOwned>(file: &str) {
        for (bytes, meaning) in golden::read_golden(file) {
            let message: T = decode(&bytes).expect(&meaning);
            assert_eq!((format!("{message:?}"), encode(&message)), (meaning, bytes));
        }
    }
    check::<Request>("format-1/requests.txt");
    check::<Answer>("format-1/answers.txt");
    assert_eq!([WHOLE, PARKED, FETCH], [[1, 0], [1, 1], [1, 2]]);
}
