//! Keeps the requests of users until they have a reply.

use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::vec::Vec;

use crate::api::{Output, Reply, RequestError};
use crate::crdt::{CausalToken, Version};
use crate::node::admission::write_error;
use crate::node::answers::Answers;
use crate::node::cluster::Cluster;
use crate::node::waits::Wait;
use crate::supervisor::Child;
use crate::types::{ChildKey, Generation, Map, MemberId, ProcessId, Set, Time};
use crate::wire::message::Forwarded;

/// The open requests, and the replies of the current input.
#[derive(Debug, Default)]
pub(super) struct Requests {
    open: Map<u64, Pending>,
    index: WaitIndex,
    /// The children whose first start has outlasted the request that created them, each with its
    /// generation. Such a child still ends if that start fails.
    unattended: Map<ChildKey, Generation>,
    /// Replies to users. The node outputs them only after it has fully handled the current input. A
    /// request's changes are therefore readable when its reply arrives.
    replies: VecDeque<Output>,
    /// The requests in `replies` that report a running process. Each names the process and the
    /// [`Generation`] of its child. The list is empty between two inputs.
    revisable: Vec<(u64, Pending, (ProcessId, Generation))>,
}

#[derive(Debug)]
pub(super) struct Pending {
    deadline: Time,
    wait: Wait,
}

/// The ids of the open requests, by their deadline and by what they wait for.
#[derive(Debug, Default, PartialEq)]
struct WaitIndex {
    deadlines: Set<(Time, u64)>,
    by_child: Set<(ChildKey, u64)>,
    by_journal: Map<MemberId, Set<(Version, u64)>>,
}

impl WaitIndex {
    fn set(&mut self, request_id: u64, pending: &Pending, is_open: bool) {
        self.deadlines.set((pending.deadline, request_id), is_open);
        if let Some(key) = pending.wait.child() {
            self.by_child.set((key, request_id), is_open);
        }
        if let Some((journal, version)) = pending.wait.entry() {
            let waiting = self.by_journal.get_or_default(journal.clone());
            waiting.set((version, request_id), is_open);
            if waiting.is_empty() {
                self.by_journal.remove(journal);
            }
        }
    }
}

/// The table of open requests.
impl Requests {
    pub(super) fn wait(&self, request_id: u64) -> Option<&Wait> {
        self.open.get(&request_id).map(|pending| &pending.wait)
    }

    pub(super) fn ids(&self, is_wanted: impl Fn(&Wait) -> bool) -> Vec<u64> {
        let wanted = self.open.iter().filter(|(_, pending)| is_wanted(&pending.wait));
        wanted.map(|(request_id, _)| *request_id).collect()
    }

    pub(super) fn of_child(&self, key: ChildKey) -> Vec<u64> {
        let ids = self.index.by_child.range((key, 0)..=(key, u64::MAX));
        ids.map(|(_, request_id)| *request_id).collect()
    }

    /// Returns the requests that wait for a journal entry with a low enough version. For each
    /// journal, `held` returns the highest version to include.
    pub(super) fn of_journals(&self, held: impl Fn(&MemberId) -> Version) -> Vec<u64> {
        let journals = self.index.by_journal.iter();
        let waiting =
            journals.flat_map(|(journal, waiting)| waiting.range(..=(held(journal), u64::MAX)));
        waiting.map(|(_, request_id)| *request_id).collect()
    }

    /// Iterates over the journals that requests wait for, each with the highest version.
    pub(super) fn awaited(&self) -> impl Iterator<Item = (&MemberId, Version)> {
        let journals = self.index.by_journal.iter();
        journals.filter_map(|(journal, waiting)| Some((journal, waiting.iter().last()?.0)))
    }

    pub(super) fn next_deadline(&self) -> Option<Time> {
        self.index.deadlines.first().map(|(at, _)| *at)
    }

    /// Returns the earliest deadline of the requests that wait for `wait`.
    pub(super) fn deadline_of(&self, wait: &Wait) -> Option<Time> {
        self.open
            .values()
            .filter(|request| request.wait == *wait)
            .map(|request| request.deadline)
            .min()
    }

    pub(super) fn wait_until(&mut self, request_id: u64, deadline: Time, wait: Wait) {
        let pending = Pending { deadline, wait };
        self.index.set(request_id, &pending, true);
        let twin = self.open.insert(request_id, pending);
        assert!(twin.is_none(), "duplicate request id");
    }

    /// Changes what an open request waits for.
    pub(super) fn wait_for(&mut self, request_id: u64, wait: Wait) {
        if let Some(pending) = self.close(request_id) {
            self.wait_until(request_id, pending.deadline, wait);
        }
    }

    /// Closes a request that has reached its deadline. The caller must reply to it.
    pub(super) fn pop_expired(&mut self, now: Time) -> Option<(u64, Wait)> {
        let (_, request_id) = self.index.deadlines.first().filter(|(at, _)| *at <= now).copied()?;
        Some((request_id, self.close(request_id)?.wait))
    }

    fn close(&mut self, request_id: u64) -> Option<Pending> {
        let pending = self.open.remove(&request_id)?;
        self.index.set(request_id, &pending, false);
        assert_eq!(self.open.len(), self.index.deadlines.len(), "every request has a deadline");
        Some(pending)
    }

    pub(super) fn audit(&self) -> Result<(), &'static str> {
        let mut index = WaitIndex::default();
        self.open.iter().for_each(|(request_id, pending)| index.set(*request_id, pending, true));
        (index == self.index).then_some(()).ok_or("the indexes of pending requests are wrong")
    }
}

/// Replies.
impl Requests {
    /// Answers a request, and returns it if it was open.
    pub(super) fn reply(&mut self, request_id: u64, reply: Reply) -> Option<Pending> {
        self.replies.push_back(Output::Reply { request_id, reply });
        self.close(request_id)
    }

    /// Rejects a new request, without affecting an open request with the same id.
    pub(super) fn refuse(&mut self, request_id: u64, error: RequestError) {
        self.replies.push_back(Output::Reply { request_id, reply: Reply::Refused(error) });
    }

    /// Ends the current input, and appends its replies to `outputs`.
    pub(super) fn flush(&mut self, outputs: &mut VecDeque<Output>) {
        self.revisable.clear();
        outputs.append(&mut self.replies);
    }

    pub(super) fn check(&mut self, cluster: &Cluster<'_>, request_id: u64) {
        let Some(reply) = self.completed(cluster, request_id) else { return };
        let reports_run = matches!(reply, Reply::Start(Ok(_)) | Reply::Restart(Ok(_)));
        if let Some(pending) = self.reply(request_id, reply).filter(|_| reports_run)
            && let Some(run) = self
                .awaited_child(cluster, &pending)
                .and_then(|child| child.run(&cluster.config.rule))
        {
            self.revisable.push((request_id, pending, run));
        }
    }

    /// Retracts the next reply that has become stale, reopens its request, and returns the id.
    ///
    /// A reply is stale if the process that it reports stopped running the child later in the same
    /// input. `index` counts the replies already checked and found valid.
    pub(super) fn reopen_outdated(
        &mut self,
        cluster: &Cluster<'_>,
        index: &mut usize,
    ) -> Option<u64> {
        while let Some((_, pending, run)) = self.revisable.get(*index) {
            let is_outdated = self.awaited_child(cluster, pending).is_some_and(|child| {
                child.generations.is_active(run.1)
                    && child.run(&cluster.config.rule).as_ref() != Some(run)
            });
            if !is_outdated {
                *index += 1;
                continue;
            }
            let (id, pending, _) = self.revisable.swap_remove(*index);
            self.replies.retain(
                |output| !matches!(output, Output::Reply { request_id, .. } if *request_id == id),
            );
            self.wait_until(id, pending.deadline, pending.wait);
            return Some(id);
        }
        None
    }

    fn awaited_child<'a>(&self, cluster: &Cluster<'a>, pending: &Pending) -> Option<&'a Child> {
        cluster.children.child(&pending.wait.child()?)
    }

    /// Returns the generation that a request has created and the reason, if its first start has
    /// failed.
    ///
    /// Only the node that received the start request may end the child for this reason. During a
    /// network partition, the start can succeed on that node's side and fail on the other. Ending
    /// the child from the failing side would also stop the successful run.
    pub(super) fn failed_start(
        &self,
        cluster: &Cluster<'_>,
        request_id: u64,
    ) -> Option<(ChildKey, Generation, String)> {
        let Some(&Wait::Start { key, generation, .. }) = self.wait(request_id) else { return None };
        Some((key, generation, cluster.children.child(&key)?.start_failure(generation)?.into()))
    }

    pub(super) fn watch_first_start(&mut self, key: ChildKey, generation: Generation) {
        self.unattended.insert(key, generation);
    }

    /// Like [`Self::failed_start`], for a child whose request has timed out during that start.
    pub(super) fn failed_unattended_start(
        &mut self,
        cluster: &Cluster<'_>,
        key: ChildKey,
    ) -> Option<(Generation, String)> {
        let generation = *self.unattended.get(&key)?;
        let child = cluster.children.child(&key).filter(|child| child.is_new(generation));
        let failure = child.and_then(|child| child.start_failure(generation));
        if child.is_none() || failure.is_some() {
            self.unattended.remove(&key);
        }
        Some((generation, failure?.into()))
    }

    /// Handles the result of an operation that this node has forwarded to a peer. Returns whether
    /// its request now waits for something else.
    pub(super) fn handle_forwarded(&mut self, from: &MemberId, forwarded: Forwarded) -> bool {
        let Forwarded { id: request_id, result } = forwarded;
        let wait = match (self.wait(request_id).cloned(), result) {
            // A peer refuses the restart if it no longer runs the child, or if it is leaving. The
            // request then waits until another node runs the child.
            (Some(Wait::Restarted { key, at: Some(at), after: None }), result) if at == *from => {
                Wait::Restarted { key, at: Some(at), after: result.ok() }
            }
            (Some(Wait::Heads { mut missing, mut token }), result) if missing.contains(from) => {
                missing.remove(from);
                result
                    .into_iter()
                    .for_each(|head| token.join(&CausalToken::of(from.clone(), head)));
                Wait::Heads { missing, token }
            }
            // The operation was forwarded to the node of `process`, so ignore answers from other
            // nodes.
            (Some(Wait::Forwarded { process, .. }), _) if process.node() != from.node() => {
                return false;
            }
            (Some(Wait::Forwarded { replicas, .. }), Ok(version)) => {
                Wait::Written { journal: from.clone(), version, replicas, mode: None }
            }
            (Some(Wait::Forwarded { name, process, .. }), Err(refusal)) => {
                let error = write_error(refusal, name, process);
                self.reply(request_id, Reply::Write(Err(error)));
                return false;
            }
            (_, _) => return false,
        };
        self.wait_for(request_id, wait);
        true
    }

    /// Returns the reply to a request, or `None` if the request must keep waiting.
    fn completed(&mut self, cluster: &Cluster<'_>, request_id: u64) -> Option<Reply> {
        let answers = Answers(cluster);
        match self.wait(request_id)? {
            Wait::Start { key, generation, kind, entry } => {
                let has_spread = answers.has_spread(entry.as_ref());
                let reply = answers.creation_reply(*key, *generation, kind, has_spread);
                if reply.is_none() && has_spread && entry.is_some() {
                    // Two members now store the child's specification, so stop checking for
                    // acknowledgements of it.
                    let wait = Wait::Start {
                        key: *key,
                        generation: *generation,
                        kind: kind.clone(),
                        entry: None,
                    };
                    self.wait_for(request_id, wait);
                }
                reply.map(Reply::Start)
            }
            Wait::Found { key, spec, entry: awaited } => {
                let reply = answers.found_reply(*key, spec);
                let entry = reply.is_none().then(|| answers.local_spec(*key)).flatten();
                if reply.is_none() && entry != *awaited {
                    self.wait_for(request_id, Wait::Found { key: *key, spec: spec.clone(), entry });
                }
                reply.map(Reply::Start)
            }
            Wait::Restarted { key, at, after } => {
                answers.restart_reply(*key, at.as_ref(), *after).map(Reply::Restart)
            }
            Wait::Terminate { key, mode, entry } => {
                if let Some((_, journal, version)) = cluster.unconfirmed_ends(*key, *mode).next() {
                    let entry = Some((journal.clone(), version));
                    self.wait_for(request_id, Wait::Terminate { key: *key, mode: *mode, entry });
                    return None;
                }
                let key = *key;
                let mode = *mode;
                // This node's own record needs a second copy too. If the request has just waited
                // for the record of another node, `entry` no longer tells which one that is.
                let is_other = entry.as_ref().is_some_and(|(it, _)| cluster.me != Some(it));
                let own = if is_other { cluster.own_end(key) } else { entry.clone() };
                let is_over = answers.is_permanently_ended(key, own.as_ref());
                if is_other && !is_over {
                    self.wait_for(request_id, Wait::Terminate { key, mode, entry: own });
                }
                is_over.then(|| {
                    // A node that has caught up with the token sees that the child has ended.
                    let journals = cluster.view.visible().iter();
                    Reply::Terminate(Ok(answers.token_of(key, cluster.end_keys(key), journals)))
                })
            }
            Wait::Written { journal, version, replicas, mode } => {
                answers.written_reply(journal, *version, *replicas, *mode)
            }
            Wait::Moved { key, to } => answers.move_reply(*key, to.as_ref()).map(Reply::Move),
            Wait::Heads { missing, .. } if !missing.is_empty() => None,
            Wait::Heads { token, .. } | Wait::CatchUp { token, .. } => {
                if let Some(behind) = cluster.missing_version(token) {
                    let wait = Wait::CatchUp { token: token.clone(), behind };
                    self.wait_for(request_id, wait);
                    return None;
                }
                Some(Reply::CatchUp(Ok(())))
            }
            Wait::Evict { member_id } => {
                // If the request evicts this node itself, `Node::exit` sends the reply.
                let has_stopped = cluster.view.has_stopped(member_id);
                let is_evicted = cluster.me != Some(member_id) && has_stopped;
                is_evicted.then(|| answers.eviction_reply(member_id, 0))
            }
            Wait::Majority => {
                let (up, of) = cluster.quorum();
                (of < 2 * up).then_some(Reply::AwaitMajority(Ok(())))
            }
            Wait::Forwarded { .. }
            | Wait::Leave
            | Wait::Join
            | Wait::VotersChanged
            | Wait::Converged { .. } => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::Replicas;
    use crate::node::tests::member;
    use crate::types::Name;

    #[test]
    fn forwarded_write_waits_for_the_journal_of_its_host_and_keeps_its_deadline() {
        let mut requests = Requests::default();
        let host = member(1, 1);
        let deadline = Time::from_millis(9);
        let process = ProcessId { member_id: host.clone(), number: 1 };
        let name = Name::new("cart").unwrap();
        let replicas = Replicas::Two;
        requests.wait_until(7, deadline, Wait::Forwarded { name, process, replicas });
        for (from, counts) in [(member(2, 1), false), (host.clone(), true), (host.clone(), false)] {
            assert_eq!(
                requests.handle_forwarded(&from, Forwarded { id: 7, result: Ok(5) }),
                counts
            );
        }
        assert_eq!([4, 5].map(|held| requests.of_journals(|_| held).len()), [0, 1]);

        assert_eq!(requests.pop_expired(Time::from_millis(8)), None);
        let wait = Wait::Written { journal: host, version: 5, replicas, mode: None };
        assert_eq!(requests.pop_expired(deadline), Some((7, wait)));
        assert_eq!(requests.index, WaitIndex::default());
    }
}
