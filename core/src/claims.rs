//! The claim index lists, for each child and each name, the processes that claim it. A process
//! claims a child in order to run it, and a name in order to hold it. Claims of members that are
//! down are not included. Neither is the only claim on a child, unless this node has made it: that
//! claim conflicts with nothing, and the supervisor has it.
//!
//! The content of the index does not depend on the order in which journal entries arrive.

use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::mem;

use crate::api::{Config, Holder};
use crate::resolution::{Rank, Rule, Standing};
use crate::types::{Blob, MemberId, Name, ProcessId, Scope, Set, Stamp, Table, TableSecret};
use crate::wire::entry::DeletionReason;
use crate::wire::message::ClaimKey;

/// A process that claims a name or a child.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Claimant {
    pub(crate) rank: Rank,
    pub(crate) standing: Standing,
    /// Whether the process is running. `false` while the process is starting, waiting for a lease,
    /// or waiting for a restart.
    pub(crate) running: bool,
    /// Whether the process has ended in a move, and only holds a name for its successor. Such a
    /// claim conflicts with no other, and ranks behind all of them, whatever the rule says.
    pub(crate) is_kept: bool,
    /// Whether the name was given to an earlier process of the child, which may still run. Such a
    /// claim conflicts with no other, and gives way to that of any other child or process.
    pub(crate) is_inherited: bool,
    pub(crate) value: Blob,
}

impl AsRef<Rank> for Claimant {
    fn as_ref(&self) -> &Rank {
        &self.rank
    }
}

impl Claimant {
    /// Returns the simplest claimant of a name: an unsupervised process with no value and no
    /// user-defined priority. `stamp` is the spawn time of the process.
    fn plain(process: &ProcessId, stamp: Stamp) -> Self {
        let rank = Rank::new(process.clone(), stamp);
        Self::new(rank, Standing::default())
    }

    /// Returns a running claimant without a value.
    pub(crate) fn new(rank: Rank, standing: Standing) -> Self {
        let value = Blob::default();
        Self { rank, standing, running: true, is_kept: false, is_inherited: false, value }
    }

    /// Returns whether this claim conflicts with others that do.
    pub(crate) fn contends(&self) -> bool {
        !self.is_kept && !self.is_inherited
    }

    fn holder(&self) -> Holder {
        Holder::new(self.rank.process.clone(), self.value.clone())
    }
}

/// The claimants of one key, in a compact form. The claimant with the best rank comes first.
///
/// Most names have a single unsupervised claimant with no value or priority. The `Plain` variant
/// stores such a claimant in 24 bytes instead of 200.
#[derive(Clone, Debug)]
enum Claimants {
    /// A single claimant. [`Claimant::plain`] rebuilds the claimant from the two fields.
    Plain(ProcessId, Stamp),
    Any(Box<[Claimant]>),
}

impl Default for Claimants {
    fn default() -> Self {
        Self::Any(Box::default())
    }
}

impl From<Vec<Claimant>> for Claimants {
    fn from(claimants: Vec<Claimant>) -> Self {
        if let [only] = claimants.as_slice()
            && *only == Claimant::plain(&only.rank.process, only.rank.stamp)
        {
            return Self::Plain(only.rank.process.clone(), only.rank.stamp);
        }
        Self::Any(claimants.into_boxed_slice())
    }
}

impl From<Claimants> for Vec<Claimant> {
    fn from(claimants: Claimants) -> Self {
        match claimants {
            Claimants::Plain(process, stamp) => Self::from([Claimant::plain(&process, stamp)]),
            Claimants::Any(claimants) => claimants.into_vec(),
        }
    }
}

/// The claims on each child and each name, except the claims of members that are down.
///
/// Invariants:
///
/// * Every key in the index has at least one claimant.
/// * The claimants of a key are in the order of [`sort`].
/// * `contested` contains exactly the keys on which claimants conflict.
#[derive(Clone, Debug)]
pub(crate) struct ClaimIndex {
    claim_keys: Table<ClaimKey, Claimants>,
    contested: Set<ClaimKey>,
    /// The names that one process has inherited, and that another one claims too.
    challenged: Set<ClaimKey>,
}

impl ClaimIndex {
    pub(crate) fn contested(&self) -> &Set<ClaimKey> {
        &self.contested
    }

    pub(crate) fn new(secret: TableSecret) -> Self {
        Self { claim_keys: Table::new(secret), contested: Set::new(), challenged: Set::new() }
    }

    pub(crate) fn is_challenged(&self, claim_key: &ClaimKey) -> bool {
        self.challenged.contains(claim_key)
    }

    /// Replaces a claim on the name `claim_key`. `before` is the process that made the old claim.
    /// `after` is the new claim. If the holder of a name changes, returns a pair: the new holder,
    /// and the reason why the previous holder lost the name. The reason is `LostConflict` if the
    /// previous holder still runs and still claims the name. Otherwise, the reason is `loss`.
    pub(crate) fn replace(
        &mut self,
        config: &Config,
        claim_key: &ClaimKey,
        before: Option<&ProcessId>,
        after: Option<Claimant>,
        loss: DeletionReason,
    ) -> Option<(Option<Holder>, Option<DeletionReason>)> {
        let stored = self.claim_keys.get_or_default(claim_key);
        let mut claimants: Vec<Claimant> = mem::take(stored).into();
        let was = first_running(&claimants).map(Claimant::holder);
        let successor = after.as_ref().map(|claimant| &claimant.rank.process);
        claimants.retain(|other| ![before, successor].contains(&Some(&other.rank.process)));
        if let Some(claimant) = after {
            // Reserve no spare capacity, because most keys have only one claimant.
            claimants.reserve_exact(1);
            claimants.push(claimant);
        }
        sort(&config.rule, &mut claimants);
        if is_contested(claim_key, &claimants) {
            self.contested.insert(claim_key.clone());
        } else {
            self.contested.remove(claim_key);
        }
        if 1 < claimants.len() && claimants.iter().any(|claimant| claimant.is_inherited) {
            self.challenged.insert(claim_key.clone());
        } else {
            self.challenged.remove(claim_key);
        }
        let change = holder_change(was, &claimants, loss);
        if claimants.is_empty() {
            self.claim_keys.remove(claim_key);
        } else {
            *stored = claimants.into();
        }
        change
    }

    /// Replaces all claims on a child. `me` is this node.
    pub(crate) fn set_child(
        &mut self,
        config: &Config,
        me: &MemberId,
        claim_key: &ClaimKey,
        mut claimants: Vec<Claimant>,
    ) {
        sort(&config.rule, &mut claimants);
        self.contested.set(claim_key.clone(), is_contested(claim_key, &claimants));
        if 1 < claimants.len() || claimants.iter().any(|only| only.rank.process.member_id == *me) {
            *self.claim_keys.get_or_default(claim_key) = Claimants::Any(claimants.into());
        } else {
            self.claim_keys.remove(claim_key);
        }
    }

    /// Returns whether `winner` ranks ahead of `loser` among the claimants of `claim_key`.
    ///
    /// Uses the positions of both claimants in the sorted list, and does not call the conflict
    /// rule. A user-defined rule can be cyclic (a beats b, b beats c, c beats a), so a direct
    /// comparison could contradict the order of the list.
    pub(crate) fn beats(&self, claim_key: &ClaimKey, winner: &Claimant, loser: &Claimant) -> bool {
        let claimants = self.claimants(claim_key);
        let better = claimants.iter().find(|&other| other == winner || other == loser);
        winner != loser && better == Some(winner)
    }

    /// Returns whether the claims on `claim_key` conflict, and `member_id` has the best one.
    pub(crate) fn is_won_by(&self, claim_key: &ClaimKey, member_id: &MemberId) -> bool {
        self.contested.contains(claim_key)
            && self.processes(claim_key).next().is_some_and(|best| best.member_id == *member_id)
    }

    /// Returns the claimants of `claim_key`, sorted by the conflict rule with the winner first.
    pub(crate) fn claimants(&self, claim_key: &ClaimKey) -> Cow<'_, [Claimant]> {
        match self.claim_keys.get(claim_key) {
            Some(Claimants::Plain(process, stamp)) => {
                Cow::Owned(Vec::from([Claimant::plain(process, *stamp)]))
            }
            Some(Claimants::Any(claimants)) => Cow::Borrowed(&claimants[..]),
            None => Cow::Borrowed(&[]),
        }
    }

    /// Iterates over the processes that claim `claim_key`. The process that would win a conflict
    /// comes first.
    pub(crate) fn processes(&self, claim_key: &ClaimKey) -> impl Iterator<Item = &ProcessId> {
        let (plain, others): (_, &[Claimant]) = match self.claim_keys.get(claim_key) {
            Some(Claimants::Plain(process, _)) => (Some(process), &[]),
            Some(Claimants::Any(claimants)) => (None, &claimants[..]),
            None => (None, &[]),
        };
        plain.into_iter().chain(others.iter().map(|claimant| &claimant.rank.process))
    }

    pub(crate) fn claim(&self, claim_key: &ClaimKey, process: &ProcessId) -> Option<Claimant> {
        let claimants = self.claimants(claim_key);
        claimants.iter().find(|claimant| claimant.rank.process == *process).cloned()
    }

    /// Returns the best-ranked running process that claims `claim_key`. Lookups report this process
    /// as the holder.
    pub(crate) fn visible_holder(&self, claim_key: &ClaimKey) -> Option<Holder> {
        first_running(&self.claimants(claim_key)).map(Claimant::holder)
    }

    pub(crate) fn claim_keys(&self) -> impl Iterator<Item = &ClaimKey> {
        self.claim_keys.iter().map(|(claim_key, _)| claim_key)
    }

    /// Returns a key for which the two indexes differ, if any.
    pub(crate) fn difference<'a>(&'a self, other: &'a Self) -> Option<&'a ClaimKey> {
        self.claim_keys().chain(other.claim_keys()).chain(&other.contested).find(|claim_key| {
            self.claimants(claim_key) != other.claimants(claim_key)
                || self.contested.contains(claim_key) != other.contested.contains(claim_key)
        })
    }

    /// Returns the process that holds `name`.
    pub(crate) fn occupant(&self, scope: Scope, name: &Name) -> Option<ProcessId> {
        self.processes(&ClaimKey::Name(scope, name.clone())).next().cloned()
    }
}

/// Sorts the claimants of one key, with the winner first.
///
/// The rule orders children and processes, and then the copies of one child swap places by their
/// standing. So a child and its names have the same winner, and its use never wins it a name.
fn sort(rule: &Rule, claimants: &mut Vec<Claimant>) {
    if claimants.len() < 2 {
        return;
    }
    rule.sort(claimants);
    let (contending, rest): (Vec<_>, Vec<_>) = claimants.drain(..).partition(Claimant::contends);
    let (kept, inherited): (Vec<_>, Vec<_>) = rest.into_iter().partition(|it| it.is_kept);
    claimants.extend(contending.into_iter().chain(inherited));
    let has_served = claimants.iter().any(|claimant| claimant.standing.weight().is_some());
    for place in (0..claimants.len()).filter(|_| has_served) {
        let id = claimants[place].rank.origin.id;
        let copies = (place..claimants.len()).filter(|at| claimants[*at].rank.origin.id == id);
        let copy = |at: &usize| (&claimants[*at].rank, claimants[*at].standing);
        let best = copies.min_by(|a, b| rule.compare_copies(copy(a), copy(b)));
        claimants.swap(place, best.unwrap_or(place));
    }
    claimants.extend(kept);
}

/// Compares the current holder of a name with the previous holder `was`. If they differ, returns
/// the current holder and the reason why the previous holder lost the name.
fn holder_change(
    was: Option<Holder>,
    claimants: &[Claimant],
    loss: DeletionReason,
) -> Option<(Option<Holder>, Option<DeletionReason>)> {
    let holder = first_running(claimants).map(Claimant::holder);
    let is_other = |was: &Holder| holder.as_ref().is_none_or(|now| now.process != was.process);
    let loss = was.as_ref().filter(|was| is_other(was)).map(|was| {
        let mut running = claimants.iter().filter(|claimant| claimant.running);
        match running.find(|claimant| claimant.rank.process == was.process) {
            Some(old) if old.is_kept => DeletionReason::Moved,
            Some(_) => DeletionReason::LostConflict,
            None => loss,
        }
    });
    (was != holder).then_some((holder, loss))
}

fn first_running(claimants: &[Claimant]) -> Option<&Claimant> {
    claimants.iter().find(|claimant| claimant.running)
}

/// Returns whether two of the `claimants` conflict, so that one of them must stop. Claims that need
/// a lease never conflict, because the voters grant the lease to only one claimant.
fn is_contested(claim_key: &ClaimKey, claimants: &[Claimant]) -> bool {
    let is_leased = matches!(claim_key, ClaimKey::Child(..))
        && claimants.iter().any(|claimant| claimant.rank.fencing_token.is_some());
    !is_leased && 1 < claimants.iter().filter(|claimant| claimant.contends()).count()
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;
    use crate::testing::network::member;

    #[test]
    fn claimants_are_the_same_after_storing() {
        let member_id = member(0, 1);
        let plain = Claimant::plain(&ProcessId { member_id, number: 7 }, Stamp::from_u64(9));
        let mut others = [plain.clone(), plain.clone(), plain.clone()];
        others[0].value = Blob::from("1");
        others[1].running = false;
        others[2].rank.moves = 1;

        let lists = others.clone().map(|other| vec![other]);
        for claimants in lists.into_iter().chain([vec![], vec![plain.clone()], others.to_vec()]) {
            let stored = Claimants::from(claimants.clone());
            let is_plain = matches!(stored, Claimants::Plain(..));
            assert_eq!(is_plain, claimants == [plain.clone()]);
            let loaded: Vec<Claimant> = stored.into();
            assert_eq!(loaded, claimants);
        }
        assert_eq!(size_of::<(ClaimKey, Claimants)>(), 56);
    }
}
