//! Fuzzes child specifications: decoding, encoding and the start on a node.

use std::time::Duration;

use ordu_core::internal::hash64;
use ordu_core::limits::{FRAME_BYTES_MAX, NAME_BYTES_MAX, SPEC_BYTES_MAX};
use ordu_core::placement::{Placement, Requirement};
use ordu_core::wire::{WireError, decode, encode};
use ordu_core::{
    Address, Blob, Budget, ChildId, ChildSpec, Command, Config, Input, Labels, Name, NameError,
    Node, NodeId, Output, ProcessEvent, Reply, RequestError, Restart, Scope, StartChildError,
    StartReason, Time, ViewChange,
};

use crate::fuzz::bytes::Bytes;

/// The outcome for one specification.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum SpecRun {
    /// The bytes do not decode.
    Malformed,
    /// The specification was decoded and encoded, and sent to no node.
    Read,
    /// The node refused the specification as too large.
    TooLarge,
    /// The node refused the specification because its parent does not exist.
    Orphan,
    /// The node refused the specification because it has no code for the kind.
    UnknownKind,
    /// The node accepted the child but cannot run it: it lacks the strategy or does not meet a
    /// requirement.
    Kept,
    /// The child was started.
    Started,
}

/// Decodes or builds a specification from `bytes` and starts it on a node.
///
/// A decoded specification must survive another round trip. The node must refuse a specification
/// over the size limit, with a missing parent or of an unknown kind, and keep its state. It must
/// accept any other one, start it with the given kind and arguments if it can run it, and start no
/// second child of the same name.
///
/// Creating a node is slow. Of the specifications that pass the checks of size and parent, only one
/// in `one_in` reaches a node, chosen by the hash of the bytes.
///
/// # Panics
///
/// Panics if one of these rules is broken, or if `one_in` is 0.
pub fn spec(bytes: &[u8], one_in: u64) -> SpecRun {
    assert!(one_in > 0, "`one_in` must not be 0");
    let is_asked = hash64(bytes).is_multiple_of(one_in);
    let mut bytes = Bytes::new(bytes);
    let spec = match bytes.byte() {
        0..=127 => decode_spec(bytes.rest()),
        mode @ 128..=255 => Some(build_spec(mode, &mut bytes)),
    };
    let Some(spec) = spec else { return SpecRun::Malformed };
    let wire = encode(&spec);
    if wire.len() <= FRAME_BYTES_MAX {
        assert_eq!(decode(&wire).as_ref(), Ok(&spec), "an encoded value changed after decoding");
    }
    let bytes = wire.len();
    let max = SPEC_BYTES_MAX;
    if max < bytes {
        let error = RequestError::TooLarge { what: "specification".into(), bytes, max };
        SingleNode::new().check_refused(&spec, error.into());
        return SpecRun::TooLarge;
    }
    if let Some(parent) = spec.parent {
        SingleNode::new().check_refused(&spec, StartChildError::NoParent { parent });
        return SpecRun::Orphan;
    }
    if !is_asked {
        return SpecRun::Read;
    }
    if spec.kind != KIND {
        let kind = spec.kind.clone();
        SingleNode::new().check_refused(&spec, StartChildError::UnknownKind { kind });
        return SpecRun::UnknownKind;
    }
    SingleNode::new().check_started(&spec)
}

/// The only kind that the node has code for.
const KIND: &str = "counter";
const TIMEOUT: Duration = Duration::from_secs(5);

/// Decodes a specification like an entry of a peer's journal.
fn decode_spec(bytes: &[u8]) -> Option<ChildSpec> {
    match decode::<ChildSpec>(bytes) {
        Ok(spec) => {
            let wire = encode(&spec);
            assert!(wire.len() <= bytes.len(), "the encoding is longer than the input");
            Some(spec)
        }
        Err(WireError::Malformed) => None,
        Err(WireError::TrailingBytes { bytes: extra }) => {
            assert!(0 < extra && extra < bytes.len(), "invalid number of trailing bytes: {extra}");
            None
        }
        Err(error) => panic!("unexpected error for {} bytes: {error}", bytes.len()),
    }
}

/// Builds a specification. The modes from 252 on give it a size within 2 bytes of the limit.
fn build_spec(mode: u8, bytes: &mut Bytes<'_>) -> ChildSpec {
    let restart = [Restart::Permanent, Restart::Transient, Restart::Temporary][bytes.below(3)];
    let kind = if bytes.byte().is_multiple_of(2) { KIND.into() } else { bytes.text() };
    let name = match bytes.byte() % 4 {
        0 => None,
        1 => name_with_length(usize::from(bytes.byte())),
        2 => name_with_length(NAME_BYTES_MAX - 2 + usize::from(bytes.byte() % 5)),
        _ => name_with_length(1),
    };
    let placement_key = bytes.byte().is_multiple_of(2).then(|| Blob::from(bytes.text()));
    let grace = bytes.duration(Duration::from_secs(1));
    let args = Blob::from(bytes.text());
    // The other fields derive from the values above, so they vary, too.
    let label = placement_key.as_ref().map(|key| key.to_string());
    let needs =
        label.map(|key| Requirement::NoLabel { value: kind.clone(), key }).into_iter().collect();
    let budget = (restart == Restart::Permanent).then(Budget::default);
    let placement = match mode % 8 {
        0 => Placement::Random,
        1 => Placement::bounded(u16::from(mode)),
        2 => Placement::spread_over(kind.clone()),
        3 if restart == Restart::Temporary => Placement::User(kind.clone()),
        _ => Placement::Ring,
    };
    let parent = (mode % 32 == 4).then(|| ChildId::from_bytes([mode; 16]));
    let mut spec = ChildSpec {
        placement,
        parent,
        restart,
        grace,
        name,
        placement_key,
        needs,
        budget,
        ..ChildSpec::new(kind, args)
    };
    if mode >= 252 {
        let size = SPEC_BYTES_MAX - 2 + usize::from(mode - 251);
        // The length prefix takes one byte for empty arguments, and five for these.
        spec.args = Blob::default();
        spec.args = Blob::from(vec![b'x'; size - (encode(&spec).len() + 4)]);
        assert_eq!(encode(&spec).len(), size, "the arguments pad the specification to its size");
    }
    spec
}

/// Returns a name of `length` bytes, or `None` if the length is invalid. Checks the error.
fn name_with_length(length: usize) -> Option<Name> {
    let expected = match length {
        0 => Some(NameError::Empty),
        1..=NAME_BYTES_MAX => None,
        bytes => Some(NameError::TooLong { bytes, max: NAME_BYTES_MAX }),
    };
    let name = Name::new(vec![b'n'; length]);
    assert_eq!(name.as_ref().err(), expected.as_ref(), "a name of {length} bytes");
    name.ok()
}

struct SingleNode {
    node: Node,
    now: Time,
    request_ids: u64,
}

impl SingleNode {
    fn new() -> Self {
        let id = NodeId::new("a").expect("valid node id");
        let mut config = Config::new(id, Address::new("a:1").expect("valid address"));
        config.kinds.push(KIND.into());
        let now = Time::from_millis(1);
        let mut host = Self { node: Node::new(config, 1, now), now, request_ids: 0 };
        host.handle_input(Input::Tick);
        host.handle_input(Input::Flush);
        assert!(host.node.member_id().is_some(), "a single node joins at once");
        host
    }

    fn handle_input(&mut self, input: Input) -> Vec<Output> {
        self.node.handle(self.now, input);
        let outputs: Vec<Output> = std::iter::from_fn(|| self.node.poll_output()).collect();
        assert!(outputs.len() < 32, "too many outputs for one child: {outputs:?}");
        outputs
    }

    /// Requests the start of a child; returns the request id and the outputs of the node.
    fn request_start(&mut self, spec: &ChildSpec) -> (u64, Vec<Output>) {
        self.request_ids += 1;
        let command = Command::Start { scope: Scope::named("default"), spec: spec.clone() };
        let request = Input::Request { request_id: self.request_ids, timeout: TIMEOUT, command };
        (self.request_ids, self.handle_input(request))
    }

    fn check_refused(&mut self, spec: &ChildSpec, error: StartChildError) {
        let before = format!("{:?}", self.node);
        let (request_id, outputs) = self.request_start(spec);
        let reply = Output::Reply { request_id, reply: Reply::Start(Err(error)) };
        assert_eq!(outputs, [reply], "a refusal has no other output");
        assert_eq!(format!("{:?}", self.node), before, "a refusal changes nothing");
    }

    fn check_started(&mut self, spec: &ChildSpec) -> SpecRun {
        let (request_id, outputs) = self.request_start(spec);
        let refused = outputs.iter().any(|output| matches!(output, Output::Reply { .. }));
        assert!(!refused, "a valid specification gets no reply before the child runs");

        let mut starts = 0;
        for output in outputs {
            let Output::Start(start) = output else { continue };
            assert_eq!((&start.kind, &start.args), (&spec.kind, &spec.args));
            assert_eq!((start.reason, start.state), (StartReason::Fresh, None));
            starts += 1;
            self.check_runs(spec, request_id, start.number);
        }
        let node = self.node.member_id().expect("the node has joined").node().clone();
        let is_met = |need: &Requirement| need.is_met_by(&node, &Labels::new());
        let has_code = !matches!(spec.placement, Placement::User(_));
        let can_run = has_code && spec.needs.iter().all(is_met);
        assert_eq!(starts == 1, can_run, "the child starts exactly if the node can run it");
        if spec.name.is_some() {
            self.check_is_found(spec);
        }
        if starts == 0 { SpecRun::Kept } else { SpecRun::Started }
    }

    /// Reports the process as started, and checks the reply and the view.
    fn check_runs(&mut self, spec: &ChildSpec, request_id: u64, number: u64) {
        let event = ProcessEvent::Started;
        let outputs = self.handle_input(Input::Process { number, event });
        let mut seen = 0;
        for output in &outputs {
            if let Output::Reply { request_id: answered, reply } = output {
                let Reply::Start(Ok(started)) = reply else {
                    panic!("unexpected reply to a successful start: {reply:?}")
                };
                assert_eq!((*answered, started.process.number), (request_id, number));
                seen += 1;
            }
            if let Output::View(ViewChange::Child { view: Some(view), .. }) = output {
                let name = spec.name.as_ref();
                assert_eq!((&view.kind, view.name.as_ref()), (&spec.kind, name));
            }
            assert!(!matches!(output, Output::Stop { .. }), "unexpected stop: {output:?}");
        }
        assert_eq!(seen, 1, "a start gets exactly one reply: {outputs:?}");
    }

    fn check_is_found(&mut self, spec: &ChildSpec) {
        let (_, outputs) = self.request_start(spec);
        let is_found = |output: &Output| {
            let Output::Reply { reply: Reply::Start(result), .. } = output else { return false };
            result.as_ref().is_ok_and(|started| started.found)
        };
        assert!(outputs.iter().all(is_found), "the second start finds the child: {outputs:?}");
        assert_eq!(self.node.children().count(), 1);
    }
}
