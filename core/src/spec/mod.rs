mod built_in;
pub(crate) mod child;
pub(crate) mod requirement;
pub(crate) mod strategy;
pub(crate) mod voter_set;
pub(crate) mod voters;

pub use crate::spec::{child::*, requirement::*, strategy::*, voter_set::*, voters::*};
