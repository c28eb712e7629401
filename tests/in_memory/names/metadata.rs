//! The limits of metadata. `tests/simulated` tests its replication.

use std::time::Duration;

use ordu::error::{RequestError, WriteError};
use ordu::{Blob, Replicas};

use crate::harness::lone_node;

/// Each error names its reason, and the metadata is unchanged.
#[tokio::test(start_paused = true)]
async fn invalid_write_does_not_change_metadata() {
    let node = lone_node().await;
    let carts = node.registry_named("carts").unwrap();
    let bytes = (64 << 10) + 1;
    let max = 64 << 10;
    carts.put_meta("big", vec![7; max]).await.unwrap();
    let refused = carts.put_meta("big", vec![0; bytes]).await;
    let too_large = RequestError::TooLarge { what: "value".into(), bytes, max };
    assert_eq!(refused, Err(too_large.into()));
    assert_eq!(carts.meta("big"), Some(Blob::from(vec![7; max])));

    let alone = carts.put_meta("big", "small").replicated(Replicas::Two);
    let alone = alone.timeout(Duration::from_millis(100)).await;
    assert_eq!(alone, Err(WriteError::TimedOut { wanted: 2 }));
    assert_eq!(carts.meta("big"), Some(Blob::from("small")), "the local write remains");
}

/// Each registry has its own limit, and recently deleted entries count towards it. Existing entries
/// can always be changed and deleted.
#[tokio::test(start_paused = true)]
async fn full_registry_refuses_new_metadata() {
    let node = lone_node().await;
    let carts = node.registry_named("carts").unwrap();
    let other = node.registry();
    let max = 1_024;
    for number in 0..max {
        carts.put_meta(format!("key {number}"), "1").await.unwrap();
    }
    let refused = Err(WriteError::TooMuchMetadata { max });
    assert_eq!(carts.put_meta("one more", "1").await, refused);
    carts.put_meta("key 7", "2").await.unwrap();
    other.put_meta("one more", "1").await.unwrap();
    carts.delete_meta("key 8").await.unwrap();
    assert_eq!(carts.put_meta("one more", "1").await, refused);
    assert_eq!(carts.metadata().len(), max - 1);

    tokio::time::sleep(Duration::from_secs(11 * 60)).await;
    carts.put_meta("one more", "1").await.unwrap();
    assert_eq!(carts.metadata().len(), max);
}
