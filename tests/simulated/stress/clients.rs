//! Random requests, of which each must end by its deadline. Under faults, any of them may fail.

use std::error::Error;
use std::time::Duration;

use madsim::time::Instant;
use ordu::config::Budget;
use ordu::error::StartChildError;
use ordu::internal::start_kind;
use ordu::placement::Placement;
use ordu::{CallError, ChildId, Handle, ProcessId, Replicas, Restart};
use ordu_sim::Client;

use super::history::{AcceptedChild, SharedHistory};
use super::worker::{Add, AnyWorker, Counter, End, KINDS, SlowWork};

const TIMEOUT: Duration = Duration::from_secs(10);
/// The longest time by which a reply may miss its deadline.
const DELAY_MAX: Duration = Duration::from_millis(100);
/// With so many children, each start becomes a termination.
const CHILDREN_MAX: u64 = 50;

pub(super) async fn request(client: Client) -> Result<(), Box<dyn Error>> {
    let client = &client;
    let node = client.node();
    let supervisor = node.supervisor();
    let is_crowded = client.below(CHILDREN_MAX) < supervisor.count() as u64;
    match (client.below(32), any_child(client)) {
        (0..8, Some(child)) if is_crowded => terminate(client, child).await,
        (0..8, _) | (_, None) => in_time(client, "a start", start(client)).await,
        (8, Some(child)) => terminate(client, child).await,
        (9, Some(child)) => {
            in_time(client, "a restart", supervisor.child(child).restart().timeout(TIMEOUT)).await;
        }
        (10, Some(child)) => {
            in_time(client, "a release", supervisor.release(child).timeout(TIMEOUT)).await;
        }
        (11, Some(child)) => {
            let end = worker(client, child).call(one_of(client, &[End::Finish, End::Fail]));
            in_time(client, "a send", end.timeout(TIMEOUT).send_at_most_once()).await;
        }
        (12, _) => {
            let spawn = node.spawn::<Counter>(client.shared(), ());
            in_time(client, "a spawn", spawn.timeout(TIMEOUT)).await;
        }
        (13..21, _) => in_time(client, "a write", write(client)).await,
        (21, _) => {
            let groups = node.groups();
            let group = name(client, "group");
            send(client, |add| groups.publish_at_most_once(group.as_str(), &add).timeout(TIMEOUT))
                .await;
        }
        (22..25, _) => call(client, supervisor.get::<AnyWorker>(name(client, "name"))).await,
        (25..27, _) => {
            call(client, node.registry().get::<AnyWorker>(name(client, "alias"))).await;
        }
        (27..29, Some(child)) => {
            let work =
                worker(client, child).call(SlowWork(one_of(client, &[None, Some(End::Finish)])));
            in_time(client, "a slow call", work.timeout(TIMEOUT)).await;
        }
        (_, Some(child)) => call(client, worker(client, child)).await,
    }
    Ok(())
}

/// Sends messages to one name for up to 20 s, so that some series outlast a session.
pub(super) async fn send_series(client: Client) -> Result<(), Box<dyn Error>> {
    let to = client.node().supervisor().get::<AnyWorker>(name(&client, "name"));
    let end = Instant::now() + Duration::from_millis(client.below(20_000));
    while Instant::now() < end {
        send(&client, |add| to.call(add).timeout(TIMEOUT).send_at_most_once()).await;
        client.sleep(Duration::from_millis(1 + client.below(400))).await;
    }
    Ok(())
}

/// A request ends by its deadline, unless its machine freezes.
async fn in_time(client: &Client, what: &str, request: impl IntoFuture) {
    let began = Instant::now();
    let freezes = client.freezes();
    request.await;
    if TIMEOUT + DELAY_MAX < began.elapsed() && freezes == client.freezes() {
        let reason = format!("L11: {what} on {} took {:?}", client.host(), began.elapsed());
        client.shared::<SharedHistory>().lock().violate(reason);
    }
}

async fn start(client: &Client) {
    let supervisor = client.node().supervisor();
    let kinds = KINDS.iter().flat_map(|kind| std::iter::repeat_n(kind, kind.weight));
    let kind = one_of(client, &Vec::from_iter(kinds));
    let restart = match (kind.lifetime, client.below(8)) {
        (Some((_, End::Finish)), _) | (_, 0) => Restart::Transient,
        (_, 1) => Restart::Temporary,
        (_, _) => Restart::Permanent,
    };
    let unnamed = || start_kind(&supervisor, None, kind.name);
    let mut parent = None;
    let start = match client.below(10) {
        0 | 1 => {
            // Another start of the name can replace this specification, so nothing is promised.
            let start = start_kind(&supervisor, Some(&name(client, "name")), kind.name);
            return drop(start.restart(restart).timeout(TIMEOUT).await);
        }
        2 => return start_shared(client).await,
        3 => start_kind(&supervisor, Some(&client.id()), kind.name),
        4 => unnamed().needs_label("zone", client.below(2).to_string()),
        5 => {
            let placements = [
                Placement::Random,
                Placement::bounded(120),
                Placement::spread(),
                Placement::spread_over("zone"),
            ];
            unnamed().placement(one_of(client, &placements)).placement_key("kin")
        }
        6 => {
            parent = any_child(client);
            match parent {
                Some(parent) if client.below(2) == 0 => unnamed().parent(parent).escalates(),
                Some(parent) => unnamed().parent(parent),
                None => unnamed(),
            }
        }
        _ => unnamed(),
    };
    let start = if client.below(2) == 0 { start.budget(Budget::default()) } else { start };
    accept(client, start.restart(restart).timeout(TIMEOUT).await, restart, parent);
}

/// Starts a child that other clients start too, with the same specification.
async fn start_shared(client: &Client) {
    let start = start_kind(&client.node().supervisor(), Some(&name(client, "shared")), "counter");
    let result = start.restart(Restart::Permanent).timeout(TIMEOUT).await;
    accept(client, result, Restart::Permanent, None);
}

/// Records what the result of a start promises.
fn accept(
    client: &Client,
    result: Result<Handle, StartChildError>,
    restart: Restart,
    parent: Option<ChildId>,
) {
    let is_replicated = result.as_ref().is_ok_and(|handle| handle.was_replicated() == Some(true));
    let id = match result {
        // The request may have found the child.
        Ok(handle) => handle.was_replicated().and(handle.child_id()),
        Err(
            StartChildError::TimedOut { child }
            | StartChildError::NoEligibleMember { child, .. }
            | StartChildError::StrategyFailed { child, .. }
            | StartChildError::Quarantined { child, .. },
        ) => Some(child),
        Err(_) => None,
    };
    if let Some(id) = id {
        let child = AcceptedChild { restart, parent, origin: client.host(), is_replicated };
        client.shared::<SharedHistory>().lock().accept(id, child);
    }
}

async fn terminate(client: &Client, child: ChildId) {
    client.shared::<SharedHistory>().lock().allow_end(child);
    let terminate = client.node().supervisor().child(child).terminate();
    in_time(client, "a termination", terminate.timeout(TIMEOUT)).await;
}

/// Changes a name, a group or metadata. Returns `None` if that fails.
async fn write(client: &Client) -> Option<()> {
    let history = client.shared::<SharedHistory>();
    let registry = client.node().registry();
    let groups = client.node().groups();
    let alias = name(client, "alias");
    let value = client.id();
    let replicas =
        one_of(client, &[Replicas::One, Replicas::Two, Replicas::Majority, Replicas::All]);
    match client.below(9) {
        0..3 => {
            let process = any_process(client)?;
            history.lock().begin_register(&alias, &process);
            let register = registry.register(alias.as_str(), &process);
            register.replicated(replicas).timeout(TIMEOUT).await.ok()?;
            history.lock().confirm_write(client.host(), &alias, &process);
        }
        3 => {
            let process = registry.lookup(&alias)?.process;
            history.lock().begin_unregister(&alias, &process);
            registry.unregister(alias.as_str(), &process).timeout(TIMEOUT).await.ok()?;
            history.lock().confirm_write(client.host(), &alias, &process);
        }
        4 => {
            let process = registry.lookup(&alias)?.process;
            registry.update(alias, &process, move |_| value.clone()).timeout(TIMEOUT).await.ok()?;
        }
        5 => {
            let put = registry.put_meta(name(client, "key"), value);
            put.replicated(replicas).timeout(TIMEOUT).await.ok()?;
        }
        6 => {
            let delete = registry.delete_meta(name(client, "key"));
            delete.replicated(replicas).timeout(TIMEOUT).await.ok()?;
        }
        7 => {
            let join = groups.join(name(client, "group"), any_process(client)?);
            join.metadata(value).timeout(TIMEOUT).await.ok()?;
        }
        _ => {
            let leave = groups.leave(name(client, "group"), any_process(client)?);
            leave.timeout(TIMEOUT).await.ok()?;
        }
    }
    Some(())
}

/// Calls a process, and monitors it from then on.
async fn call(client: &Client, to: Handle<AnyWorker>) {
    if let Some(process) = to.process_id() {
        let history = client.shared::<SharedHistory>();
        let node = client.node().clone();
        let monitor = history.lock().begin_monitor(client.host(), &process);
        madsim::task::spawn(async move {
            let end = node.monitor(&process).await;
            history.lock().end_monitor(monitor, &end.reason);
        });
    }
    send(client, |add| to.call(add).timeout(TIMEOUT)).await;
}

/// Sends a message with `operation`, after all earlier ones of this machine. Gives up if those take
/// longer than a request.
async fn send<T, E, O>(client: &Client, operation: impl FnOnce(Add) -> O)
where
    E: Into<CallError>,
    O: IntoFuture<Output = Result<T, E>>,
{
    let history = client.shared::<SharedHistory>();
    let sender = history.lock().sender(client.host());
    let began = Instant::now();
    let _turn = sender.lock().await;
    if TIMEOUT < began.elapsed() {
        return;
    }
    let number = history.lock().next_number();
    let message = async {
        if let Err(error) = operation(Add { sender: client.host(), number }).await {
            history.lock().handle_error(number, error.into());
        }
    };
    in_time(client, "a message", message).await;
}

fn worker(client: &Client, child: ChildId) -> Handle<AnyWorker> {
    client.node().handle::<AnyWorker>(&client.node().supervisor().child(child))
}

fn any_child(client: &Client) -> Option<ChildId> {
    let children = client.node().supervisor().children();
    (!children.is_empty()).then(|| one_of(client, &children).id)
}

fn any_process(client: &Client) -> Option<ProcessId> {
    let unsupervised = client.shared::<SharedHistory>().lock().unsupervised().to_vec();
    if !unsupervised.is_empty() && client.below(2) == 0 {
        return Some(one_of(client, &unsupervised));
    }
    worker(client, any_child(client)?).process_id()
}

/// Returns one of three names, for which the clients contend.
fn name(client: &Client, prefix: &str) -> String {
    format!("{prefix}-{}", client.below(3))
}

fn one_of<T: Clone>(client: &Client, choices: &[T]) -> T {
    choices[client.below(choices.len() as u64) as usize].clone()
}
