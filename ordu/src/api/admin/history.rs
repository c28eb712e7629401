//! How a console reads the events of a member, and adds the actions of its operators.

use std::time::Duration;

use ordu_core::internal::services::HISTORY_NUMBER;
use ordu_core::{CallFailure, ChildId, Name, NodeId};

use crate::api::admin::Admin;
use crate::api::admin::survey::call_service;
use crate::encoding::{decode_own, encode};
use crate::telemetry::history::wording::{Severity, Wording};
use crate::telemetry::history::{EventList, EventPage, Subject};

/// Why a member has sent no events.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum NoEvents {
    /// It has not answered in time.
    Silent,
    /// It keeps no record, for example because it runs only the core.
    Unsupported,
}

/// Returns the first events in a `list` of `member` whose numbers are above `after`.
///
/// # Errors
///
/// Fails if `member` is another node, and sends no page within `timeout`.
pub async fn events_of(
    admin: &Admin,
    member: &NodeId,
    (list, after): (EventList, u64),
    timeout: Duration,
) -> Result<EventPage, NoEvents> {
    let node = &admin.node;
    if member == node.id() {
        return Ok(node.history().page(list, after));
    }
    let request = encode(&(list, after)).expect("a number and a variant have an encoding");
    match call_service(node, member, HISTORY_NUMBER, &request, timeout).await {
        Some(Ok(page)) => decode_own(&page).map_err(|_| NoEvents::Unsupported),
        Some(Err(CallFailure::NoProcess)) => Err(NoEvents::Unsupported),
        Some(Err(_)) | None => Err(NoEvents::Silent),
    }
}

/// Returns the time on the clock with which this node stamps its events, in milliseconds.
pub fn wall_ms(admin: &Admin) -> u64 {
    admin.node.runtime().wall().as_millis()
}

/// What an operator has done through a console.
#[derive(Clone, Debug, Default)]
pub struct OperatorAction {
    /// What has happened and who has done it. For a child, the text follows its name.
    pub text: String,
    /// The child that it concerns, with its name.
    pub child: Option<(ChildId, Option<Name>)>,
    /// Actions with the same series share one entry, in which this text follows their number.
    pub series: Option<String>,
}

/// Adds `action` to the events of this node.
pub fn record_action(admin: &Admin, action: OperatorAction) {
    // A repair run can call more entities than a list holds.
    let list = if action.series.is_some() { EventList::Routine } else { EventList::Notable };
    let mut wording = Wording::new("action", Severity::Info, action.text);
    if let Some(series) = action.series {
        wording = wording.with_plural(series);
    }
    let subject = action.child.map(|(child, name)| Subject { child: Some(child), name });
    let node = &admin.node;
    node.history().add(list, node.runtime().wall(), subject.unwrap_or_default(), wording);
}
