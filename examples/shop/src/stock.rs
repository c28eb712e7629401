//! The stock of one article.

use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Stock {
    units: u64,
    cents_per_unit: u32,
}

#[ordu::entity(kind = "stock")]
impl Stock {
    pub(crate) fn deliver(&mut self, units: u32, cents_per_unit: u32) -> u64 {
        self.units += u64::from(units);
        self.cents_per_unit = cents_per_unit;
        self.units
    }

    /// Takes the units, and returns their price in cents. Takes none if there are too few.
    pub(crate) fn reserve(&mut self, units: u32) -> Option<u64> {
        self.units = self.units.checked_sub(units.into())?;
        Some(u64::from(units) * u64::from(self.cents_per_unit))
    }

    pub(crate) fn put_back(&mut self, units: u32) {
        self.units += u64::from(units);
    }

    pub(crate) fn units(&self) -> u64 {
        self.units
    }
}
