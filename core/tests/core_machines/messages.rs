//! Tests of a `Node` together with its `Router`. The simulator tests faults.

use std::assert_matches;
use std::time::Duration;

use ordu_core::driver::Driver;
use ordu_core::internal::hosts::{PlanesHost, PlanesOutput};
use ordu_core::internal::network::{Network, Signal, address, id};
use ordu_core::messages::{CallInfo, Payload, RouterInput, RouterOutput};
use ordu_core::resolution::Precedence;
use ordu_core::{
    Blob, CallError, ChildSpec, Command, Config, Input, Name, Output, ProcessEvent, Replicas,
    Reply, Scope, Target,
};

const DELAY: Duration = Duration::from_millis(1);
const TIMEOUT: Duration = Duration::from_secs(5);

/// An embedder may move a node to another thread, and read it from several.
const _: () = {
    const fn check<T: Send + Sync>() {}
    check::<Driver<u64>>();
};

type Cluster = Network<PlanesHost>;

/// Starts a cluster, and waits until all members have joined.
fn start(members: usize) -> Cluster {
    let mut cluster = Network::new(0);
    cluster.delay = [DELAY; 2];
    for number in 0..members {
        let mut config = Config::new(id(number), address(number));
        config.kinds = vec!["cart".into()];
        config.seeds = (0..number).map(address).collect();
        cluster.add(number, id(number), PlanesHost::new(config, number as u64));
    }
    cluster.run_for(Duration::from_secs(3));
    cluster
}

/// Runs the cluster until `pick` accepts an output, which must happen once.
fn wait<T>(cluster: &mut Cluster, pick: impl Fn(PlanesOutput<u64>) -> Option<T>) -> T {
    let end = cluster.now + TIMEOUT;
    loop {
        let mut picked = cluster.log.drain(..).filter_map(|(.., output)| pick(output));
        if let Some(result) = picked.next() {
            assert!(picked.next().is_none(), "a request is answered once");
            return result;
        }
        drop(picked);
        assert!(cluster.step(end), "no answer has arrived by the deadline");
    }
}

fn request(cluster: &mut Cluster, node: usize, command: Command) -> Reply {
    let input = Input::Request { request_id: cluster.random.draw(), timeout: TIMEOUT, command };
    cluster.with(node, |host, now| host.planes.handle(now, input));
    wait(cluster, |output| {
        let PlanesOutput::Node(Output::Reply { reply, .. }) = output else { return None };
        Some(reply)
    })
}

/// Calls a process with the payload `"2"`.
fn call(cluster: &mut Cluster, node: usize, to: Target) -> Result<Payload, CallError> {
    let info = CallInfo { remaining: TIMEOUT, ..CallInfo::default() };
    let input = RouterInput::Call { tag: 1, to, info, payload: Blob::from("2") };
    cluster.with(node, |host, now| host.planes.route(now, input));
    wait(cluster, |output| {
        let PlanesOutput::Router(RouterOutput::Reply { result, .. }) = output else { return None };
        Some(result)
    })
}

#[test]
fn named_child_is_callable_from_every_node() {
    let mut cluster = start(3);
    let scope = Scope::named("default");

    for number in 0..20 {
        let name = format!("cart/{number}");
        let spec = ChildSpec::new("cart", "40");
        let spec = ChildSpec { name: Some(Name::new(name.as_str()).unwrap()), ..spec };
        let start = Command::Start { scope, spec };
        let reply = request(&mut cluster, 0, start.clone());
        let Reply::Start(Ok(child)) = reply else { panic!("{name}: {reply:?}") };
        assert!(child.replicated);

        // Every node now finds the child.
        cluster.run_for(DELAY * 5);
        for node in 0..3 {
            let again = request(&mut cluster, node, start.clone());
            assert_matches!(&again, Reply::Start(Ok(again)) if again.found);
            let target = Target::Child(scope, child.child);
            assert_eq!(call(&mut cluster, node, target), Ok(Blob::from("2").into()));
        }

        // An alias is replicated to every member, and is removed with the child.
        let alias = Name::new(format!("alias/{number}").as_str()).unwrap();
        let name = alias.clone();
        let process = child.process;
        let value = Blob::default();
        let register = Command::Register { scope, name, process, value, replicas: Replicas::All };
        assert_matches!(request(&mut cluster, 1, register), Reply::Write(Ok(_)));
        let terminate = Command::Terminate { scope, child: child.child };
        assert_matches!(request(&mut cluster, 2, terminate), Reply::Terminate(Ok(_)));
        cluster.run_for(DELAY * 5);
        let called = call(&mut cluster, 0, Target::Name(scope, alias));
        assert_eq!(called, Err(CallError::NotFound));
    }
    for node in 0..3 {
        assert_eq!(request(&mut cluster, node, Command::Converged), Reply::Converged(Ok(())));
    }
}

#[test]
fn write_needs_a_flush_only_if_there_is_a_peer() {
    for (members, needs_flush) in [(1, false), (2, true)] {
        let mut cluster = start(members);
        let scope = Scope::named("default");
        let key = Name::new("key").unwrap();
        let value = Some(Blob::from("value"));
        let replicas = Replicas::default();
        let command = Command::WriteMeta { scope, key, value, replicas };
        let now = cluster.now;
        let planes = &mut cluster[0].planes;
        planes.handle(now, Input::Request { request_id: 1, timeout: TIMEOUT, command });
        assert_eq!(planes.node().wants_flush(), needs_flush, "{members} members");
    }
}

#[test]
fn spawned_process_is_callable_until_it_ends() {
    let mut cluster = start(2);
    let reply = request(&mut cluster, 0, Command::Spawn { precedence: Precedence::default() });
    let Reply::Spawn(Ok(process)) = reply else { panic!("{reply:?}") };
    let number = process.number;
    let target = Target::Process(process);
    // Frames that a newer version sends, and that this one may skip, do not disturb the session.
    for kind in [48, 192] {
        cluster.signal(0, Signal::Frame(id(1), Blob::from([kind, 1, 200])));
    }
    assert_eq!(call(&mut cluster, 1, target.clone()), Ok(Blob::from("2").into()));
    assert_eq!(request(&mut cluster, 1, Command::Converged), Reply::Converged(Ok(())));

    let event = ProcessEvent::Exited { failure: None };
    cluster.with(0, |host, now| host.planes.handle(now, Input::Process { number, event }));
    let called = call(&mut cluster, 1, target);
    assert_matches!(called, Err(CallError::Failed { .. }));
}

/// Frames that a newer version could send, in hexadecimal, and whether the session survives them.
///
/// The ids label kinds of input. W-11: an unknown type or flag. D-7: an unknown variant of an enum,
/// each beside the last known variant. D-10: a flag that announces another encoding.
const FUTURE_FRAMES: &[(&str, &str, bool)] = &[
    ("W-11 skippable control message", "3001 00000000 07", true),
    ("W-11 skippable control message without a body", "3f01", true),
    ("W-11 mandatory control message", "1f00 00000000 07", false),
    ("W-11 mandatory control message with reserved flags", "1ffe 00000000 07", false),
    ("W-11 skippable data message", "c001 01 07", true),
    ("W-11 mandatory data message", "4800 01 07", false),
    ("W-11 mandatory data message with reserved flags", "48fe 01 07", false),
    ("W-11 known control message with reserved flags", "0ffe 00000000 01", true),
    ("W-11 known data message with reserved flags", "46fe 01 05", true),
    ("W-11 malformed known message that is marked as skippable", "0f01 00000000", false),
    ("D-7 known exclusion", "1200 00000000 02 014d", true),
    ("D-7 unknown exclusion", "1200 00000000 03 014d", false),
    ("D-7 known refusal", "0b00 00000000 01 01 03 0178", true),
    ("D-7 unknown refusal", "0b00 00000000 01 01 04 0178", false),
    ("D-7 known write", "0600 00000000 01630202 0001010000 01 01 016b 01 0178", true),
    ("D-7 unknown write", "0600 00000000 01630202 0001010000 01 01 016b 02 0178", false),
    ("D-7 known end of a process", "4500 01 05 04", true),
    ("D-7 unknown end of a process", "4500 01 05 05", false),
    ("D-7 known failure of a call", "4100 01 05 01 08", true),
    ("D-7 unknown failure of a call", "4100 01 05 01 09", false),
    ("D-10 compressed control message", "0f02 789c636060606004000006 0002", false),
    ("D-10 compressed data message", "4602 789c6364050000090007", false),
];

#[test]
fn frames_of_a_newer_version_are_skipped_or_end_the_session() {
    for &(row, hex, survives) in FUTURE_FRAMES {
        let mut cluster = start(2);
        let digits: Vec<u32> = hex.chars().filter_map(|digit| digit.to_digit(16)).collect();
        let frame: Vec<u8> = digits.chunks(2).map(|pair| (pair[0] * 16 + pair[1]) as u8).collect();
        // Any known message of the control plane updates the time at which the peer was heard.
        let is_heard = survives && frame[0] < 48;

        cluster.signal(0, Signal::Tick);
        let now = cluster.now;
        let planes = &mut cluster[0].planes;
        let before = format!("{:?}", planes.node());
        planes.handle_frame(now, id(1), Blob::from(frame));
        planes.flush();
        let outputs: Vec<_> = std::iter::from_fn(|| planes.poll_output()).collect();
        let disconnect = PlanesOutput::Node(Output::Disconnect { peer: id(1) });
        assert_eq!(outputs, Vec::from_iter((!survives).then_some(disconnect)), "{row}");
        let after = format!("{:?}", planes.node());
        assert!(is_heard || after == before, "{row} changes the state");
    }
}
