//! The stock of one article.

use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Stock {
    units: u64,
    cents_per_unit: u32,
}

/// The stock has too few units.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SoldOut;

#[ordu::entity(kind = "stock")]
impl Stock {
    pub(crate) fn deliver(&mut self, units: u32, cents_per_unit: u32) -> u64 {
        self.units += u64::from(units);
        self.cents_per_unit = cents_per_unit;
        self.units
    }

    /// Takes the units, and returns their price in cents. Takes none if there are too few.
    pub(crate) fn reserve(&mut self, units: u32) -> Result<u64, SoldOut> {
        self.units = self.units.checked_sub(units.into()).ok_or(SoldOut)?;
        Ok(u64::from(units) * u64::from(self.cents_per_unit))
    }

    pub(crate) fn put_back(&mut self, units: u32) {
        self.units += u64::from(units);
    }

    pub(crate) fn units(&self) -> u64 {
        self.units
    }
}

#[cfg(test)]
mod tests {
    use ordu::test::{SampleError, Samples};

    use super::*;

    #[test]
    fn stored_data_stays_readable() -> Result<(), SampleError> {
        Samples::of_entity("samples/stock.txt")
            .state(Stock { units: 3, cents_per_unit: 250 })
            .entity_call(|stock| stock.deliver(3, 250), &3)
            .entity_call(|stock| stock.reserve(2), &Ok(500))
            .entity_call(|stock| stock.reserve(2), &Err(SoldOut))
            .entity_call(|stock| stock.put_back(2), &())
            .check()
    }
}
