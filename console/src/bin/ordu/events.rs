//! The commands that list events and groups.

use ordu_console::model::{Event, Events, Gap, Group, GroupMember, GroupMembers, Groups};

use crate::Run;
use crate::client::Failure;
use crate::text::{self, line, table};

/// The length of the id of a child.
const ID_DIGITS: usize = 32;
const PAGE_MAX: usize = 10_000;

impl Run<'_> {
    pub(crate) fn events(&self) -> Result<(), Failure> {
        let last: u64 = *self.options.get_one("last").expect("the option has a default");
        let wanted = usize::try_from(last).unwrap_or(usize::MAX);
        let child = self.option("child");
        let mut events = self.read_events(("name", child), wanted)?;
        if let Some(text) = child.filter(|_| events.total == 0) {
            let is_id = text.len() == ID_DIGITS && text.bytes().all(|it| it.is_ascii_hexdigit());
            let id = if is_id { text.to_owned() } else { self.child_with_events(text)? };
            events = self.read_events(("child", Some(&id)), wanted)?;
        }
        self.print(&events, || listing(&events))
    }

    /// Returns the id of a child that has ended under `name`, or else of one that `name` selects.
    fn child_with_events(&self, name: &str) -> Result<String, Failure> {
        let any: Events =
            self.client.get("events", &[("name", Some(name)), ("limit", Some("1"))])?;
        any.events.into_iter().find_map(|event| event.child).map_or_else(|| self.child(), Ok)
    }

    /// Returns the last `wanted` events about a `subject`, newest first.
    fn read_events(&self, subject: (&str, Option<&str>), wanted: usize) -> Result<Events, Failure> {
        let mut all = Events::default();
        loop {
            let limit = (wanted - all.events.len()).min(PAGE_MAX).to_string();
            let parameters = [
                subject,
                ("only", self.option("only")),
                ("member", self.option("node")),
                ("after", all.next.as_deref()),
                ("limit", Some(&limit)),
            ];
            let mut page: Events = self.client.get("events", &parameters)?;
            all.events.append(&mut page.events);
            page.events = all.events;
            all = page;
            if all.next.is_none() || wanted <= all.events.len() {
                return Ok(all);
            }
        }
    }

    pub(crate) fn groups(&self) -> Result<(), Failure> {
        let namespace = ("namespace", self.option("namespace"));
        let Some(name) = self.option("group") else {
            let groups =
                self.all_pages("groups", &[namespace], |it: Groups| (it.groups, it.next))?;
            let row = |group: &Group| [group.name.clone(), group.members.to_string()];
            return self.print(&groups, || table(["GROUP", "MEMBERS"], groups.iter().map(row)));
        };
        let parameters = [namespace, ("name", Some(name))];
        let members =
            self.all_pages("group", &parameters, |it: GroupMembers| (it.members, it.next))?;
        let row =
            |it: &GroupMember| [text::child_name(&it.child), it.node.clone(), it.process.clone()];
        self.print(&members, || table(["CHILD", "NODE", "PROCESS"], members.iter().map(row)))
    }
}

fn listing(Events { events, total, gaps, .. }: &Events) -> String {
    let oldest_first: Vec<Event> = events.iter().rev().cloned().collect();
    let summary = match events.len() {
        0 => line("No event matches."),
        count if count < *total => {
            line(&format!("These are the last {count} of {total} events; --last shows more."))
        }
        _ => String::new(),
    };
    text::events(&oldest_first).trim_start().to_owned() + &summary + &missing(gaps)
}

/// Returns a line for each gap.
pub(crate) fn missing(gaps: &[Gap]) -> String {
    gaps.iter().map(|gap| line(&gap.text)).collect()
}
