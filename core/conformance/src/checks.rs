//! The checks. Each relies only on the obligations that earlier ones have tested, so that a failure
//! names the right obligation.

use std::time::{Duration, UNIX_EPOCH};

use ordu_core::driver::{Request, Response};
use ordu_core::internal::services::CREDITS;
use ordu_core::placement::Cordon;
use ordu_core::{
    Blob, CallError, Command, Event, Name, Obligation, Replicas, Reply, StartChildError,
    VoterChange,
};

use crate::app::BROKEN;
use crate::cluster::{
    Checked, Cluster, ContractViolation, FAILURE_TIMEOUT, LEASE, REQUEST_TIMEOUT, STEP_TIMEOUT, id,
};
use crate::harness::Harness;
use crate::history::{Fact, History, Message, State, key, target};

const CART: &str = "cart";
const IDLE: &str = "exclusive/idle";
const LEASED: &str = "exclusive/ledger";

/// Runs all checks on the nodes of `harness`. They take about 20 s, and a failure up to 15 s more.
///
/// # Errors
///
/// Returns the first obligation that the shell violates.
pub async fn check(harness: &mut impl Harness) -> Result<(), ContractViolation> {
    processes_start_fail_and_stop(Cluster::new(harness)).await?;
    wall_time_advances(Cluster::new(harness)).await?;
    messages_arrive_and_a_child_fails_over(Cluster::new(harness)).await?;
    end_of_a_stream_is_reported(Cluster::new(harness)).await?;
    publications_and_gaps_arrive(Cluster::new(harness)).await?;
    dials_repeat(Cluster::new(harness)).await?;
    state_moves(Cluster::new(harness)).await?;
    duplicates_merge(Cluster::new(harness)).await?;
    leases_are_renewed_and_expire(Cluster::new(harness)).await?;
    votes_are_stored(Cluster::new(harness)).await
}

fn ensure(holds: bool, obligation: Obligation, otherwise: impl Into<String>) -> Checked {
    if holds { Ok(()) } else { Err(ContractViolation::new(obligation, otherwise)) }
}

/// Returns whether one process runs the cart, and has all of `numbers`.
fn cart_has(history: &History, numbers: &[u64]) -> bool {
    let [run] = &history.runs(CART)[..] else { return false };
    history.state(run) == State::from_iter(numbers.iter().copied())
}

/// Returns a message that exceeds the window of a connection.
fn long_message() -> Message {
    Message::Echo(Vec::from_iter((0..=250).cycle().take(600_000)).into())
}

fn runs_on(history: &History, child: &str, node: &str) -> bool {
    history.runs(child).iter().any(|run| run.node.as_str() == node)
}

async fn processes_start_fail_and_stop(mut cluster: Cluster<'_, impl Harness>) -> Checked {
    let history = cluster.history().clone();
    cluster.join("a").await?;
    cluster.start("a", CART).await?;
    cluster.call("a", CART, &Message::Add(1)).await?;

    let reply = cluster.try_start("a", BROKEN).await?;
    let has_failed = matches!(reply, Reply::Start(Err(StartChildError::Failed { .. })));
    ensure(has_failed, Obligation::Start, format!("a start that has failed got {reply:?}"))?;

    let (scope, child) = key(CART);
    cluster.send("a", CART, &Message::Fail);
    let is_handled = || history.has(|fact| matches!(fact, Fact::Handled(_, Message::Fail, _)));
    let otherwise = "a message without a call did not reach its process";
    cluster.until(Obligation::Deliver, otherwise, |_| is_handled()).await?;
    let is_failure = |event: &Event| {
        matches!(event, Event::ChildFailed { child: failed, reason, .. }
            if *failed == child && reason.contains("on purpose"))
    };
    let has_ended = || history.has_event("a", is_failure) && !cart_has(&history, &[1]);
    let otherwise = "a process has failed, but it still exists or the node lacks its error";
    cluster.until(Obligation::Exited, otherwise, |_| has_ended()).await?;
    let otherwise = "a failed child did not start again on a node without other inputs";
    cluster.until(Obligation::Tick, otherwise, |_| cart_has(&history, &[])).await?;

    let reply = cluster.command("a", Command::Terminate { scope, child }).await;
    let has_stopped = history.has(|fact| matches!(fact, Fact::Stopped(..)));
    ensure(has_stopped, Obligation::Stop, "the process of a terminated child was not stopped")?;
    let is_reported = matches!(reply, Ok(Reply::Terminate(Ok(_))));
    ensure(
        is_reported,
        Obligation::Stopped,
        "a process has stopped, but its node did not learn that",
    )
}

async fn wall_time_advances(mut cluster: Cluster<'_, impl Harness>) -> Checked {
    const TOLERANCE: Duration = Duration::from_millis(250);
    let wall_time = || UNIX_EPOCH.elapsed().unwrap_or_default();
    cluster.join("a").await?;
    cluster.sleep(2 * TOLERANCE).await?;

    let before = wall_time();
    let created = cluster.start("a", CART).await?.generation.stamp().wall();
    let right = before.saturating_sub(TOLERANCE)..wall_time() + TOLERANCE;
    let is_right = right.contains(&Duration::from_millis(created.as_millis()));
    let otherwise = format!("at {before:.3?} after 1970, the clock of the node showed {created}");
    ensure(is_right, Obligation::WallTime, otherwise)
}

async fn messages_arrive_and_a_child_fails_over(mut cluster: Cluster<'_, impl Harness>) -> Checked {
    let history = cluster.history().clone();
    cluster.join("a").await?;
    cluster.start("a", CART).await?;
    cluster.join("b").await?;

    cluster.call("b", CART, &Message::Echo("first".into())).await?;
    let otherwise = "a short message arrives, but one that needs many reads and writes does not";
    let answered = cluster.call("b", CART, &long_message()).await;
    // An obligation that a driver has reported meanwhile is the better explanation.
    cluster.sleep(Duration::ZERO).await?;
    ensure(answered.is_ok(), Obligation::Send, otherwise)?;
    (0..100).for_each(|number| cluster.send("b", CART, &Message::Add(number)));
    cluster.call("b", CART, &Message::Echo("last".into())).await?;
    let added = Vec::from_iter(history.facts().iter().filter_map(|fact| {
        let Fact::Handled(_, Message::Add(number), _) = fact else { return None };
        Some(*number)
    }));
    let otherwise = format!("the messages 0 to 99 reached their process as {added:?}");
    ensure(added.into_iter().eq(0..100), Obligation::Deliver, otherwise)?;

    (0..CREDITS).for_each(|_| cluster.send("b", CART, &Message::Add(0)));
    let gets_one_more = |cluster: &mut Cluster<'_, _>| {
        cluster.send("b", CART, &Message::Add(100));
        history.has(|fact| matches!(fact, Fact::Handled(_, Message::Add(100), _)))
    };
    let otherwise = "a sender still waits for room, although the process has handled its messages";
    cluster.until(Obligation::Deliver, otherwise, gets_one_more).await?;

    cluster.kill("a");
    let otherwise = "a child did not fail over: the killed node still runs, or its peer hangs";
    cluster.until(Obligation::Disconnect, otherwise, |_| runs_on(&history, CART, "b")).await
}

/// A driver also closes a silent connection by itself, so this check must end before that.
async fn end_of_a_stream_is_reported(mut cluster: Cluster<'_, impl Harness>) -> Checked {
    let message = Message::Echo("anyone?".into());
    cluster.extend_failure_timeout();
    cluster.join("a").await?;
    cluster.start("a", CART).await?;
    cluster.join("b").await?;
    cluster.call("b", CART, &message).await?;

    cluster.kill("a");
    cluster.sleep(FAILURE_TIMEOUT / 4).await?;
    let call =
        Request::Call { to: target(CART), payload: message.encode(), timeout: REQUEST_TIMEOUT };
    let response = cluster.response(cluster.submit("b", call)).await?;
    let has_waited = matches!(response, Response::Call(Err(CallError::TimedOut { .. })));
    let otherwise = "a peer has closed its connection, but the node still waits for its reply; \
                     pass `Disconnected` when a read ends or fails";
    ensure(!has_waited, Obligation::Disconnect, otherwise)
}

async fn publications_and_gaps_arrive(mut cluster: Cluster<'_, impl Harness>) -> Checked {
    let history = cluster.history().clone();
    cluster.join("a").await?;
    let process = cluster.start("a", CART).await?.process;
    cluster.join("b").await?;
    cluster.command("a", Command::Converged).await?;
    let scope = key(CART).0;
    let group = Name::new("news").expect("the name is valid");
    let join = Command::JoinGroup {
        scope,
        group: group.clone(),
        process,
        metadata: Blob::default(),
        replicas: Replicas::Up,
    };
    cluster.command("a", join).await?;

    cluster.submit("b", Request::Publish { scope, group, payload: Message::Add(1).encode() });
    let otherwise = "a published message did not reach the member of its group";
    cluster.until(Obligation::Publication, otherwise, |_| cart_has(&history, &[1])).await?;

    let gaps = || history.facts().iter().filter(|fact| matches!(fact, Fact::Gap(_))).count();
    let earlier_gaps = gaps();
    cluster.kill("b");
    let otherwise = "a publisher has crashed, but its subscriber did not learn of a gap";
    cluster.until(Obligation::Publication, otherwise, |_| earlier_gaps < gaps()).await
}

async fn dials_repeat(mut cluster: Cluster<'_, impl Harness>) -> Checked {
    cluster.join("a").await?;
    cluster.join("c").await?;
    cluster.command("c", Command::Leave).await?;
    cluster.kill("c");
    cluster.harness().cut();
    cluster.add_dead_seed();
    cluster.boot("b");
    cluster.sleep(FAILURE_TIMEOUT / 2).await?;

    cluster.harness().heal();
    let otherwise = "a node did not join after a failed dial, or its seed accepts only once";
    cluster.ready("b", Obligation::Dial, otherwise).await?;
    // Within this time, a driver reports a `Dial` without an answer.
    cluster.sleep(FAILURE_TIMEOUT * 2).await
}

async fn state_moves(mut cluster: Cluster<'_, impl Harness>) -> Checked {
    let history = cluster.history().clone();
    cluster.join("a").await?;
    cluster.start("a", CART).await?;
    cluster.join("b").await?;
    cluster.command("a", Command::Converged).await?;

    // The stop must not overtake the second message, which waits for the first one.
    cluster.send("a", CART, &Message::Block(FAILURE_TIMEOUT / 10));
    cluster.send("a", CART, &Message::Add(1));
    cluster.command("a", Command::Leave).await?;
    let is_moved = |event: &Event| matches!(event, Event::StateMoved { .. });
    let otherwise = "a process has stopped for a move, but its node has handed over no state";
    cluster.until(Obligation::Stopped, otherwise, |_| history.has_event("a", is_moved)).await?;
    let is_lost = history.has_event("a", |event| matches!(event, Event::StateLost { .. }));
    ensure(!is_lost, Obligation::Stopped, "the shell has reported a complete state as lost")?;
    let is_handled = || history.has(|fact| matches!(fact, Fact::Handled(_, Message::Add(1), _)));
    let otherwise = "a stop has overtaken an earlier message, which is lost";
    cluster.until(Obligation::Deliver, otherwise, |_| is_handled()).await?;
    let otherwise = "a state has moved, but the next process did not start from it";
    cluster.until(Obligation::StartState, otherwise, |_| cart_has(&history, &[1])).await
}

async fn duplicates_merge(mut cluster: Cluster<'_, impl Harness>) -> Checked {
    let history = cluster.history().clone();
    cluster.join("a").await?;
    cluster.start("a", CART).await?;
    cluster.join("b").await?;

    cluster.harness().cut();
    let otherwise = "a child did not start on the other side of a split; does the cut work?";
    cluster.until(Obligation::Tick, otherwise, |_| history.runs(CART).len() == 2).await?;
    cluster.call("a", CART, &Message::Add(1)).await?;
    cluster.call("b", CART, &Message::Add(2)).await?;
    // Within this time, a driver reports a `Disconnect` without an answer.
    cluster.sleep(FAILURE_TIMEOUT * 3 / 2).await?;
    let otherwise = "a silent connection is still open";
    let is_closed =
        |cluster: &mut Cluster<'_, _>| !Harness::has_silent_connections(cluster.harness());
    cluster.until(Obligation::Disconnect, otherwise, is_closed).await?;

    cluster.harness().heal();
    let otherwise = "the nodes did not meet again after a split";
    cluster.until(Obligation::Dial, otherwise, |_| history.runs(CART).len() == 1).await?;
    let otherwise = "the winner of a conflict did not get the state of the loser";
    cluster.until(Obligation::Merge, otherwise, |_| cart_has(&history, &[1, 2])).await?;
    // The same for a `Merge`.
    cluster.sleep(FAILURE_TIMEOUT * 3 / 2).await?;
    let is_merge = |fact: &&Fact| matches!(fact, Fact::Merged(_, state) if !state.is_empty());
    let merges = history.facts().iter().filter(is_merge).count();
    ensure(merges == 1, Obligation::Merge, format!("one state was merged {merges} times"))
}

async fn leases_are_renewed_and_expire(mut cluster: Cluster<'_, impl Harness>) -> Checked {
    let history = cluster.history().clone();
    let ran_with = |lease_left| {
        history.has(|fact| matches!(fact, Fact::Handled(_, _, left) if *left == lease_left))
    };
    cluster.join("a").await?;
    cluster.join("b").await?;
    let cordon = Some(Cordon::Closed);
    cluster.command("a", Command::SetCordon { node: id("a"), cordon }).await?;
    for child in [CART, IDLE, LEASED] {
        cluster.start("a", child).await?;
    }
    cluster.call("b", LEASED, &Message::Add(0)).await?;

    // On a stalled machine, a lease expires also in a right shell. So any process may be the one.
    let deadline = cluster.waited() + STEP_TIMEOUT;
    loop {
        let before = history.runs(LEASED);
        cluster.sleep(LEASE * 3 / 2).await?;
        cluster.call("b", LEASED, &Message::Add(0)).await?;
        ensure(!ran_with(None), Obligation::Lease, "an exclusive child ran without its lease")?;
        let is_renewed = !ran_with(Some(Duration::ZERO));
        ensure(
            is_renewed,
            Obligation::Renew,
            "a process still had its first lease, which had expired",
        )?;
        if history.runs(LEASED) == before {
            break;
        }
        ensure(
            cluster.waited() < deadline,
            Obligation::Renew,
            "no process outlived its first lease",
        )?;
    }

    cluster.call("b", CART, &Message::Add(0)).await?;
    ensure(ran_with(None), Obligation::Renew, "a process without a lease got that of another one")?;

    // The lease expires while the last message waits for the one before. Both wait for the long
    // one to leave, and so arrive together.
    let block = Message::Block(LEASE * 13 / 10);
    for message in [&long_message(), &block, &Message::Add(1)] {
        cluster.send("a", LEASED, message);
    }
    let blocks = |fact: &Fact| matches!(fact, Fact::Handled(_, Message::Block(_), _));
    cluster.until(Obligation::Deliver, "a message did not arrive", |_| history.has(blocks)).await?;
    cluster.harness().cut();
    let otherwise = "a process still exists after its lease has expired";
    let any_runs = || [IDLE, LEASED].iter().any(|child| runs_on(&history, child, "b"));
    cluster.until(Obligation::Lease, otherwise, |_| !any_runs()).await?;
    let ran_late = history.has(|fact| {
        matches!(fact, Fact::Handled(run, Message::Add(1), _) | Fact::Stopped(run, _)
            if run.node == id("b"))
    });
    let otherwise = "the shell called `handle` or `stop` after the lease had expired; drop the \
                     process instead";
    ensure(!ran_late, Obligation::Lease, otherwise)?;
    // Within this time, a driver reports an end of which it has not learned.
    cluster.sleep(FAILURE_TIMEOUT * 3 / 2).await
}

async fn votes_are_stored(mut cluster: Cluster<'_, impl Harness>) -> Checked {
    let history = cluster.history().clone();
    let voter = cluster.join("a").await?;
    cluster.join("b").await?;
    cluster.command("a", Command::Converged).await?;
    let add_voter = Command::ChangeVoters { change: VoterChange::Add(id("b")) };

    voter.set_disk_full(true);
    let reply = cluster.command_within("a", add_voter.clone(), 3 * LEASE).await?;
    let otherwise = "the voters have changed, although no vote was stored";
    ensure(!matches!(reply, Reply::ChangeVoters(Ok(_))), Obligation::Persist, otherwise)?;

    voter.set_disk_full(false);
    let reply = cluster.command("a", add_voter).await?;
    let Reply::ChangeVoters(Ok(voters)) = reply else {
        return Err(ContractViolation::new(
            Obligation::Persist,
            format!("a change of voters got {reply:?}"),
        ));
    };
    let is_stored = |fact: &Fact| {
        let Fact::Persisted(node, record) = fact else { return false };
        *node == id("a") && record.voter_set == voters
    };
    cluster
        .until(Obligation::Persist, "the new voters were not stored", |_| history.has(is_stored))
        .await
}
