//! Lists single events, in pages.

use std::ops::RangeInclusive;

use ordu::internal::history::Severity;
use ordu_core::{ChildId, NodeId};

use crate::convert::text::name_text;
use crate::convert::{child_id, node_id};
use crate::http::bad_request;
use crate::model::{ApiError, Event, Events};
use crate::timeline::Timeline;
use crate::timeline::single::{Key, Single};

/// Selects the events that meet all its conditions.
#[derive(Clone, Debug, Default)]
pub(crate) struct EventQuery {
    pub(crate) only: Option<Only>,
    pub(crate) child: Option<ChildId>,
    /// The name of a child, or a registered name.
    pub(crate) name: Option<String>,
    pub(crate) member: Option<NodeId>,
    /// The similarity of an entry, and the time of one of its events.
    pub(crate) entry: Option<(u64, u64)>,
    /// The last event of the previous page.
    pub(crate) after: Option<Key>,
    pub(crate) limit: usize,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Only {
    Faults,
    Failures,
    Duplicates,
    Losses,
    Actions,
}

impl EventQuery {
    /// Reads the parameters of a request.
    pub(crate) fn parse(
        [only, child, name, member, entry, after]: [Option<String>; 6],
        limit: usize,
    ) -> Result<Self, ApiError> {
        let parse_entry = |text: String| {
            let numbers = text.split_once('-');
            let entry = numbers.and_then(|(one, other)| one.parse().ok().zip(other.parse().ok()));
            entry.ok_or_else(|| bad_request("entry must be the `entry` of an event"))
        };
        let after = after.map(|text| text.parse()).transpose();
        Ok(Self {
            only: only.as_deref().map(Only::parse).transpose()?,
            child: child.as_deref().map(child_id).transpose()?,
            name,
            member: member.as_deref().map(node_id).transpose()?,
            entry: entry.map(parse_entry).transpose()?,
            after: after
                .map_err(|()| bad_request("after must be the `next` of the previous page"))?,
            limit,
        })
    }

    /// Returns whether a start, a move or an end can match.
    pub(crate) fn includes_routine(&self) -> bool {
        !matches!(self.only, Some(Only::Failures | Only::Duplicates | Only::Losses))
    }

    fn matches(&self, single: &Single) -> bool {
        let has_name =
            |name: &String| single.name.as_ref().is_some_and(|it| name_text(it) == *name);
        self.child.is_none_or(|child| single.child == Some(child))
            && self.entry.is_none_or(|(similarity, _)| single.similarity == similarity)
            && self.member.as_ref().is_none_or(|it| single.wording().member.as_ref() == Some(it))
            && self.only.is_none_or(|only| only.matches(single))
            && self.name.as_ref().is_none_or(has_name)
    }
}

impl Only {
    fn parse(text: &str) -> Result<Self, ApiError> {
        match text {
            "faults" => Ok(Self::Faults),
            "failures" => Ok(Self::Failures),
            "duplicates" => Ok(Self::Duplicates),
            "losses" => Ok(Self::Losses),
            "actions" => Ok(Self::Actions),
            _ => Err(bad_request("only must be faults, failures, duplicates, losses or actions")),
        }
    }

    fn matches(self, single: &Single) -> bool {
        match self {
            Self::Faults => single.wording().severity != Severity::Info,
            Self::Failures => single.wording().kind == "child_failed",
            Self::Duplicates => single.is_duplicate(),
            Self::Losses => single.wording().is_loss,
            Self::Actions => single.is_action(),
        }
    }
}

impl Timeline {
    pub(crate) fn last_failure(&self, child: ChildId) -> Option<Event> {
        let only = Some(Only::Failures);
        let query = EventQuery { only, child: Some(child), limit: 1, ..EventQuery::default() };
        self.select(&query).events.pop()
    }

    /// Returns a page without its gaps. Takes time proportional to the number of all events.
    pub(crate) fn select(&self, query: &EventQuery) -> Events {
        let mut total = 0;
        let mut found = Vec::new();
        for part in self.parts.values() {
            let span = match query.entry {
                Some((similarity, wall_ms)) => part.entries.span(similarity, wall_ms),
                None => Some(Key::first_at(0)..=Key::first_at(u64::MAX)),
            };
            let singles =
                span.into_iter().flat_map(|span: RangeInclusive<Key>| part.singles.range(span));
            let matching = Vec::from_iter(singles.filter(|(_, single)| query.matches(single)));
            total += matching.len();
            let is_unseen = |(key, _): &(&Key, _)| query.after.is_none_or(|after| **key < after);
            found.extend(matching.into_iter().rev().filter(is_unseen).take(query.limit + 1));
        }
        found.sort_unstable_by_key(|(key, _)| std::cmp::Reverse(**key));
        let has_more = query.limit < found.len();
        found.truncate(query.limit);
        Events {
            next: found.last().filter(|_| has_more).map(|(key, _)| key.to_string()),
            events: found.into_iter().map(|(key, single)| single.event(*key)).collect(),
            total,
            gaps: Vec::new(),
        }
    }
}
