//! Checks that children and clients work again once the cluster is healthy.

use std::collections::VecDeque;
use std::error::Error;
use std::time::Duration;

use ordu::CallError;
use ordu::internal::parts_of;
use ordu_core::{Blob, ChildId, MemberStatus, MemberView, Time};

use crate::kit::history::{
    CallRecord, Caller, ChildRecord, History, TurnRecord, line, seconds, show_message,
};
use crate::kit::moment::{Moment, MomentCheck};

/// A turn is suspect only once it has run for this long, so that ordinary ones prolong no run.
const SUSPECT_AFTER: Duration = Duration::from_secs(1);
/// Turns that begin this long after the repair are not checked, because a correct child may always
/// be in some long turn.
const LATE_TURNS_AFTER: Duration = Duration::from_secs(8);
/// A client works if this many of its last runs have succeeded.
const RUNS_OF_PROOF: usize = 5;

/// Returns the goal of `children_recover()`.
pub(super) fn children(excepted: Vec<&'static str>) -> MomentCheck {
    let mut late_from = None;
    Box::new(move |moment| {
        let now = moment.now();
        let late_from = *late_from.get_or_insert(now + LATE_TURNS_AFTER);
        let without_process = children_without_process(moment);
        let members = moment.nodes().pop_first().map_or_else(Vec::new, |(_, node)| node.members());
        let is_checked = |process: &&ChildRecord| !excepted.contains(&process.kind.as_str());
        moment.witness.read(|history| {
            for id in without_process {
                let last = history.processes.iter().rfind(|process| process.child.1 == id);
                if let Some(last) = last.filter(is_checked)
                    && (last.has_failed() || !may_lack_room(&last.kind, &members))
                {
                    check_restart(history, last)?;
                }
            }
            let is_suspect = |began: Time| began < late_from && began + SUSPECT_AFTER <= now;
            let open = history.requests.iter().filter(|request| request.ended.is_none());
            for request in open.filter(|request| is_suspect(request.began.at)) {
                let process = request.source.map(|source| &history.processes[source.process]);
                if let Some(process) = process.filter(|it| it.ended.is_none()).filter(is_checked) {
                    return Err(format!(
                        "{} still waits for {}\n{}\nA request can hang on a dead connection. Give \
                         it a timeout, also where you call the fake.",
                        process.describe_process(),
                        request.service,
                        history.describe_request(request)
                    ));
                }
            }
            let running = history.processes.iter().filter(|process| process.ended.is_none());
            for process in running.filter(is_checked) {
                let turn = open_turn(history, process);
                if let Some(turn) = turn.filter(|turn| is_suspect(turn.began.at)) {
                    check_turn(history, process, turn)?;
                }
            }
            Ok(())
        })
    })
}

/// Returns the children that exist, but that the cluster shows without a process.
fn children_without_process(moment: &Moment<'_>) -> Vec<ChildId> {
    let Some((_, node)) = moment.nodes().pop_first() else { return Vec::new() };
    let names = node.admin().supervisors().into_iter().map(|(name, _)| name);
    let supervisors = names.filter_map(|name| node.supervisor_named(&name).ok());
    let children = supervisors.flat_map(|supervisor| supervisor.children());
    children.filter(|child| child.process.is_none()).map(|child| child.id).collect()
}

/// Returns whether a child of `kind` may be waiting for a member with room, which is not its own
/// fault. A stress run can set `max_children` as low as one.
///
/// A full member may be the only one with the labels that the child needs. But it is no excuse if
/// a member with the same labels has room, because the child could run there just as well.
fn may_lack_room(kind: &str, members: &[MemberView]) -> bool {
    let able = || {
        let alive = members.iter().filter(|member| member.status == MemberStatus::Alive);
        alive.filter(|member| member.kinds.iter().any(|own| own == kind))
    };
    able().any(|member| able().all(|other| other.full || other.labels != member.labels))
}

/// Fails unless `last`, the latest process of a child that does not run, has ended in good order.
fn check_restart(history: &History, last: &ChildRecord) -> Result<(), String> {
    if last.has_started && !last.has_failed() && last.stop_reason.is_none() && !last.has_crashed {
        // A permanent child that finishes its work waits before it starts again.
        return Ok(());
    }
    let end = |process: &ChildRecord| {
        let text = format_args!("{} {}", process.describe_process(), process.end_text());
        Some(line(process.ended?, text))
    };
    let all = || history.processes.iter().filter(|process| process.child == last.child);
    let last_good = all().filter(|process| process.has_started).map(|it| it.number).next_back();
    let since = all().filter(|process| last_good.is_none_or(|good| good <= process.number));
    let lines = Vec::from_iter(since.take(2).filter_map(end));
    Err(format!("{} does not run\n{}", last.describe(), lines.join("\n")))
}

fn open_turn<'a>(history: &'a History, process: &ChildRecord) -> Option<&'a TurnRecord> {
    let turn = &history.turns[*process.lineage.last()?];
    let is_open = turn.of_child.as_ref().is_some_and(|of_child| !of_child.has_returned);
    (is_open && process.began < turn.began).then_some(turn)
}

/// Fails if something waits for the end of `turn`.
fn check_turn(history: &History, process: &ChildRecord, turn: &TurnRecord) -> Result<(), String> {
    let Some(message) = turn.message() else { return Ok(()) };
    let method = |message: &Blob| parts_of(message).map(|(method, _)| method);
    let child = process.describe();
    let waits = |call: &&CallRecord| {
        let is_unhandled = match call.is_send {
            // Each node may send the message that starts a loop.
            true => method(&call.message) != method(message),
            false => !matches!(call.outcome, Some((_, Ok(_)))),
        };
        turn.began < call.began && is_unhandled && history.recipient(&call.to) == child
    };
    let has_returned_before = || {
        history.turns.iter().any(|other| {
            other.of_child.as_ref().is_some_and(|of_child| of_child.has_returned)
                && other.kind == turn.kind
                && other.message().and_then(method) == method(message)
        })
    };
    let own_call = turn.of_child.as_ref().and_then(|it| it.call).map(|call| &history.calls[call]);
    let waiting =
        own_call.filter(|call| !call.is_send).or_else(|| history.calls.iter().find(waits));
    let evidence = match waiting {
        Some(call) => call.describe(),
        None if own_call.is_none() && has_returned_before() => {
            "A timer has started this method, and cannot tick again until it returns.".to_owned()
        }
        None => return Ok(()),
    };
    let (process, method) = (process.describe_process(), show_message(message));
    Err(format!("{process} is stuck in {method} since {}\n{evidence}", seconds(turn.began.at)))
}

/// How one run of a client has failed.
#[derive(Clone)]
pub(super) struct ClientFailure {
    /// A line for the report.
    pub(super) line: String,
    /// Whether no correct program gives this result forever, unlike "sold out".
    pub(super) is_certain: bool,
}

impl ClientFailure {
    /// Returns how the run of `client` that has just returned `error` has failed, if it has. `name`
    /// is what the report calls the client.
    pub(super) fn of(
        history: &History,
        (client, name): (Caller, &str),
        error: Option<&(dyn Error + 'static)>,
    ) -> Option<Self> {
        let last_call = history.calls.iter().rfind(|call| call.caller == client);
        let failed_call = last_call.filter(|call| matches!(call.outcome, Some((_, Err(_)))));
        let line = match (failed_call, error) {
            (Some(call), _) => call.describe(),
            (None, Some(_)) => {
                let last = history.client_errors.last();
                last.map_or(name.to_owned(), |(at, text)| line(*at, text))
            }
            (None, None) => return None,
        };
        // A program may end a child for good, and its callers then never find it again.
        let call_error = error.and_then(|error| error.downcast_ref::<CallError>());
        Some(Self { line, is_certain: call_error.is_some_and(|it| *it != CallError::NotFound) })
    }
}

/// The latest results of one client, on one machine or on all of them.
#[derive(Clone, Default)]
pub(super) struct ClientRecord {
    /// Whether each of the last runs has succeeded.
    recent: VecDeque<bool>,
    /// The first and the last of the failures since the last success.
    failures: Option<[ClientFailure; 2]>,
}

impl ClientRecord {
    pub(super) fn add(&mut self, failure: Option<ClientFailure>) {
        self.recent.push_front(failure.is_none());
        self.recent.truncate(RUNS_OF_PROOF);
        let first = self.failures.take().map(|[first, _]| first);
        self.failures = failure.map(|last| [first.unwrap_or_else(|| last.clone()), last]);
    }

    pub(super) fn failures(&self) -> Option<&[ClientFailure; 2]> {
        self.failures.as_ref()
    }

    pub(super) fn works(&self) -> bool {
        self.recent.iter().all(|has_succeeded| *has_succeeded)
    }
}

#[cfg(test)]
mod tests {
    use ordu_core::Incarnation;

    use super::*;
    use crate::base::host::N1;

    fn member(zone: &str, is_full: bool) -> MemberView {
        let mut member = MemberView::new(N1.id(), Incarnation::default(), MemberStatus::Alive);
        member.kinds = vec!["lobby".into()];
        member.labels.insert("zone", zone).unwrap();
        member.full = is_full;
        member
    }

    #[test]
    fn full_member_is_an_excuse_only_if_no_member_like_it_has_room() {
        assert!(may_lack_room("lobby", &[member("a", true), member("a", true)]));
        assert!(may_lack_room("lobby", &[member("a", true), member("b", false)]));
        assert!(!may_lack_room("lobby", &[member("a", true), member("a", false)]));
        assert!(!may_lack_room("lobby", &[member("a", false)]));
        assert!(!may_lack_room("cart", &[member("a", true)]));

        let mut down = member("a", false);
        down.status = MemberStatus::Down;
        assert!(may_lack_room("lobby", &[member("a", true), down]));
    }
}
