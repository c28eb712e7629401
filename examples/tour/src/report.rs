//! The results of the tour, as text and as JSON.

use serde::Serialize;

use crate::protocol::TOTAL;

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
    /// All answered transfers between accounts since the start of the tour.
    pub transfers: u64,
    /// The transfers that the accounts have received. It must equal `transfers`.
    pub arrived: u64,
    /// The money in all accounts. It must equal [`TOTAL`].
    pub total: i64,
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

    /// Returns whether no act lost or duplicated a child, a call or money.
    pub(crate) fn is_clean(&self) -> bool {
        self.lost == 0 && self.double == 0 && self.wrong_sums() == 0
    }

    fn wrong_sums(&self) -> usize {
        self.acts.iter().filter(|act| !act.adds_up()).count()
    }

    /// Returns the last line of the text output.
    pub(crate) fn summary(&self) -> String {
        let Self { children, lost, double, .. } = self;
        let wrong_sums = self.wrong_sums();
        let Act { transfers, total, .. } = self.acts.last().expect("the tour has acts");
        format!(
            "{children} children: {lost} lost, {double} double, {wrong_sums} wrong sums; \
             after {transfers} transfers, the accounts have {total} of {TOTAL}"
        )
    }
}

impl Act {
    /// The columns of [`Act::line`].
    pub(crate) const HEADINGS: &'static str = "act      affected   lost  double  resolved   \
        calls     sum  transfers  arrived   total    detect   recover";

    fn adds_up(&self) -> bool {
        self.sum == self.calls && self.arrived == self.transfers && self.total == TOTAL
    }

    pub(crate) fn line(&self) -> String {
        let Self { name, affected, lost, double, resolved, calls, sum, .. } = self;
        let money = format!("{:>11}{:>9}{:>8}", self.transfers, self.arrived, self.total);
        let [detect, recover] = [self.detect_ms, self.recover_ms].map(|ms| format!("{ms} ms"));
        let children = format!("{name:8}{affected:>9}{lost:>7}{double:>8}{resolved:>10}");
        format!("{children}{calls:>8}{sum:>8}{money}{detect:>10}{recover:>10}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_or_duplicate_child_fails_the_tour() {
        let clean = || Act { total: TOTAL, ..Act::default() };
        let is_clean = |act| Report::new(1, vec![clean(), act, clean()]).is_clean();
        assert!(is_clean(Act { affected: 9, resolved: 3, ..clean() }));
        assert!(!is_clean(Act { lost: 1, ..clean() }));
        assert!(!is_clean(Act { double: 1, ..clean() }));
        assert!(!is_clean(Act { calls: 1, ..clean() }));
        assert!(!is_clean(Act { transfers: 1, ..clean() }));
        assert!(!is_clean(Act { total: TOTAL + 1, ..clean() }));
    }

    #[test]
    fn columns_match_their_headings() {
        assert_eq!(Act::HEADINGS.len(), Act::default().line().len());
    }
}
