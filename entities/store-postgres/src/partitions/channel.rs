//! A transactional outbox, which delivers a commit's writes to other partitions exactly once and in
//! order, without a distributed transaction.
//!
//! A **channel** leads from one shard to another partition. When a commit has writes for that
//! partition, such as a message to an entity there, it adds them to the channel's **outbox** as one
//! **entry**, stamped with the commit's id. The receiver stores the stamp of the last entry that it
//! has applied, which is called its **mark**. A delivery round consists of three transactions:
//!
//! 1. **Fetch** the oldest entries, and the last stamp that was acknowledged.
//! 2. **Deliver** them, if the mark still equals that stamp, and advance the mark.
//! 3. **Acknowledge** the mark, which trims the outbox up to it.
//!
//! The second step is a compare-and-set, so any node may run a round at any time, and may stop
//! halfway.
//!
//! The mark also reveals when a server has lost writes. If it is below the acknowledged stamp, the
//! receiver has lost writes. If the outbox does not contain it, the sender has: epochs are random,
//! so the sender's new commits don't reuse the lost stamps. In both cases, the channel stays
//! blocked until an operator accepts the loss, which moves the mark to a stamp that the sender
//! knows.
//!
//! The tests in `model` explore all interleavings of these steps.

use std::collections::BTreeMap;
use std::fmt;

use ordu::Blob;
use ordu::internal::store::Shard;
use ordu::store::StoreError;

use crate::call::ProcedureCall;
use crate::partitions::outbox_entry::Writes;
use crate::procedures::{OutboxEntry, Procedures, Write, blobs, indexes};

/// How many rows of one outbox a round reads.
const FETCHED_ROWS: usize = 64;

#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct OutboxChannel {
    pub(crate) sender: Shard,
    pub(crate) receiver: u32,
}

impl fmt::Display for OutboxChannel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the messages from {} to partition {}", self.sender, self.receiver)
    }
}

/// Advances a channel's mark, and applies the writes of the entries between the two marks.
#[derive(Clone)]
pub(crate) struct OutboxDelivery {
    pub(crate) channel: OutboxChannel,
    pub(crate) old_mark: Blob,
    pub(crate) new_mark: Blob,
    pub(crate) writes: Writes,
    /// Whether the outbox may have further entries.
    pub(crate) has_more: bool,
    /// Whether the next entry cannot be decoded.
    pub(crate) is_stuck: bool,
}

impl OutboxDelivery {
    pub(crate) fn without_writes(channel: OutboxChannel, old_mark: Blob, new_mark: Blob) -> Self {
        Self { channel, old_mark, new_mark, writes: Vec::new(), has_more: false, is_stuck: false }
    }
}

/// One end of a channel.
#[derive(Clone, Copy)]
pub(crate) enum ChannelEnd {
    Sender,
    Receiver,
}

/// The procedures of `outbox.sql`. Pass channels in sorted order, which is the order in which they
/// are locked.
impl Procedures<'_> {
    fn call_on_channels<'c, I>(
        &'c self,
        procedure: &'static str,
        items: &'c [I],
        channel: fn(&I) -> &OutboxChannel,
    ) -> ProcedureCall<'c> {
        self.call(procedure)
            .array(items, |item| channel(item).sender.kind())
            .array(items, |item| self.shard(channel(item).sender.number()))
            .array(items, |item| self.shard(channel(item).receiver))
    }

    /// Returns `None` for the channels that did not fit into the response. The first one always
    /// fits.
    pub(crate) async fn fetch(
        &self,
        channels: &[OutboxChannel],
    ) -> Result<Vec<Option<OutboxDelivery>>, StoreError> {
        let call = self
            .call_on_channels("ordu_fetch", channels, |channel| channel)
            .value(FETCHED_ROWS as i64);
        let outputs = call.run(5).await?;

        let answered = outputs.value::<i32>("answered") as usize;
        let empty = |channel: &OutboxChannel| {
            OutboxDelivery::without_writes(channel.clone(), Blob::default(), Blob::default())
        };
        let mut deliveries = Vec::from_iter(channels[..answered].iter().map(empty));
        deliveries[answered - 1].has_more = outputs.value("is_full");
        let mut counts = vec![0; answered];
        let rows = blobs(&outputs, "stamps").zip(outputs.array::<Option<&[u8]>>("payloads"));
        for (index, (stamp, entry)) in indexes(&outputs).zip(rows) {
            let delivery = &mut deliveries[index];
            match entry.map(OutboxEntry::unpack) {
                Some(Some(writes)) if !delivery.is_stuck => delivery.writes.extend(writes),
                Some(_) => {
                    delivery.is_stuck = true;
                    continue;
                }
                None => delivery.old_mark = stamp.clone(),
            }
            delivery.new_mark = stamp;
            counts[index] += 1;
            delivery.has_more |= counts[index] == FETCHED_ROWS;
        }
        let mut deliveries = Vec::from_iter(deliveries.into_iter().map(Some));
        deliveries.resize(channels.len(), None);
        Ok(deliveries)
    }

    /// Returns the mark that each channel has afterwards.
    pub(crate) async fn deliver(
        &self,
        deliveries: &[OutboxDelivery],
    ) -> Result<Vec<Blob>, StoreError> {
        let mut writes = Vec::new();
        for (ordinal, delivery) in (1..).zip(deliveries) {
            let shard = delivery.channel.receiver;
            for (id, row) in &delivery.writes {
                writes.push(Write { ordinal, shard, id, row: row.as_ref(), is_expected: false });
            }
        }
        // The sort is stable, so the writes to one row keep their order.
        writes.sort_by_key(|write| write.id);
        let call = self
            .call_on_channels("ordu_deliver", deliveries, |delivery| &delivery.channel)
            .array(deliveries, |delivery| delivery.old_mark.as_bytes())
            .array(deliveries, |delivery| delivery.new_mark.as_bytes());
        Ok(blobs(&self.add_writes(call, &writes).run(1).await?, "marks").collect())
    }

    /// For each mark that its sender has lost, returns the stamp at which the channel can resume.
    pub(crate) async fn acknowledge(
        &self,
        marks: &[(OutboxChannel, Blob)],
    ) -> Result<Vec<Option<Blob>>, StoreError> {
        let call = self
            .call_on_channels("ordu_acknowledge", marks, |(channel, _)| channel)
            .array(marks, |(_, mark)| mark.as_bytes());
        let outputs = call.run(1).await?;
        let resumptions = outputs.array::<Option<&[u8]>>("resumptions");
        Ok(resumptions.into_iter().map(|stamp| stamp.map(Blob::from)).collect())
    }

    /// Returns the channels that have this `end` in the scope and the other one in `others`, each
    /// with its last stamp at that end. A channel with waiting entries has `None`.
    pub(crate) async fn list_channels(
        &self,
        end: ChannelEnd,
        others: &[u32],
        shards: u32,
    ) -> Result<Vec<(OutboxChannel, Option<Blob>)>, StoreError> {
        let procedure = match end {
            ChannelEnd::Sender => "ordu_outgoing",
            ChannelEnd::Receiver => "ordu_incoming",
        };
        let outputs =
            self.call(procedure).array(others, |number| self.shard(*number)).run(4).await?;

        let numbers = BTreeMap::from_iter((0..shards).map(|number| (self.shard(number), number)));
        let [senders, receivers] = ["senders", "receivers"].map(|name| outputs.array::<i64>(name));
        let stamps = outputs.array::<Option<&[u8]>>("stamps");
        let mut channels = Vec::new();
        for (index, kind) in outputs.array::<&str>("kinds").into_iter().enumerate() {
            let sender = Shard::new(kind, numbers[&senders[index]], shards);
            let channel = OutboxChannel { sender, receiver: numbers[&receivers[index]] };
            channels.push((channel, stamps[index].map(Blob::from)));
        }
        Ok(channels)
    }
}
