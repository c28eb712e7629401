//! Tracks which registered names every node must show.

use std::collections::{BTreeMap, BTreeSet};

use ordu_core::{ChildId, Command, Name, ProcessId, Reply, Scope};
use ordu_sim::Host;

use crate::state::requests::Answered;

/// A name and the process that registered it.
pub(crate) type Registration = (Scope, Name, ProcessId);

/// The acknowledged registrations.
#[derive(Debug, Default)]
pub(crate) struct NameOracle {
    /// The registrations that are still in force.
    held: BTreeSet<Registration>,
    /// The registrations that a caller has asked to remove, or whose process was stopped before the
    /// reply. A removal may arrive late, and remove a registration that was requested after it.
    unregistered: BTreeSet<Registration>,
    /// For each registration, the number of register and unregister requests that have not
    /// succeeded so far.
    unsettled: BTreeMap<Registration, usize>,
    /// The registrations that were given to the child of their process.
    given: BTreeSet<Registration>,
}

impl NameOracle {
    /// Records a request. A registration is no longer expected once its removal is requested, even
    /// if the request fails.
    pub(crate) fn handle_request(&mut self, command: &Command) {
        let Some(held) = registration_of(command) else { return };
        let unsettled = self.unsettled.entry(held.clone()).or_default();
        *unsettled += 1;
        self.given.extend(matches!(command, Command::GiveName { .. }).then(|| held.clone()));
        if let Command::Unregister { .. } = command {
            self.held.remove(&held);
            self.unregistered.insert(held);
        } else if *unsettled == 1 {
            self.unregistered.remove(&held);
        }
    }

    /// Records that a request to unregister a given name takes it from all copies of the child.
    pub(crate) fn remove_gift(
        &mut self,
        command: &Command,
        child_of: impl Fn(&ProcessId) -> Option<ChildId>,
    ) {
        let Command::Unregister { scope, name, process } = command else { return };
        let Some(child) = child_of(process) else { return };
        let is_removed = |given: &&Registration| {
            (&given.0, &given.1) == (scope, name) && child_of(&given.2) == Some(child)
        };
        for given in self.given.iter().filter(is_removed) {
            self.held.remove(given);
            self.unregistered.insert(given.clone());
        }
    }

    /// Records a reply. `runs` tells whether the registered process still runs.
    pub(crate) fn handle_answer(&mut self, answered: &Answered, runs: bool) {
        let Some(held) = registration_of(&answered.command) else { return };
        let Reply::Write(Ok(_)) = &answered.reply else { return };
        self.unsettled.entry(held.clone()).and_modify(|unsettled| *unsettled -= 1);
        // The process may stop, or lose the name again, before the reply arrives.
        if runs && !self.unregistered.contains(&held) {
            self.held.insert(held);
        }
    }

    /// Records that the process `number` of `host` has stopped or was told to stop.
    pub(crate) fn handle_process_end(&mut self, host: Host, number: u64) {
        let is_of_process =
            |(.., of): &Registration| of.number == number && Host::of(of.node()) == Some(host);
        self.held.retain(|held| !is_of_process(held));
        // A child that has lost a name resumes under the same number, so it may run when the reply
        // to that registration arrives.
        let open = self.unsettled.iter().filter(|(held, open)| **open > 0 && is_of_process(held));
        self.unregistered.extend(open.map(|(held, _)| held.clone()));
    }

    pub(crate) fn handle_death(&mut self, host: Host) {
        self.held.retain(|(.., of)| Host::of(of.node()) != Some(host));
    }

    pub(crate) fn registrations(&self) -> impl Iterator<Item = &Registration> {
        self.held.iter()
    }
}

fn registration_of(command: &Command) -> Option<Registration> {
    let (Command::Register { scope, name, process, .. }
    | Command::GiveName { scope, name, process, .. }
    | Command::Unregister { scope, name, process }) = command
    else {
        return None;
    };
    Some((*scope, name.clone(), process.clone()))
}

#[cfg(test)]
mod tests {
    use ordu_sim::{N1, N2};

    use super::*;
    use crate::base::shorthands::{name, register, scope};
    use ordu_core::{CausalToken, Incarnation, MemberId, Replicas};

    #[test]
    fn registration_is_due_until_its_own_process_or_node_ends() {
        let member_id = MemberId::new(N1.id(), Incarnation { counter: 1, nonce: 1 });
        let process = ProcessId { member_id, number: 1 };
        let command = register("cart", &process, Replicas::One);
        let answered = Answered { command, reply: Reply::Write(Ok(CausalToken::default())) };
        let due_after = |event: &dyn Fn(&mut NameOracle)| {
            let mut names = NameOracle::default();
            names.handle_answer(&answered, true);
            event(&mut names);
            names.registrations().count()
        };
        let unregister = Command::Unregister { scope: scope(), name: name("cart"), process };
        assert_eq!(due_after(&|names| names.handle_request(&unregister)), 0);
        assert_eq!(due_after(&|names| names.handle_process_end(N1, 1)), 0);
        assert_eq!(due_after(&|names| names.handle_process_end(N1, 2)), 1);
        assert_eq!(due_after(&|names| names.handle_death(N1)), 0);
        assert_eq!(due_after(&|names| names.handle_death(N2)), 1);
    }
}
