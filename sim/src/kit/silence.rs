//! Finds the users and subscribers that a healthy cluster no longer serves.
//!
//! Silence is often correct, as in an empty chat room. So it is only a suspicion, until a run
//! without faults shows that all listeners of that sort are served.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ordu_core::Time;

use crate::kit::history::traffic::{
    ConnectionRecord, Group, SubscriptionRecord, UserRecord, show_group,
};
use crate::kit::history::{ChildRecord, History, line, seconds};

/// A user has recovered once it has returned no error for this long.
const WITHOUT_ERRORS_FOR: Duration = Duration::from_secs(10);
/// Users expect pushes if their code has got this many in all.
const PUSHES_MIN: usize = 3;
/// How long a publication may take to arrive, and a subscription to end after its cause.
const LATENCY_MAX: Duration = Duration::from_secs(1);

/// The listeners that should be served alike. The numbers are those of the code of users.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Audience {
    Sessions(usize),
    Answers(usize),
    Pushes(usize),
    Subscribers(Group),
}

pub(super) struct Listener {
    pub(super) audience: Audience,
    pub(super) standing: Standing,
}

pub(super) enum Standing {
    Served,
    /// Nothing has been published for it.
    Idle,
    /// The text describes what it misses.
    Neglected(String),
}

/// Looks at the listeners of a history, for the time from the first moment to the second.
pub(super) type Look = fn(&History, Time, Time) -> Vec<Listener>;

/// Returns the audiences that have listeners, all of which are served.
pub(super) fn served(listeners: &[Listener]) -> BTreeSet<Audience> {
    let mut verdicts = BTreeMap::new();
    for Listener { audience, standing } in listeners {
        *verdicts.entry(audience).or_insert(true) &= matches!(standing, Standing::Served);
    }
    verdicts.into_iter().filter(|(_, all)| *all).map(|(audience, _)| audience.clone()).collect()
}

/// Returns whether each user has stopped returning errors.
pub(super) fn sessions(history: &History, _since: Time, now: Time) -> Vec<Listener> {
    let judge = |user: &UserRecord| {
        let error = user.last_error.as_ref().filter(|(at, _)| now < at.at + WITHOUT_ERRORS_FOR);
        let standing = error.map_or(Standing::Served, |(at, text)| {
            Standing::Neglected(format!("{} keeps failing\n{}", user.describe(), line(*at, text)))
        });
        Listener { audience: Audience::Sessions(user.code), standing }
    };
    history.traffic.users.iter().map(judge).collect()
}

/// Returns whether each connected user and each subscriber has got something from `since` on.
pub(super) fn streams(history: &History, since: Time, now: Time) -> Vec<Listener> {
    let users = history.traffic.users.iter().flat_map(|user| connections_of(history, user, since));
    let subscriptions = history.traffic.subscriptions.iter().enumerate();
    let subscribers = subscriptions.filter_map(|(place, subscription)| {
        let complaint = complaint_of(history, place, subscription)?;
        let is_served = subscription.yields.last().is_some_and(|(at, _)| since <= at.at);
        let from = since.max(subscription.began.at + LATENCY_MAX);
        let missed = history.traffic.publications.iter().rev().take_while(|it| from <= it.at.at);
        let missed =
            missed.filter(|it| it.group == subscription.group && it.at.at + LATENCY_MAX <= now);
        let standing = match missed.count() {
            _ if is_served && subscription.ended.is_none() => Standing::Served,
            0 => Standing::Idle,
            count => Standing::Neglected(format!(
                "{complaint}\nSince {}, {count} values were published there.",
                seconds(from)
            )),
        };
        Some(Listener { audience: Audience::Subscribers(subscription.group.clone()), standing })
    });
    users.chain(subscribers).collect()
}

fn connections_of(history: &History, user: &UserRecord, since: Time) -> Vec<Listener> {
    let all = &history.traffic.connections;
    let own = Vec::from_iter(all.iter().filter(|it| it.client == user.name));
    let open = own.iter().filter(|it| it.is_established && it.ended.is_none());
    let Some(open) = open.max_by_key(|it| it.pushes.len()) else { return Vec::new() };
    let judge = |audience, last: Option<Time>, what: &str| {
        let standing = match last {
            Some(last) if since <= last => Standing::Served,
            Some(_) | None => Standing::Neglected(format!(
                "{} is connected to {}, but has got {what} since {}",
                user.describe(),
                open.target(),
                seconds(last.unwrap_or(open.began.at))
            )),
        };
        Listener { audience, standing }
    };
    let last_bytes = own.iter().filter_map(|it| it.last_bytes).max().map(|at| at.at);
    let mut listeners = vec![judge(Audience::Answers(user.code), last_bytes, "nothing")];
    let is_of_peer = |connection: &&ConnectionRecord| {
        let mut users = history.traffic.users.iter();
        users.any(|other| other.code == user.code && other.name == connection.client)
    };
    if PUSHES_MIN <= all.iter().filter(is_of_peer).map(|it| it.pushes.len()).sum() {
        let last = own.iter().filter_map(|it| it.pushes.last()).max().map(|at| at.at);
        listeners.push(judge(
            Audience::Pushes(user.code),
            last,
            "only answers to its own requests",
        ));
    }
    listeners
}

/// Returns what to say if the subscription at `place` gets nothing, or `None` if it may do that.
fn complaint_of(history: &History, place: usize, it: &SubscriptionRecord) -> Option<String> {
    let group = show_group(&it.group);
    let owner = it.source.map(|source| &history.processes[source.process]);
    let Some(ended) = it.ended else {
        let name = owner.map_or_else(|| it.host.to_string(), ChildRecord::describe_process);
        let last = it.yields.last().map_or(it.began, |(at, _)| *at);
        return Some(format!("{name} has read nothing from {group} since {}", seconds(last.at)));
    };
    let owner = owner?;
    let is_successor = |later: &SubscriptionRecord| {
        let child = later.source.map(|source| history.processes[source.process].child);
        later.group == it.group && child == Some(owner.child)
    };
    let all = &history.traffic.subscriptions;
    let has_other = all[..place].iter().any(|other| other.ended.is_none() && is_successor(other));
    if has_other || all[place + 1..].iter().any(is_successor) {
        return None;
    }
    let running =
        history.processes.iter().rfind(|it| it.child == owner.child && it.ended.is_none())?;
    let cause = match (owner.ended, it.yields.last()) {
        (None, Some((gap, true))) if ended.at <= gap.at + LATENCY_MAX => "at a gap",
        // A process that starts without the state has forgotten more than its subscription.
        (Some(stop), _) if stop.at <= ended.at + LATENCY_MAX && running.inherits_from.is_some() => {
            "with its earlier process"
        }
        (_, _) => return None,
    };
    let name = running.describe_process();
    Some(format!(
        "{name} has no subscription to {group}, which ended {cause} at {}",
        seconds(ended.at)
    ))
}
