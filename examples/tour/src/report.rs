//! The results of the tour, as text and as JSON.

use serde::Serialize;

/// The effects of one act on children and entities.
#[derive(Default, Serialize)]
pub(crate) struct Act {
    pub name: &'static str,
    /// Children that ran on the affected nodes.
    pub affected: usize,
    /// Children that did not answer in time, or were missing after the cluster had converged.
    pub lost: usize,
    /// Children that ran more than once after the cluster had converged.
    pub double: usize,
    /// Children that ran more than once temporarily.
    pub resolved: usize,
    /// The answered calls since the start of the tour, except those to children that then crashed.
    pub calls: u64,
    /// The sum of the counters in the states of all children. It must equal `calls`.
    pub sum: u64,
    /// All answered calls to entities since the start of the tour.
    pub deposits: u64,
    /// The sum of the states of all entities. It must equal `deposits`.
    pub balance: u64,
    /// Milliseconds until all observing nodes had noticed.
    pub detect_ms: u128,
    /// Milliseconds until every child had answered every observing node again.
    pub recover_ms: u128,
}

#[derive(Serialize)]
pub(crate) struct Report {
    pub acts: Vec<Act>,
    pub children: usize,
    /// The sums over all acts.
    pub lost: usize,
    pub double: usize,
}

impl Report {
    pub(crate) fn new(children: usize, acts: Vec<Act>) -> Self {
        let lost = acts.iter().map(|act| act.lost).sum();
        let double = acts.iter().map(|act| act.double).sum();
        Self { acts, children, lost, double }
    }

    /// Returns whether no act lost or duplicated a child or a call.
    pub(crate) fn is_clean(&self) -> bool {
        self.lost == 0 && self.double == 0 && self.wrong_sums() == 0
    }

    fn wrong_sums(&self) -> usize {
        self.acts.iter().filter(|act| act.sum != act.calls || act.balance != act.deposits).count()
    }

    /// Returns the last line of the text output.
    pub(crate) fn summary(&self) -> String {
        let Self { children, lost, double, .. } = self;
        format!(
            "{children} children: {lost} lost, {double} double, {} wrong sums",
            self.wrong_sums()
        )
    }
}

impl Act {
    /// The columns of [`Act::line`].
    pub(crate) const HEADINGS: &'static str = "act      affected   lost  double  resolved   \
        calls     sum  deposits  balance    detect   recover";

    pub(crate) fn line(&self) -> String {
        let Self { name, affected, lost, double, resolved, calls, sum, deposits, balance, .. } =
            self;
        let [detect, recover] = [self.detect_ms, self.recover_ms].map(|ms| format!("{ms} ms"));
        let children = format!("{name:8}{affected:>9}{lost:>7}{double:>8}{resolved:>10}");
        format!("{children}{calls:>8}{sum:>8}{deposits:>10}{balance:>9}{detect:>10}{recover:>10}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_or_duplicate_child_fails_the_tour() {
        let is_clean = |act| Report::new(1, vec![Act::default(), act, Act::default()]).is_clean();
        assert!(is_clean(Act { affected: 9, resolved: 3, ..Act::default() }));
        assert!(!is_clean(Act { lost: 1, ..Act::default() }));
        assert!(!is_clean(Act { double: 1, ..Act::default() }));
        assert!(!is_clean(Act { calls: 1, ..Act::default() }));
        assert!(!is_clean(Act { deposits: 1, ..Act::default() }));
    }

    #[test]
    fn columns_match_their_headings() {
        assert_eq!(Act::HEADINGS.len(), Act::default().line().len());
    }
}
