//! Replaces the flight recorder if the feature `flight` is off.

use ordu_core::{Input, Node, Time};

use crate::telemetry::FlightNotes;

/// A flight recorder. The type has no values, because no node has a recorder.
pub(crate) enum Flight {}

impl Flight {
    pub(crate) fn set_notes(&mut self, _: FlightNotes) {
        match *self {}
    }

    pub(crate) fn handle_input(&mut self, _: &mut Node, _: Time, _: Input) {
        match *self {}
    }

    pub(crate) fn handle_conflict(&mut self, _: &Node, _: Time) {
        match *self {}
    }
}
