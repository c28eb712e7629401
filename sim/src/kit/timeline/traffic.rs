//! Adds the connections of users and the subscriptions to a scene, each as a bar on its node.

use ordu_core::Time;

use crate::base::host::Host;
use crate::kit::history::traffic::show_group;
use crate::kit::history::{History, line};
use crate::kit::story::Focus;
use crate::kit::timeline::scene::{Bar, Mark, MarkSort, Place, Scene};

pub(super) fn add(scene: &mut Scene<'_>, history: &History, focus: Option<&Focus<'_>>) {
    add_connections(scene, history);
    add_subscriptions(scene, history);
    for effect in &history.traffic.mock_effects {
        let Some(host) = effect.requester.as_deref().and_then(host_named) else { continue };
        let at = effect.at.at;
        let label = focus.is_some_and(|focus| focus.cites(at)).then(|| effect.what.clone());
        let tooltip = line(effect.at, effect.describe());
        let place = Place::Machine(host);
        scene.marks.push(Mark { sort: MarkSort::Effect, place, at, tooltip, label });
    }
}

fn add_connections(scene: &mut Scene<'_>, history: &History) {
    for connection in history.traffic.connections.iter().filter(|it| it.is_established) {
        let Some(user) = history.traffic.user(&connection.client) else { continue };
        let (Some(subject), Some(host)) = (scene.subject(&user), host_named(&connection.server))
        else {
            continue;
        };
        scene.bars.push(Bar {
            subject,
            host,
            tooltip: format!("{user} is connected to {}", connection.target()),
            label: user,
            from: connection.began.at,
            to: connection.ended.map(|(at, _)| at.at),
            has_failed: connection.ended.is_some_and(|(_, error)| error.is_some()),
        });
        for at in &connection.pushes {
            mark_last_bar(scene, MarkSort::Turn, at.at, line(*at, "gets a push"));
        }
    }
}

fn add_subscriptions(scene: &mut Scene<'_>, history: &History) {
    for subscription in &history.traffic.subscriptions {
        let group = show_group(&subscription.group);
        let Some(subject) = scene.subject(&group) else { continue };
        scene.bars.push(Bar {
            subject,
            host: subscription.host,
            tooltip: format!("a subscription to {group}"),
            label: group,
            from: subscription.began.at,
            to: subscription.ended.map(|at| at.at),
            has_failed: false,
        });
        for (at, is_gap) in &subscription.yields {
            let (sort, text) =
                if *is_gap { (MarkSort::Gap, "a gap") } else { (MarkSort::Turn, "a publication") };
            mark_last_bar(scene, sort, at.at, line(*at, format_args!("reads {text}")));
        }
    }
}

fn mark_last_bar(scene: &mut Scene<'_>, sort: MarkSort, at: Time, tooltip: String) {
    let place = Place::Bar(scene.bars.len() - 1);
    scene.marks.push(Mark { sort, place, at, tooltip, label: None });
}

fn host_named(name: &str) -> Option<Host> {
    Host::try_from(name.to_owned()).ok()
}
