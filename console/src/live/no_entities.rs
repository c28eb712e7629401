//! Replaces the module `entities` if the feature of that name is off.

use ordu::Node;

use crate::live::survey::Reports;
use crate::model::{ApiError, Entities, ErrorCode};

pub(super) const ACTIONS: [&str; 0] = [];

#[derive(Default)]
pub(super) struct Readings;

impl Readings {
    pub(super) fn record(&mut self, _: &Node) {}

    pub(super) fn summary(&self, _: &Node, _: &Reports) -> Entities {
        Entities::default()
    }
}

pub(super) async fn accept_lost_writes(_: &Node) -> Result<String, ApiError> {
    let message = "accepting lost writes needs the feature `entities` of ordu-console";
    Err(ApiError::new(ErrorCode::Unsupported, message))
}
