//! Lists registered names and groups, with the children behind them.

use ordu::internal::group_namespaces;
use ordu::{Name, ProcessId};

use crate::convert::text::{key_text, name_text};
use crate::hex::to_hex;
use crate::live::{Live, not_found};
use crate::model::{
    ApiError, Group, GroupMember, GroupMembers, Groups, NameEntry, NameQuery, Names,
};

/// The maximum number of names, and of groups, in the details of a child.
const HELD_MAX: usize = 100;

impl Live {
    pub(crate) async fn names(&self, query: NameQuery) -> Result<Names, ApiError> {
        let registry = self.node.registry_named(&query.scope).map_err(not_found)?;
        let mut select = registry.select().prefix(query.prefix);
        if !query.after.is_empty() {
            select = select.after(query.after);
        }
        let mut entries = select.limit(query.limit + 1).entries();
        let next = cut(&mut entries, query.limit, |(name, _)| to_hex(name.as_bytes()));
        let processes = entries.iter().map(|(_, holder)| &holder.process);
        let children = self.recording.lock().await.refresh().run_by(processes);
        let names = entries.iter().map(|(name, holder)| NameEntry {
            name: name_text(name),
            node: holder.process.node().to_string(),
            process: holder.process.to_string(),
            value_bytes: holder.value.len(),
            child: children.get(&holder.process).cloned(),
        });
        Ok(Names { names: names.collect(), next })
    }

    pub(crate) fn groups(&self, query: &NameQuery) -> Result<Groups, ApiError> {
        let NameQuery { scope: namespace, prefix, after, limit } = query;
        let groups = self.node.groups_named(namespace).map_err(not_found)?;
        let mut names = groups.names();
        names.retain(|name| {
            name.as_bytes().starts_with(prefix.as_bytes()) && after.as_slice() < name.as_bytes()
        });
        let next = cut(&mut names, *limit, |name| to_hex(name.as_bytes()));
        Ok(Groups {
            groups: names.iter().map(|name| group(&groups, namespace, name)).collect(),
            next,
        })
    }

    /// Returns the first `limit` members of a group whose process ids, as text, follow `after`.
    pub(crate) async fn group_members(
        &self,
        (namespace, name): (&str, &Name),
        after: &str,
        limit: usize,
    ) -> Result<GroupMembers, ApiError> {
        let all = self.node.groups_named(namespace).map_err(not_found)?.members(name);
        let total = all.len();
        let labelled = all.into_iter().map(|member| (member.process.to_string(), member.process));
        let mut members = Vec::from_iter(labelled.filter(|(label, _)| after < label.as_str()));
        members.sort_unstable();
        let next = cut(&mut members, limit, |(label, _)| label.clone());
        let processes = members.iter().map(|(_, process)| process);
        let children = self.recording.lock().await.refresh().run_by(processes);
        let members = members.into_iter().map(|(label, process)| GroupMember {
            node: process.node().to_string(),
            process: label,
            child: children.get(&process).cloned(),
        });
        Ok(GroupMembers { members: members.collect(), total, next })
    }

    /// Returns the first names of `process` in all registries.
    pub(super) fn names_of(&self, process: &ProcessId) -> Vec<String> {
        let registries = self.node.admin().registries().into_iter();
        let registries = registries.filter_map(|name| self.node.registry_named(&name).ok());
        let names = registries.flat_map(|registry| registry.names_of(process));
        names.take(HELD_MAX).map(|name| name_text(&name)).collect()
    }

    /// Returns the first groups of `process` in all namespaces.
    pub(super) fn groups_of(&self, process: &ProcessId) -> Vec<Group> {
        let mut found = Vec::new();
        for namespace in group_namespaces(&self.node.admin()) {
            let Ok(groups) = self.node.groups_named(&namespace) else { continue };
            let names = groups.groups_of(process).into_iter().take(HELD_MAX - found.len());
            found.extend(names.map(|name| group(&groups, &namespace, &name)));
        }
        found
    }
}

fn group(groups: &ordu::Groups, namespace: &str, name: &Name) -> Group {
    let members = groups.count(name);
    Group { name: key_text(name.as_bytes()), namespace: namespace.to_owned(), members }
}

/// Shortens `page` to `limit` entries. If that removes any, returns the `cursor` of the last one.
fn cut<T>(page: &mut Vec<T>, limit: usize, cursor: impl FnOnce(&T) -> String) -> Option<String> {
    let has_more = limit < page.len();
    page.truncate(limit);
    page.last().filter(|_| has_more).map(cursor)
}
