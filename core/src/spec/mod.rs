//! What users specify: children, placement strategies and voters.

mod built_in;
pub(crate) mod child;
mod placement;
pub(crate) mod requirement;
pub(crate) mod strategy;
pub(crate) mod voter_set;
pub(crate) mod voters;

pub use crate::spec::child::*;
pub use crate::spec::placement::*;
pub use crate::spec::requirement::*;
pub use crate::spec::strategy::*;
pub use crate::spec::voter_set::*;
pub use crate::spec::voters::*;
