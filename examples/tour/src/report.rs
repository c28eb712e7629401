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
    /// `None` without the feature `bank`.
    #[serde(flatten)]
    pub audit: Option<Audit>,
    /// Milliseconds until all observing nodes had noticed.
    pub detect_ms: u128,
    /// Milliseconds until every child had answered every observing node again.
    pub recover_ms: u128,
}

/// The money of the bank after an act.
#[derive(Clone, Copy, Serialize)]
pub(crate) struct Audit {
    /// All answered transfers between accounts since the start of the tour.
    pub transfers: u64,
    /// The transfers that the accounts have received. It must equal `transfers`.
    pub arrived: u64,
    /// The money in all accounts. It must equal [`TOTAL`].
    pub total: i64,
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
        let mut summary =
            format!("{children} children: {lost} lost, {double} double, {wrong_sums} wrong sums");
        if let Some(Audit { transfers, total, .. }) = self.acts.last().and_then(|act| act.audit) {
            summary +=
                &format!("; after {transfers} transfers, the accounts have {total} of {TOTAL}");
        }
        summary
    }
}

impl Act {
    /// Returns the columns of [`Act::line`].
    pub(crate) fn headings(has_bank: bool) -> String {
        let children = "act      affected   lost  double  resolved   calls     sum";
        let money = if has_bank { "  transfers  arrived   total" } else { "" };
        format!("{children}{money}    detect   recover")
    }

    fn adds_up(&self) -> bool {
        let is_balanced = |audit: Audit| audit.arrived == audit.transfers && audit.total == TOTAL;
        self.sum == self.calls && self.audit.is_none_or(is_balanced)
    }

    pub(crate) fn line(&self) -> String {
        let Self { name, affected, lost, double, resolved, calls, sum, .. } = self;
        let money = self.audit.map_or_else(String::new, |Audit { transfers, arrived, total }| {
            format!("{transfers:>11}{arrived:>9}{total:>8}")
        });
        let [detect, recover] = [self.detect_ms, self.recover_ms].map(|ms| format!("{ms} ms"));
        let children = format!("{name:8}{affected:>9}{lost:>7}{double:>8}{resolved:>10}");
        format!("{children}{calls:>8}{sum:>8}{money}{detect:>10}{recover:>10}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BALANCED: Audit = Audit { transfers: 0, arrived: 0, total: TOTAL };

    #[test]
    fn lost_or_duplicate_child_fails_the_tour() {
        let clean = || Act { audit: Some(BALANCED), ..Act::default() };
        let is_clean = |act| Report::new(1, vec![clean(), act, clean()]).is_clean();
        assert!(is_clean(Act { affected: 9, resolved: 3, ..clean() }));
        assert!(!is_clean(Act { lost: 1, ..clean() }));
        assert!(!is_clean(Act { double: 1, ..clean() }));
        assert!(!is_clean(Act { calls: 1, ..clean() }));
        assert!(!is_clean(Act { audit: Some(Audit { transfers: 1, ..BALANCED }), ..clean() }));
        assert!(!is_clean(Act { audit: Some(Audit { total: TOTAL + 1, ..BALANCED }), ..clean() }));
    }

    #[test]
    fn columns_match_their_headings() {
        for audit in [None, Some(BALANCED)] {
            let line = Act { audit, ..Act::default() }.line();
            assert_eq!(Act::headings(audit.is_some()).len(), line.len());
        }
    }
}
