//! Requests and process events that the bytes of the fuzzer choose.

use std::time::Duration;

use ordu_core::resolution::Precedence;
use ordu_core::{Blob, ChildSpec, Command, Input, Name, ProcessEvent, Replicas, Restart, Scope};

use super::member::{KIND, ProcessStatus, Request};
use super::{FuzzCluster, NODES, TIMEOUT, id};
use crate::fuzz::bytes::Bytes;

impl FuzzCluster {
    pub(super) fn request(&mut self, bytes: &mut Bytes<'_>) {
        let index = bytes.below(NODES);
        let spawn = Command::Spawn { precedence: Precedence::default() };
        let command = self.command(index, bytes).unwrap_or(spawn);
        self.request_ids += 1;
        let request_id = self.request_ids;
        let timeout = TIMEOUT;
        if !self.members[index].has_stopped {
            let request = Request { deadline: self.now + timeout, command: command.clone() };
            self.members[index].requests.insert(request_id, request);
            self.feed(index, Input::Request { request_id, timeout, command });
        }
    }

    /// Returns `None` if the bytes choose no command, or one that lacks its child or process.
    fn command(&self, index: usize, bytes: &mut Bytes<'_>) -> Option<Command> {
        let scope = Scope::named("default");
        let replicas = Replicas::One;
        let name = Name::new([b'a' + bytes.byte() % 8].as_slice()).expect("valid name");
        let known = Vec::from_iter(self.members.iter().flat_map(|member| member.known.clone()));
        let children = &self.members[index].children;
        let payload = Blob::from([7; 3].as_slice());
        Some(match bytes.byte() % 12 {
            0..=2 => {
                let name = bytes.byte().is_multiple_of(2).then_some(name);
                let restart =
                    bytes.pick(&[Restart::Permanent, Restart::Transient, Restart::Temporary])?;
                let grace = Duration::from_secs(1);
                let spec = ChildSpec { restart, grace, name, ..ChildSpec::new(KIND, payload) };
                Command::Start { scope, spec }
            }
            3 => Command::Terminate { scope, child: bytes.pick(children)? },
            4 | 5 => {
                let all = [Replicas::One, Replicas::Two, Replicas::Majority, Replicas::All];
                let process = bytes.pick(&known)?;
                let replicas = bytes.pick(&all)?;
                Command::Register { scope, name, process, value: payload, replicas }
            }
            6 => Command::Unregister { scope, name, process: bytes.pick(&known)? },
            7 | 8 if !children.is_empty() => {
                Command::Restart { scope, child: bytes.pick(children)? }
            }
            7..=9 => Command::Converged,
            10 if bytes.byte().is_multiple_of(8) => Command::Leave,
            11 => match (bytes.byte() % 8, bytes.pick(&known)) {
                (0 | 1, Some(process)) => {
                    let metadata = Blob::from([bytes.byte() % 4].as_slice());
                    Command::JoinGroup { scope, group: name, process, metadata, replicas }
                }
                (2, Some(process)) => Command::LeaveGroup { scope, group: name, process },
                (4, Some(process)) => {
                    let expected = payload;
                    let value = Blob::from([bytes.byte()].as_slice());
                    Command::Update { scope, name, process, expected, value }
                }
                (5, _) => {
                    let key = name;
                    let value = Blob::from([bytes.byte()].as_slice());
                    let value = Some(value).filter(|value| !value[0].is_multiple_of(4));
                    Command::WriteMeta { scope, key, value, replicas }
                }
                (6, _) => {
                    let node = id(bytes.below(NODES));
                    let at_once = bytes.byte().is_multiple_of(2);
                    Command::Evict { node, at_once }
                }
                (7, _) => {
                    let listed = bytes.byte();
                    let on_it = (0..NODES).filter(|index| listed >> index & 1 == 1).map(id);
                    let members = (listed < 128).then(|| on_it.collect());
                    Command::SetMembers { members, in_advance: true, replicas }
                }
                (_, _) => return None,
            },
            _ => return None,
        })
    }

    /// Reports the next event of one process: a start, an exit or a stop.
    pub(super) fn process_event(&mut self, bytes: &mut Bytes<'_>) {
        let index = bytes.below(NODES);
        let processes = &mut self.members[index].processes;
        let Some((number, process)) = bytes.pick(&Vec::from_iter(processes.clone())) else {
            return;
        };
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
