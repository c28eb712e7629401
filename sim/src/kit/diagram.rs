//! Draws the events of a run as a sequence diagram, in one HTML file without scripts.

use std::fmt;

use crate::kit::history::seconds;
use crate::kit::story::{Event, Place, ends};

/// A diagram shows this many events from the start of a run, and as many from the end.
const EVENTS_SHOWN: usize = 500;
const STYLE: &str = include_str!("diagram.css");

/// `Display` writes the page. Each event is a row of a grid. The first column has the time. Each
/// party has two columns, with its lifeline between them.
pub(super) struct Diagram<'a> {
    title: &'a str,
    explanation: &'a str,
    events: &'a [Event],
    /// In the order of their first events.
    parties: Vec<&'a str>,
}

impl<'a> Diagram<'a> {
    pub(super) fn new(title: &'a str, explanation: &'a str, events: &'a [Event]) -> Self {
        let (first, _, last) = ends(events, EVENTS_SHOWN);
        let mentioned = first.iter().chain(last).flat_map(|event| match event.place() {
            Place::Everywhere => vec![],
            Place::At(party) => vec![party],
            Place::Between { from, to } => vec![from, to],
        });
        let mut parties = Vec::new();
        for party in mentioned.map(String::as_str) {
            if !parties.contains(&party) {
                parties.push(party);
            }
        }
        Self { title, explanation, events, parties }
    }

    /// Returns the number of the grid line of `party`.
    fn lifeline(&self, party: &str) -> usize {
        3 + 2 * self.parties.iter().take_while(|other| **other != party).count()
    }

    fn write_row(&self, f: &mut fmt::Formatter<'_>, event: &Event) -> fmt::Result {
        let (shape, columns) = match event.place() {
            Place::Everywhere => ("fault", "2/-1".to_owned()),
            Place::At(party) => ("note", format!("{}/span 2", self.lifeline(party) - 1)),
            Place::Between { from, to } if from == to => {
                ("loop", format!("{}/span 1", self.lifeline(from)))
            }
            Place::Between { from, to } => {
                let from = self.lifeline(from);
                let to = self.lifeline(to);
                (if from < to { "right" } else { "left" }, format!("{from}/{to}"))
            }
        };
        let failed = if event.is_failure() { " failed" } else { "" };
        let time = seconds(event.time());
        let text = escape(event.text());
        write!(f, "<li><time>{time}</time>")?;
        writeln!(f, "<p class='{shape}{failed}' style='grid-column:{columns}'>{text}</p></li>")
    }
}

impl fmt::Display for Diagram<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let title = escape(self.title);
        writeln!(f, "<!doctype html><html lang='en'><meta charset='utf-8'>")?;
        writeln!(f, "<title>{title}</title><style>{STYLE}</style>")?;
        writeln!(f, "<h1>{title}</h1><pre>{}</pre>", escape(self.explanation))?;
        writeln!(f, "<main style='--parties:{}'><header><i></i>", self.parties.len().max(1))?;
        for party in &self.parties {
            writeln!(f, "<b>{}</b>", escape(party))?;
        }
        writeln!(f, "</header><ol>")?;
        let (first, skipped, last) = ends(self.events, EVENTS_SHOWN);
        first.iter().try_for_each(|event| self.write_row(f, event))?;
        if 0 < skipped {
            writeln!(f, "<li><p class='fault' style='grid-column:2/-1'>{skipped} more events</p>")?;
        }
        last.iter().try_for_each(|event| self.write_row(f, event))?;
        writeln!(f, "</ol></main></html>")
    }
}

/// The result is safe between tags, but not in an attribute.
fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}
