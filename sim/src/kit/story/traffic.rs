//! Puts connections, subscriptions and publications into words.

use std::io::ErrorKind;

use crate::kit::history::traffic::{
    ConnectionRecord, PublicationRecord, SubscriptionRecord, show_group,
};
use crate::kit::history::{ChildRecord, History, show};
use crate::kit::story::events::{Event, Role};

pub(super) fn events(history: &History) -> Vec<Event> {
    let traffic = &history.traffic;
    let mut events = Vec::new();
    events.extend(traffic.connections.iter().flat_map(|it| connection_events(history, it)));
    events.extend(traffic.subscriptions.iter().flat_map(|it| subscription_events(history, it)));
    events.extend(traffic.publications.iter().map(|it| publication_event(history, it)));
    for (at, client, host) in &traffic.misses {
        let text = format!(
            "{client} asks for {host}, but no machine has that name; add `.server({host:?}, ..)`"
        );
        events.push(Event::new(*at, Role::Failure, None, text));
    }
    for effect in &traffic.mock_effects {
        events.push(Event::new(effect.at, Role::Change, None, effect.describe()));
    }
    events
}

/// A connection that merely carries requests appears only if it fails.
fn connection_events(history: &History, connection: &ConnectionRecord) -> Vec<Event> {
    let user = history.traffic.user(&connection.client);
    let client = user.as_ref().unwrap_or(&connection.client);
    let target = connection.target();
    let mut events = Vec::new();
    let is_stream = user.is_some() && (!connection.pushes.is_empty() || connection.ended.is_none());
    if is_stream && connection.is_established {
        let text = format!("{client} connects to {target}");
        events.push(Event::new(connection.began, Role::Life, user.clone(), text));
    }
    let Some((at, error)) = connection.ended else { return events };
    let (role, outcome) = match error {
        Some(ErrorKind::ConnectionRefused) => (Role::Failure, "is refused"),
        Some(ErrorKind::TimedOut) => (Role::Failure, "times out"),
        Some(_) => (Role::Failure, "is reset"),
        None if !connection.is_established => (Role::Failure, "is given up without an answer"),
        None if is_stream => (Role::Life, "is closed"),
        None => return events,
    };
    let text = format!("the connection of {client} to {target} {outcome}");
    events.push(Event::new(at, role, user.clone(), text));
    events
}

fn subscription_events(history: &History, subscription: &SubscriptionRecord) -> Vec<Event> {
    let owner = subscription.source.map(|source| &history.processes[source.process]);
    let name = owner.map_or_else(|| subscription.host.to_string(), ChildRecord::describe_process);
    let group = show_group(&subscription.group);
    let event = |at, role, clause: &str| {
        let subjects = owner.map(ChildRecord::describe).into_iter().chain([group.clone()]);
        Event::new(at, role, subjects, format!("{name} {clause} {group}"))
    };
    let mut events = vec![event(subscription.began, Role::Life, "subscribes to")];
    let gaps = subscription.yields.iter().filter(|(_, is_gap)| *is_gap);
    events.extend(gaps.map(|(at, _)| event(*at, Role::Failure, "reads a gap in")));
    events.extend(subscription.ended.map(|at| event(at, Role::Life, "ends a subscription to")));
    events
}

fn publication_event(history: &History, publication: &PublicationRecord) -> Event {
    let PublicationRecord { at, host, caller, source, members, unreachable, .. } = *publication;
    let group = show_group(&publication.group);
    let beginning = format!("{} publishes to {group}", history.name_of(caller, source, Some(host)));
    let (role, missed) = match unreachable {
        0 => (Role::Routine, String::new()),
        _ => (Role::Failure, format!(", out of reach: {unreachable}")),
    };
    let text = format!("{beginning}: {}; members: {members}{missed}", show(&publication.value));
    let subjects = history.subject_of(caller, source).into_iter().chain([group]);
    Event::new(at, role, subjects, text).with_gist(format!("{beginning} {members}{missed}"))
}
