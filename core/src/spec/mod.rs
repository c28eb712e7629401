mod built_in;
pub(crate) mod child;
pub(crate) mod rank;
pub(crate) mod requirement;
pub(crate) mod rule;
pub(crate) mod strategy;
pub(crate) mod voter_set;
pub(crate) mod voters;

pub use crate::spec::{
    child::*, rank::*, requirement::*, rule::*, strategy::*, voter_set::*, voters::*,
};
