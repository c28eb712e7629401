//! Metadata of registries.

use std::collections::BTreeMap;

use ordu::{Blob, Name, Node, Replicas};

use crate::transports::on_all_transports;

/// A metadata entry can be read after it is put, and a missing entry reads as `None`. Any node can
/// replace or delete the entry, and all nodes see the change.
///
/// Covers B91 to B94, B113 in `tests/BEHAVIOURS.md`.
#[test]
fn metadata_is_the_same_on_every_node() {
    on_all_transports(async |_, [a, b, c]| {
        let read =
            |key: &str| [&a, &b, &c].map(|node| node.registry_named("carts").unwrap().meta(key));
        assert_eq!(read("schema"), [None, None, None]);
        a.registry_named("carts")
            .unwrap()
            .put_meta("schema", "3")
            .replicated(Replicas::All)
            .await
            .unwrap();
        assert_eq!(read("schema"), [(); 3].map(|()| Some(Blob::from("3"))));
        c.registry_named("carts")
            .unwrap()
            .put_meta("schema", "4")
            .replicated(Replicas::All)
            .await
            .unwrap();
        assert_eq!(read("schema"), [(); 3].map(|()| Some(Blob::from("4"))));
        b.registry_named("carts")
            .unwrap()
            .delete_meta("schema")
            .replicated(Replicas::All)
            .await
            .unwrap();
        assert_eq!(read("schema"), [None, None, None]);

        // A deleted key can be written again.
        a.registry_named("carts")
            .unwrap()
            .put_meta("schema", "5")
            .replicated(Replicas::All)
            .await
            .unwrap();
        assert_eq!(read("schema"), [(); 3].map(|()| Some(Blob::from("5"))));

        // Deleting a missing key succeeds. A key is no name, and belongs to one registry.
        let carts = a.registry_named("carts").unwrap();
        for key in ["schema", "nothing"] {
            carts.delete_meta(key).await.unwrap();
        }
        let key = b"\x00\xff";
        let token = carts.put_meta(key, "1").await.unwrap();
        assert_eq!(carts.metadata(), BTreeMap::from([(Name::new(key).unwrap(), "1".into())]));
        assert_eq!((carts.count(), carts.lookup(key)), (0, None));
        assert_eq!(a.registry().meta(key), None);
        b.wait_for(&token).await.unwrap();
        assert_eq!(b.registry_named("carts").unwrap().meta(key), Some("1".into()));
    });
}

/// An aborted node has sent the writes of all completed requests.
///
/// Covers B94 in `tests/BEHAVIOURS.md`.
#[test]
fn metadata_outlives_its_writer() {
    on_all_transports(async |harness, nodes: [Node; 3]| {
        for writer in &nodes[..2] {
            let value = Blob::from(writer.id().as_str());
            writer.registry_named("carts").unwrap().put_meta("kept", value.clone()).await.unwrap();
            writer.abort().await;
            assert_eq!(
                writer.registry_named("carts").unwrap().meta("kept"),
                None,
                "a stopped node has no view"
            );
            for reader in nodes.iter().filter(|reader| writer.id() < reader.id()) {
                let has_it = async || {
                    reader.registry_named("carts").unwrap().meta("kept") == Some(value.clone())
                };
                harness.until("the last write", has_it).await;
            }
        }
    });
}

/// Of the metadata that nodes propose at startup, one value per key is kept, and all nodes read the
/// same one. It can be replaced like any other metadata.
///
/// Covers B90 in `tests/BEHAVIOURS.md`.
#[test]
fn nodes_agree_on_startup_metadata() {
    on_all_transports(async |_, nodes: [Node; 3]| {
        let read = |key: &str| {
            nodes.each_ref().map(|node| node.registry_named("rules").unwrap().meta(key))
        };
        assert_eq!(read("version"), [(); 3].map(|()| Some(Blob::from("1"))));
        let [made_by, others @ ..] = read("made-by");
        assert_eq!(others, [made_by.clone(), made_by.clone()]);
        let given = ["n1", "n2", "n3"].map(|name| Some(Blob::from(name)));
        assert!(given.contains(&made_by), "{made_by:?}");

        let rules = nodes[1].registry_named("rules").unwrap();
        rules.put_meta("version", "2").replicated(Replicas::All).await.unwrap();
        assert_eq!(read("version"), [(); 3].map(|()| Some(Blob::from("2"))));
    });
}
