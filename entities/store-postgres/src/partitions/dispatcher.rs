//! Schedules and runs the delivery rounds of the outbox [channels](super::channel).
//!
//! Normally, a commit queues the channels to which it has added an entry. That misses entries left
//! behind by a crashed owner, and lost writes on a channel without traffic, so a periodic **audit**
//! compares both ends of all of a partition's outgoing channels. Each pair of servers has its own
//! queue, so an unhealthy server holds up only its own channels.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::pin::pin;
use std::sync::Mutex;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::select;
use futures_util::stream::FuturesUnordered;
use ordu::Blob;
use ordu::internal::store::{Commit, RowId};
use ordu::internal::{Backoff, Random};
use ordu::store::StoreError;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::partitions::channel::{ChannelEnd, OutboxChannel, OutboxDelivery};
use crate::partitions::servers::Servers;
use crate::partitions::{lock, within};

/// How often the owner of a partition audits it.
const AUDIT_PERIOD: Duration = Duration::from_secs(10);

/// The maximum number of channels in one round.
const ROUND_CHANNELS: usize = 256;

/// The initial timeout of a round or an audit, in case its connection hangs. Both transfer only a
/// few megabytes. So that a slow server still makes progress, the timeout doubles whenever an
/// attempt times out, up to `TIMEOUT_MAX`.
const TIMEOUT: Duration = Duration::from_secs(15);
const TIMEOUT_MAX: Duration = Duration::from_secs(240);

const BACKOFF: Backoff = Backoff { min: Duration::from_millis(50), max: Duration::from_secs(2) };

pub(super) type Arrived<'a> = &'a (dyn Fn(Vec<RowId>) + Sync);

/// The ids of the sending and the receiving server.
type ServerPair = (u32, u32);

#[derive(Default)]
pub(super) struct Dispatcher {
    state: Mutex<State>,
    has_work: Notify,
}

#[derive(Default)]
struct State {
    queues: BTreeMap<ServerPair, Work>,
    audited_at: BTreeMap<u32, Instant>,
    /// For each blocked channel, the partition that has lost writes.
    losses: BTreeMap<OutboxChannel, u32>,
    /// The channels with an entry that this build cannot decode.
    stuck: BTreeSet<OutboxChannel>,
    failures: BTreeMap<ServerPair, Failures>,
}

/// The failed attempts between a pair of servers since the last success.
struct Failures {
    count: u32,
    last_error: StoreError,
    next_timeout: Duration,
}

impl State {
    fn blocked(&self) -> Vec<OutboxChannel> {
        self.losses.keys().chain(&self.stuck).cloned().collect()
    }

    fn undecodable(&self) -> Option<String> {
        self.stuck
            .first()
            .map(|channel| format!("cannot decode {channel}; upgrade Ordu, or restore a backup"))
    }
}

#[derive(Default)]
struct Work {
    channels: BTreeSet<OutboxChannel>,
    /// The sending partitions to audit.
    audits: BTreeSet<u32>,
}

impl Dispatcher {
    /// Queues audits of `partitions`. Opening a shard triggers one, because its previous owner can
    /// add no entries from then on.
    pub(super) fn queue_audits(
        &self,
        servers: &Servers,
        partitions: impl IntoIterator<Item = u32>,
    ) {
        let ids = servers.ids();
        let mut state = lock(&self.state);
        for partition in partitions {
            state.audited_at.insert(partition, Instant::now());
            for receiver in BTreeSet::from_iter(&ids) {
                let pair = (ids[partition as usize], *receiver);
                state.queues.entry(pair).or_default().audits.insert(partition);
            }
            self.has_work.notify_one();
        }
    }

    fn queue_channels(&self, servers: &Servers, channels: impl IntoIterator<Item = OutboxChannel>) {
        let ids = servers.ids();
        let mut state = lock(&self.state);
        for channel in channels {
            let pair = (ids[channel.sender.number() as usize], ids[channel.receiver as usize]);
            state.queues.entry(pair).or_default().channels.insert(channel);
            self.has_work.notify_one();
        }
    }

    /// Queues the channels that accepted commits have written to, and any audits that are due. An
    /// idle owner still sends commits to check its epochs, so its audits keep running.
    pub(super) fn handle_commits<'a>(
        &self,
        servers: &Servers,
        commits: impl Iterator<Item = &'a Commit>,
    ) {
        let mut work = Work::default();
        let state = lock(&self.state);
        for Commit { shard, writes, .. } in commits {
            let receivers = writes.iter().map(|(id, _)| id.key.shard(shard.count()));
            let others = receivers.filter(|receiver| *receiver != shard.number());
            work.channels
                .extend(others.map(|receiver| OutboxChannel { sender: shard.clone(), receiver }));
            if state.audited_at.get(&shard.number()).is_none_or(|at| AUDIT_PERIOD <= at.elapsed()) {
                work.audits.insert(shard.number());
            }
        }
        work.channels.retain(|channel| !state.losses.contains_key(channel));
        drop(state);
        self.queue_channels(servers, work.channels);
        self.queue_audits(servers, work.audits);
    }

    /// Periodically retries the blocked channels, because another node may have accepted the loss,
    /// or an operator may have restored the writes. Never completes.
    pub(super) async fn recheck_blocked(&self, servers: &Servers) {
        loop {
            sleep(AUDIT_PERIOD / 2).await;
            let blocked = lock(&self.state).blocked();
            self.queue_channels(servers, blocked);
        }
    }

    /// Audits the partitions of this node at once, because a server that returns may have lost
    /// writes.
    pub(super) fn handle_recovery(&self, servers: &Servers) {
        let audited = mem::take(&mut lock(&self.state).audited_at);
        let recent = audited.into_iter().filter(|(_, at)| at.elapsed() < 2 * AUDIT_PERIOD);
        self.queue_audits(servers, recent.map(|(partition, _)| partition));
    }

    pub(super) fn losses(&self) -> Vec<String> {
        let describe = |(channel, partition): (&OutboxChannel, &u32)| {
            format!("{channel} (partition {partition} has lost some)")
        };
        lock(&self.state).losses.iter().map(describe).collect()
    }

    pub(super) fn problem(&self) -> Option<String> {
        let state = lock(&self.state);
        let failure = state
            .failures
            .values()
            .next()
            .map(|failures| format!("messages are waiting: {}", failures.last_error));
        failure.or_else(|| state.undecodable())
    }

    /// Never completes.
    pub(super) async fn run(&self, servers: &Servers, arrived: Arrived<'_>) {
        let mut busy = BTreeSet::new();
        let mut running = FuturesUnordered::new();
        loop {
            lock(&self.state).queues.retain(|pair, work| {
                let is_free = busy.insert(*pair);
                if is_free {
                    running.push(self.serve(servers, *pair, mem::take(work), arrived));
                }
                !is_free
            });
            if running.is_empty() {
                self.has_work.notified().await;
            } else {
                let ended = async { running.next().await.map(|pair| busy.remove(&pair)) };
                select(pin!(ended), pin!(self.has_work.notified())).await;
            }
        }
    }

    /// Gives each channel of `work` one round, and queues again what remains.
    async fn serve(
        &self,
        servers: &Servers,
        pair: ServerPair,
        mut work: Work,
        arrived: Arrived<'_>,
    ) -> ServerPair {
        let (count, timeout) =
            lock(&self.state).failures.get(&pair).map_or((1, TIMEOUT), |earlier| {
                (earlier.count.saturating_add(1), earlier.next_timeout)
            });
        let began = Instant::now();
        if let Err(last_error) = self.attempt(servers, pair, &mut work, timeout, arrived).await {
            let elapsed = began.elapsed();
            let next_timeout =
                if elapsed < timeout { timeout } else { TIMEOUT_MAX.min(2 * timeout) };
            lock(&self.state).failures.insert(pair, Failures { count, last_error, next_timeout });
            sleep(BACKOFF.delay(count, &mut Random::new(elapsed.subsec_nanos().into()))).await;
            self.queue_channels(servers, work.channels);
            // Even without work, the next attempt clears the failure.
            lock(&self.state).queues.entry(pair).or_default().audits.extend(work.audits);
        } else {
            lock(&self.state).failures.remove(&pair);
        }
        pair
    }

    async fn attempt(
        &self,
        servers: &Servers,
        pair: ServerPair,
        work: &mut Work,
        timeout: Duration,
        arrived: Arrived<'_>,
    ) -> Result<(), StoreError> {
        while !work.channels.is_empty() {
            let channels = Vec::from_iter(work.channels.iter().take(ROUND_CHANNELS).cloned());
            let round = within(timeout, self.round(servers, &channels, arrived)).await?;
            for channel in &round.served {
                work.channels.remove(channel);
            }
            self.queue_channels(servers, round.unfinished);
        }
        if !work.audits.is_empty() {
            let senders = Vec::from_iter(work.audits.iter().copied());
            let receivers = (0..).zip(servers.ids()).filter(|(_, server)| *server == pair.1);
            let receivers = Vec::from_iter(receivers.map(|(partition, _)| partition));
            self.queue_channels(
                servers,
                within(timeout, audit(servers, &senders, &receivers)).await?,
            );
        }
        Ok(())
    }

    /// Fetches, delivers and acknowledges the first entries of the sorted `channels`.
    async fn round(
        &self,
        servers: &Servers,
        channels: &[OutboxChannel],
        arrived: Arrived<'_>,
    ) -> Result<Round, StoreError> {
        let fetched = servers.scatter(
            channels,
            |channel| channel.sender.number(),
            |target, channels| async move { target.procedures().fetch(&channels).await },
        );
        let deliveries = Vec::from_iter(fetched.await?.into_iter().flatten());
        let marks = deliver(servers, &deliveries).await?;

        let mut round = Round::default();
        let mut rows = Vec::new();
        let mut advanced = Vec::new();
        let mut losses = BTreeMap::new();
        for (OutboxDelivery { channel, old_mark, new_mark, writes, has_more, is_stuck }, mark) in
            deliveries.into_iter().zip(marks)
        {
            round.served.push(channel.clone());
            if is_stuck {
                lock(&self.state).stuck.insert(channel.clone());
            } else {
                lock(&self.state).stuck.remove(&channel);
            }
            // The receiver has lost entries that the outbox has already trimmed, so it has rejected
            // this delivery. The repair is only prepared here: `accept_losses` applies it.
            if mark < old_mark {
                losses.insert(channel.clone(), channel.receiver);
                round.repairs.push(OutboxDelivery::without_writes(channel, mark, old_mark));
                continue;
            }
            // The answer to an earlier delivery may have been lost, so this reports its rows too.
            rows.extend(writes.into_iter().map(|(id, _)| id));
            // Another round would only hit the same undecodable entry. A different mark means that
            // the compare-and-set has lost to another delivery, so entries may be left.
            if (has_more && !is_stuck) || mark != new_mark {
                round.unfinished.push(channel.clone());
            }
            // Acknowledge the receiver's mark, not `new_mark`. Only that one is known to be
            // applied, and the acknowledgement deletes the entries up to it.
            if old_mark < mark {
                advanced.push((channel, mark));
            }
        }
        // The rows are already committed at their receivers, so report them before the
        // acknowledgement, which can fail.
        arrived(rows);

        let resumptions = servers.scatter(
            &advanced,
            |(channel, _)| channel.sender.number(),
            |target, marks| async move { target.procedures().acknowledge(&marks).await },
        );
        let resumptions = resumptions.await?;
        for ((channel, mark), resumption) in advanced.into_iter().zip(resumptions) {
            if let Some(resumption) = resumption {
                losses.insert(channel.clone(), channel.sender.number());
                round.repairs.push(OutboxDelivery::without_writes(channel, mark, resumption));
            }
        }
        // A channel with a loss is blocked until an operator accepts it. Queueing it again would
        // only spin.
        round.unfinished.retain(|channel| !losses.contains_key(channel));
        let mut state = lock(&self.state);
        for channel in &round.served {
            // Commits have not queued this channel while it was blocked.
            if state.losses.remove(channel).is_some() && !losses.contains_key(channel) {
                round.unfinished.push(channel.clone());
            }
        }
        state.losses.extend(losses);
        Ok(round)
    }

    /// Runs rounds until each of `channels` is empty or blocked.
    async fn drain(
        &self,
        servers: &Servers,
        mut channels: BTreeSet<OutboxChannel>,
    ) -> Result<(), StoreError> {
        while !channels.is_empty() {
            let first = Vec::from_iter(channels.iter().take(ROUND_CHANNELS).cloned());
            let round = self.round(servers, &first, &drop).await?;
            for channel in &round.served {
                channels.remove(channel);
            }
            channels.extend(round.unfinished);
        }
        Ok(())
    }

    pub(super) async fn flush(&self, servers: &Servers) -> Result<(), StoreError> {
        let all = Vec::from_iter(0..servers.partitions());
        let mut channels = audit(servers, &all, &all).await?;
        channels.extend(lock(&self.state).blocked());
        self.drain(servers, channels).await?;
        match self.losses().first() {
            Some(loss) => Err(StoreError::new(format!(
                "{loss} are blocked; accept that with `ordu accept-lost-writes`"
            ))),
            None => lock(&self.state)
                .undecodable()
                .map_or(Ok(()), |reason| Err(StoreError::new(reason))),
        }
    }

    pub(super) async fn accept_losses(
        &self,
        servers: &Servers,
        partition: u32,
    ) -> Result<(), StoreError> {
        let mut channels = Vec::from_iter(lock(&self.state).losses.keys().cloned());
        channels.retain(|channel| channel.sender.number() == partition);
        while !channels.is_empty() {
            // Run a new round to find where the channel can resume. The round that detected the
            // loss may have read one end before the loss, and the other after an earlier repair.
            let Round { served, repairs, .. } = self.round(servers, &channels, &drop).await?;
            deliver(servers, &repairs).await?;
            channels.retain(|channel| !served.contains(channel));
            lock(&self.state).losses.retain(|channel, _| !served.contains(channel));
            self.queue_channels(servers, served);
        }
        Ok(())
    }
}

#[derive(Default)]
struct Round {
    /// The channels that fitted into this round.
    served: Vec<OutboxChannel>,
    /// The served channels that need another round.
    unfinished: Vec<OutboxChannel>,
    /// The deliveries that would unblock the channels on which this round found lost writes.
    repairs: Vec<OutboxDelivery>,
}

async fn deliver(
    servers: &Servers,
    deliveries: &[OutboxDelivery],
) -> Result<Vec<Blob>, StoreError> {
    let marks = servers.scatter(
        deliveries,
        |delivery| delivery.channel.receiver,
        |target, own| async move { target.procedures().deliver(&own).await },
    );
    marks.await
}

/// Returns the channels from `senders` to `receivers` whose two ends disagree. The ends are read
/// one after the other, so the difference may be transient.
async fn audit(
    servers: &Servers,
    senders: &[u32],
    receivers: &[u32],
) -> Result<BTreeSet<OutboxChannel>, StoreError> {
    let sent = list(servers, ChannelEnd::Sender, senders, receivers).await?;
    let received = list(servers, ChannelEnd::Receiver, receivers, senders).await?;
    Ok(sent.symmetric_difference(&received).map(|(channel, _)| channel.clone()).collect())
}

async fn list(
    servers: &Servers,
    end: ChannelEnd,
    own: &[u32],
    others: &[u32],
) -> Result<BTreeSet<(OutboxChannel, Option<Blob>)>, StoreError> {
    let mut channels = BTreeSet::new();
    for target in servers.targets(own.to_vec()) {
        let listed = target.procedures().list_channels(end, others, servers.partitions()).await;
        channels.extend(target.finish(listed).await?);
    }
    Ok(channels)
}
