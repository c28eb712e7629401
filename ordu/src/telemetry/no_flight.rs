//! Replaces the flight recorder if the feature `flight` is off.

use std::sync::Arc;

use ordu_core::{Input, Node, Time};

use crate::telemetry::entity_trace::EntityTrace;

/// A flight recorder. The type has no values, because no node has a recorder.
pub(crate) enum Flight {}

impl Flight {
    pub(crate) fn entity_trace(&self) -> Arc<EntityTrace> {
        match *self {}
    }

    pub(crate) fn handle_input(&mut self, _: &mut Node, _: Time, _: Input) {
        match *self {}
    }

    pub(crate) fn handle_conflict(&mut self, _: &Node, _: Time) {
        match *self {}
    }
}
