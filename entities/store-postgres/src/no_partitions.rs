//! Replaces the module `partitions` if the feature `citus` is off.

use ordu::Blob;
use ordu::internal::store::{
    Commit, DueQuery, DueRow, Key, Page, Partitioned, Read, Row, RowId, Shard,
};
use ordu::store::{StoreError, StoreErrorKind};

use crate::Postgres;
use crate::pool::Pool;
use crate::schema::Schema;

fn missing_feature() -> StoreError {
    StoreError::with_kind(
        StoreErrorKind::Mismatch,
        "its URL has `citus=on`, but this program was built without support for Citus; enable the \
         feature `citus` of ordu-store-postgres",
    )
}

pub(crate) fn check_support() -> Result<(), StoreError> {
    Err(missing_feature())
}

pub(crate) async fn steps(_: &Pool) -> Result<&'static [&'static str], StoreError> {
    Err(missing_feature())
}

pub(crate) fn partitioned(_: &Postgres) -> Option<&dyn Partitioned> {
    None
}

/// The partitions of a store. The type has no values, because no store has any.
pub(crate) enum Partitions {}

impl Partitions {
    pub(crate) async fn discover(_: &Pool, _: &Schema) -> Result<Option<Self>, StoreError> {
        Err(missing_feature())
    }

    pub(crate) async fn open(&self, _: &[Shard], _: u64) -> Result<Vec<u64>, StoreError> {
        match *self {}
    }

    pub(crate) async fn read(&self, _: &[Read]) -> Result<Vec<Page>, StoreError> {
        match *self {}
    }

    pub(crate) async fn commit(&self, _: &[Commit]) -> Result<Vec<bool>, StoreError> {
        match *self {}
    }

    pub(crate) async fn due(&self, _: &[DueQuery]) -> Result<Vec<Vec<DueRow>>, StoreError> {
        match *self {}
    }

    pub(crate) async fn scan(
        &self,
        _: &str,
        _: Option<&Key>,
        _: usize,
    ) -> Result<Vec<Key>, StoreError> {
        match *self {}
    }

    pub(crate) async fn kinds(&self) -> Result<Vec<String>, StoreError> {
        match *self {}
    }

    pub(crate) async fn export(
        &self,
        _: Option<&RowId>,
        _: usize,
    ) -> Result<Vec<(RowId, Row)>, StoreError> {
        match *self {}
    }

    pub(crate) async fn heartbeat(
        &self,
        _: impl Future<Output = Result<Vec<(u64, Blob)>, StoreError>>,
    ) -> Result<Vec<(u64, Blob)>, StoreError> {
        match *self {}
    }
}

/// A build of the whole workspace has the feature, so these run with `-p ordu-store-postgres`.
#[cfg(test)]
mod tests {
    use ordu::internal::store::Manifest;
    use ordu::store::Store;

    use super::*;

    /// No server listens at this address, so the error cannot come from a connection.
    #[tokio::test]
    async fn citus_in_the_url_is_refused_with_the_name_of_the_feature() {
        let store = Postgres::new("postgres://shop@127.0.0.1:1/shop?citus=on");
        let manifest = Manifest { cluster: "test".into(), shards: 1, id: 7 };
        let starting = store.prepare(&manifest).await.unwrap_err();
        let copying = store.export(None, 1).await.unwrap_err();
        for error in [starting, copying] {
            assert_eq!(error.kind(), StoreErrorKind::Mismatch);
            assert!(error.to_string().contains("enable the feature `citus`"), "{error}");
        }
    }
}
