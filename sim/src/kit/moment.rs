//! The state that an expectation checks.

use ordu_core::Time;
use ordu_core::wire::decode;

use crate::World;
use crate::host::Host;
use crate::messages::MessageResult;
use crate::model::Model;
use crate::requests::name;
use crate::run::SentMessage;

/// One moment of a simulation: the processes that really run, and the replies that clients have
/// received.
pub struct Moment<'a> {
    pub(super) world: &'a World,
    pub(super) sent: &'a [SentMessage],
}

impl<'a> Moment<'a> {
    /// Returns the true time since the start.
    pub fn now(&self) -> Time {
        self.world.now()
    }

    /// Returns the simulated world.
    pub fn world(&self) -> &'a World {
        self.world
    }

    /// Returns the machines that run a child named `text`, once per process.
    ///
    /// This includes frozen machines and processes that are about to stop.
    pub fn running(&self, text: &str) -> Vec<Host> {
        self.world.running_name(text)
    }

    /// Returns whether a child named `text` existed and no longer has to run.
    ///
    /// This is so if the child was ended, or if every machine that knew of it was dead at the same
    /// time: Ordu does not store children on disk.
    pub fn is_gone(&self, text: &str) -> bool {
        self.world.oracle.children.is_gone(&name(text))
    }

    /// Returns each `M` that runs under the name `text`, with its machine.
    pub fn models<M: Model>(&self, text: &str) -> Vec<(Host, &'a M)> {
        self.world.models(text)
    }

    /// Returns the only `M` that runs under the name `text`.
    ///
    /// # Errors
    ///
    /// Returns an error if no `M` or more than one runs under the name.
    pub fn model<M: Model>(&self, text: &str) -> Result<&'a M, String> {
        match self.models(text)[..] {
            [(_, model)] => Ok(model),
            [] => Err(format!("no {} runs as {text:?}", M::KIND)),
            ref several => {
                let hosts: Vec<Host> = several.iter().map(|&(host, _)| host).collect();
                Err(format!("{hosts:?} each run a {} as {text:?}", M::KIND))
            }
        }
    }

    /// Returns the answered messages of [`Simulation::calls`](crate::kit::Simulation::calls) to
    /// `text`, with their replies, in the order of sending.
    ///
    /// A message without a reply may still have been handled.
    pub fn answered<M: Model>(&self, text: &str) -> Vec<(M::Message, M::Reply)> {
        let sent = self.sent.iter().filter(|sent| sent.name == text);
        sent.filter_map(|sent| {
            let Some(MessageResult::Reply(Ok(reply))) = self.world.result(sent.call) else {
                return None;
            };
            Some((decode(&sent.payload).ok()?, decode(reply).ok()?))
        })
        .collect()
    }
}
