//! Brings the model and the cluster together again, after faults that the model has not seen.

use std::collections::BTreeMap;
use std::time::Duration;

use ordu_core::internal::NodeInternals as _;
use ordu_core::messages::ReadView;
use ordu_core::{ChildError, Command, Node, ProcessId, Replicas, Reply};
use ordu_sim::internal::CheckResult;

use crate::base::shorthands::scope;
use crate::model::state::{Child, Counter, Place};
use crate::model::subject::Subject;
use crate::model::trial::{EVENTUALLY, PROMPT, Trial, require};

impl<S: Subject> Trial<'_, S> {
    pub(super) async fn resume(&mut self) -> CheckResult {
        self.wait_for_foreign_requests().await?;
        self.forget_reverted_children().await;
        self.forget_orphans();
        self.remove_foreign_children().await?;
        self.wait_until_steady().await?;
        let host = self.any_host();
        self.adopt(&self.subject.view(host))?;
        self.remove_foreign_entries().await?;
        self.subject.take_starts();
        self.subject.take_gaps();
        self.subject.take_events();
        self.settle(PROMPT).await
    }

    /// Waits until no move is pending, and each voter grants leases.
    pub(super) async fn wait_until_steady(&mut self) -> CheckResult {
        self.wait_for_voters().await;
        for host in self.present() {
            let reply = self.command_within(host, Command::Converged, EVENTUALLY).await?;
            require!(reply, Reply::Converged(Ok(())));
        }
        Ok(())
    }

    /// Waits until no voter abstains, as it does for a while after its start.
    pub(super) async fn wait_for_voters(&mut self) {
        let mut longest = Duration::ZERO;
        for host in self.present() {
            let quorum = self.subject.inspect(host, |node| node.quorum_of(scope())).await;
            longest = longest.max(quorum.abstains_for.unwrap_or_default());
        }
        // The margin covers a slow clock.
        self.subject.pass(longest + longest / 20).await;
    }

    /// Waits for the requests of other users. The voters complete a change even after its timeout.
    async fn wait_for_foreign_requests(&mut self) -> CheckResult {
        let deadline = self.subject.now() + EVENTUALLY;
        for host in self.present() {
            let is_busy =
                |node: &Node| node.has_undecided_voter_change() || 0 < node.tables().requests;
            while self.subject.inspect(host, is_busy).await {
                if deadline < self.subject.now() {
                    return Err(format!(
                        "{host} does not complete a request or a change of the voters"
                    ));
                }
                self.subject.pass(Duration::from_secs(1)).await;
            }
        }
        Ok(())
    }

    async fn remove_foreign_children(&mut self) -> CheckResult {
        let host = self.any_host();
        for (scope, child) in self.subject.view(host).children.into_keys() {
            if self.state.child(child).is_some() {
                continue;
            }
            if self.state.ended.contains(&child) {
                return Err(format!("{host} shows {child}, whose end all nodes have seen"));
            }
            let terminate = Command::Terminate { scope, child };
            let reply = self.command_within(host, terminate, EVENTUALLY).await?;
            // The child may just have ended, by itself or with its parent.
            require!(reply, Reply::Terminate(Ok(_) | Err(ChildError::Unknown { .. })));
        }
        Ok(())
    }

    /// Ends the unsupervised processes and deletes the metadata that the model does not have.
    async fn remove_foreign_entries(&mut self) -> CheckResult {
        let own = self.state.sums();
        for process in self.subject.sums().keys().filter(|process| !own.contains_key(process)) {
            self.subject.end_process(process, None);
        }
        let host = self.any_host();
        for (scope, key) in self.subject.view(host).metadata.into_keys() {
            if !self.state.metadata.contains_key(&key) {
                let delete = Command::WriteMeta { scope, key, value: None, replicas: Replicas::Up };
                require!(self.command(host, delete).await?, Reply::Write(Ok(_)));
            }
        }
        Ok(())
    }

    /// Forgets the children that have older arguments again. Like any write, a replacement is
    /// lost if all nodes that have it crash, while an older copy of the specification can survive.
    async fn forget_reverted_children(&mut self) {
        let host = self.any_host();
        for Child { id, spec, .. } in Vec::from_iter(self.state.children().cloned()) {
            let stored =
                self.subject.inspect(host, move |node| node.generations(scope(), id)).await;
            let mut stored =
                stored.iter().map(|(_, stored)| self.subject.args_as_text(&stored.args));
            if stored.next().is_some_and(|args| args != spec.args) {
                self.state.counters.retain(|counter| counter.id() != Some(id));
            }
        }
    }

    /// Forgets the children whose parent was lost with all nodes that knew it. No node knows that
    /// such a parent has ended, so they would outlive even a later child with its name. Of a parent
    /// that several nodes have created at once, the one creation that they belong to can be lost.
    fn forget_orphans(&mut self) {
        let host = self.any_host();
        let shown = self.subject.view(host).children;
        let contested = self.state.children().filter(|child| child.is_contested);
        let contested = Vec::from_iter(contested.map(|child| child.id));
        let is_lost =
            |parent| !shown.contains_key(&(scope(), parent)) || contested.contains(&parent);
        self.state.counters.retain(|counter| {
            !counter.child.as_ref().is_some_and(|child| child.spec.parent.is_some_and(is_lost))
        });
    }

    /// Keeps the part of the model's content that has survived. A fault can lose a child, a name
    /// or a write, and a merge can change a sum, but nothing else may differ.
    fn adopt(&mut self, view: &ReadView) -> CheckResult {
        let sums = self.subject.sums();
        for mut counter in std::mem::take(&mut self.state.counters) {
            let Some(process) = survivor(&counter, view, &sums)? else { continue };
            counter.sum = sums[&process];
            counter.inherited.clear();
            counter.place = Place::Runs(process);
            counter.keep_shown(view);
            self.state.counters.push(counter);
        }
        // As with arguments, an older value can outlive all nodes that had the latest one.
        let metadata = &mut self.state.metadata;
        metadata.retain(|key, value| view.metadata.get(&(scope(), key.clone())) == Some(value));
        Ok(())
    }
}

/// Returns the process that continues `counter`, or `None` if the counter is gone.
fn survivor(
    counter: &Counter,
    view: &ReadView,
    sums: &BTreeMap<ProcessId, u64>,
) -> Result<Option<ProcessId>, String> {
    let runs = |process: &ProcessId| sums.contains_key(process);
    let Some(child) = counter.id() else { return Ok(counter.process().cloned().filter(runs)) };
    let Some(shown) = view.children.get(&(scope(), child)) else { return Ok(None) };
    let process = shown.process.clone().filter(runs);
    process.map(Some).ok_or_else(|| format!("no process runs {shown:?}"))
}
