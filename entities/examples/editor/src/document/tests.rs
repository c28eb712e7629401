use yrs::{GetString, Text};

use super::*;

/// Changes the text of a client, and returns the update that the client would send.
fn replace(client: &Doc, removed: u32, added: &str) -> Blob {
    let text = client.get_or_insert_text("text");
    let mut change = client.transact_mut();
    text.remove_range(&mut change, 0, removed);
    text.insert(&mut change, 0, added);
    change.encode_update_v1().into()
}

fn text_of(client: &Doc) -> String {
    client.get_or_insert_text("text").get_string(&client.transact())
}

async fn open(document: &DocumentHandle) -> (Doc, Position) {
    let vector = StateVector::default().encode_v1().into();
    let Difference { update, end, .. } = document.difference(vector).await.unwrap().unwrap();
    let client = Doc::new();
    apply(&client, &update).unwrap();
    (client, end)
}

#[tokio::test]
async fn reader_follows_a_writer_through_compactions() {
    let document = ordu::test::entity::<Document>(()).await;
    let writer = Doc::new();
    document.edit(replace(&writer, 0, "first")).await.unwrap().unwrap();
    let (reader, end) = open(&document).await;
    let mut edits = document.edits().after(end);
    for length in [1, 20_000, 20_000, 1, 400_000, 1_000_000, 1] {
        let (edit, reply) = tokio::join!(biased; edits.next(), async {
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
            document.edit(replace(&writer, 0, &"x".repeat(length))).await
        });
        reply.unwrap().unwrap();
        apply(&reader, &edit.unwrap().unwrap().1).unwrap();
    }
    assert!(text_of(&reader) == text_of(&writer));
    assert!(text_of(&open(&document).await.0) == text_of(&writer));
}

#[tokio::test]
async fn refused_edit_leaves_no_trace() {
    let document = ordu::test::entity::<Document>(()).await;
    let full = "x".repeat(DOCUMENT_BYTES_MAX - 100);
    document.edit(replace(&Doc::new(), 0, &full)).await.unwrap().unwrap();
    let (client, end) = open(&document).await;

    let too_large = replace(&client, 0, &"y".repeat(100));
    let unfounded = replace(&client, 0, "z");
    let cut = Blob::from(&too_large[..50]);
    for (edit, reason) in [(too_large, "exceed"), (unfounded, "builds on"), (cut, "malformed")] {
        let refusal = document.edit(edit).await.unwrap().unwrap_err();
        assert!(refusal.contains(reason), "{refusal}");
    }
    let (client, same_end) = open(&document).await;
    assert!(text_of(&client) == full && same_end == end);

    // A full document can still be edited, as long as it does not grow.
    document.edit(replace(&client, 1_000, &"y".repeat(900))).await.unwrap().unwrap();
}
