//! Requests and process events that the bytes of the fuzzer choose.

use std::time::Duration;

use ordu_core::{
    Blob, ChildSpec, Command, Input, Name, ProcessEvent, ProcessId, Replicas, Restart, Scope,
};

use super::member::{KIND, ProcessStatus, Request};
use super::{FuzzCluster, NODES, TIMEOUT, id};
use crate::fuzz::bytes::Bytes;

impl FuzzCluster {
    pub(super) fn request(&mut self, bytes: &mut Bytes<'_>) {
        let index = bytes.below(NODES);
        let command = self.command(index, bytes);
        self.request_ids += 1;
        let (request_id, timeout) = (self.request_ids, TIMEOUT);
        if !self.members[index].has_stopped {
            let request = Request { deadline: self.now + timeout, command: command.clone() };
            self.members[index].requests.insert(request_id, request);
            self.feed(index, Input::Request { request_id, timeout, command });
        }
    }

    fn command(&self, index: usize, bytes: &mut Bytes<'_>) -> Command {
        let scope = Scope::named("default");
        let name = Name::new([b'a' + bytes.byte() % 8].as_slice()).expect("valid name");
        let known = |bytes: &mut Bytes<'_>| {
            let all: Vec<&ProcessId> = self.members.iter().flat_map(|m| &m.known).collect();
            (!all.is_empty()).then(|| all[bytes.below(all.len())].clone())
        };
        let payload = Blob::from([7; 3].as_slice());
        match bytes.byte() % 12 {
            0..=2 => {
                let named = bytes.byte().is_multiple_of(2);
                let restart =
                    [Restart::Permanent, Restart::Transient, Restart::Temporary][bytes.below(3)];
                let spec = ChildSpec {
                    restart,
                    grace: Duration::from_secs(1),
                    name: named.then_some(name),
                    ..ChildSpec::new(KIND, payload)
                };
                Command::Start { scope, spec }
            }
            3 => match self.members[index].children.as_slice() {
                [] => Command::Spawn { precedence: ordu_core::Precedence::default() },
                all => Command::Terminate { scope, child: all[bytes.below(all.len())] },
            },
            4 | 5 => match known(bytes) {
                Some(process) => {
                    let all = [Replicas::One, Replicas::Two, Replicas::Majority, Replicas::All];
                    let replicas = all[bytes.below(4)];
                    Command::Register { scope, name, process, value: payload, replicas }
                }
                None => Command::Spawn { precedence: ordu_core::Precedence::default() },
            },
            6 => match known(bytes) {
                Some(process) => Command::Unregister { scope, name, process },
                None => Command::Spawn { precedence: ordu_core::Precedence::default() },
            },
            7 | 8 => match self.members[index].children.as_slice() {
                [] => Command::Converged,
                all => Command::Restart { scope, child: all[bytes.below(all.len())] },
            },
            9 => Command::Converged,
            10 if bytes.byte().is_multiple_of(8) => Command::Leave,
            11 => match (bytes.byte() % 8, known(bytes)) {
                (0 | 1, Some(process)) => {
                    let metadata = Blob::from([bytes.byte() % 4].as_slice());
                    Command::JoinGroup {
                        scope,
                        group: name,
                        process,
                        metadata,
                        replicas: Replicas::One,
                    }
                }
                (2, Some(process)) => Command::LeaveGroup { scope, group: name, process },
                (4, Some(process)) => {
                    let (expected, value) = (payload, Blob::from([bytes.byte()].as_slice()));
                    Command::Update { scope, name, process, expected, value }
                }
                (5, _) => {
                    let (key, value) = (name, Blob::from([bytes.byte()].as_slice()));
                    let value = Some(value).filter(|value| !value[0].is_multiple_of(4));
                    Command::WriteMeta { scope, key, value, replicas: Replicas::One }
                }
                (6, _) => {
                    let (node, at_once) = (id(bytes.below(NODES)), bytes.byte().is_multiple_of(2));
                    Command::Evict { node, at_once }
                }
                (7, _) => {
                    let listed = bytes.byte();
                    let on_it = (0..NODES).filter(|index| listed >> index & 1 == 1).map(id);
                    let members = (listed < 128).then(|| on_it.collect());
                    Command::SetMembers { members, replicas: Replicas::One }
                }
                (_, _) => Command::Spawn { precedence: ordu_core::Precedence::default() },
            },
            _ => Command::Spawn { precedence: ordu_core::Precedence::default() },
        }
    }

    /// Reports the next event of one process: a start, an exit or a stop.
    pub(super) fn process_event(&mut self, bytes: &mut Bytes<'_>) {
        let index = bytes.below(NODES);
        let processes = &mut self.members[index].processes;
        if processes.is_empty() {
            return;
        }
        let (&number, &process) =
            processes.iter().nth(bytes.below(processes.len())).expect("index within bounds");
        let fails = bytes.byte().is_multiple_of(4);
        let event = match process {
            ProcessStatus::Starting if fails => {
                ProcessEvent::StartFailed { reason: "start refused".into() }
            }
            ProcessStatus::Starting => ProcessEvent::Started,
            ProcessStatus::Running => {
                ProcessEvent::Exited { failure: fails.then(|| "process failed".into()) }
            }
            ProcessStatus::Stopping => ProcessEvent::Stopped {
                state: fails.then(|| Blob::from("final state")),
                is_state_lost: false,
            },
        };
        if event == ProcessEvent::Started {
            processes.insert(number, ProcessStatus::Running);
        } else {
            processes.remove(&number);
        }
        self.feed(index, Input::Process { number, event });
    }
}
