//! The rules of the payment service. The tests of the shop use them in their fakes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The service declines a higher charge.
const MAX_CENTS: u64 = 50_000;

/// The payments by their ids.
#[derive(Clone, Default, PartialEq, Serialize)]
pub(crate) struct Books(BTreeMap<String, Payment>);

#[derive(Clone, PartialEq, Serialize)]
struct Payment {
    status: Status,
    /// `None` if only the refund has arrived.
    charge: Option<Charge>,
}

#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd, Deserialize, Serialize)]
pub(crate) struct Charge {
    pub order: String,
    pub cents: u64,
}

#[derive(Clone, Copy, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Status {
    Charged,
    Declined,
    Refunded,
    /// The refund has come first, so no money has moved.
    Voided,
}

impl Books {
    /// Returns whether the charge is accepted. An id is charged at most once.
    pub(crate) fn charge(&mut self, id: String, charge: Charge) -> bool {
        let status = if charge.cents <= MAX_CENTS { Status::Charged } else { Status::Declined };
        let payment = self.0.entry(id).or_insert(Payment { status, charge: None });
        payment.charge.get_or_insert(charge);
        matches!(payment.status, Status::Charged | Status::Refunded)
    }

    pub(crate) fn refund(&mut self, id: String) {
        let payment = self.0.entry(id).or_insert(Payment { status: Status::Voided, charge: None });
        if payment.status == Status::Charged {
            payment.status = Status::Refunded;
        }
    }

    /// Returns the charges that are accepted and not refunded, sorted.
    #[allow(dead_code, reason = "only the tests of the shop ask")]
    pub(crate) fn kept_charges(self) -> Vec<Charge> {
        let kept = self.0.into_values().filter(|payment| payment.status == Status::Charged);
        let mut charges = Vec::from_iter(kept.filter_map(|payment| payment.charge));
        charges.sort();
        charges
    }
}
