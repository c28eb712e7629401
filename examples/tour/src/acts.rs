//! The acts: each disturbs the cluster, and counts the effects on children and entities.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use ordu_launcher::Signal;
use tokio::try_join;

use crate::cluster::{Cluster, TIMEOUT};
use crate::protocol::Request;
use crate::report::Act;
use crate::{Failure, NODES};

/// The node that is killed and restarted.
const KILLED: usize = 1;
/// The node that is frozen for a while.
const FROZEN: usize = 2;
/// The larger side of the network partition. It has the bank's store.
const LEFT: [usize; 3] = [0, 1, 2];
/// The smaller side of the network partition.
const RIGHT: [usize; 2] = [3, 4];
/// The node that leaves in the fifth act.
const LEAVER: usize = 4;

#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum Fault {
    Kill,
    Restart,
    Freeze,
    Cut,
    Leave,
    Blackout,
}

impl Fault {
    pub(crate) const ALL: [Self; 6] =
        [Self::Kill, Self::Restart, Self::Freeze, Self::Cut, Self::Leave, Self::Blackout];
}

/// The measurements of an act, taken before the cluster has converged.
#[derive(Default)]
struct Measurements {
    affected: usize,
    /// Children that temporarily ran more than once.
    duplicates: BTreeSet<usize>,
    /// Children that did not answer some caller in time. They count as lost even if they come back.
    unanswered: BTreeSet<usize>,
    /// The time until all observers had noticed.
    detected: Duration,
    /// The time until all children had answered every observer from their current nodes.
    recovered: Duration,
}

/// Gives each child and each entity a state before the first fault.
pub(crate) async fn prepare(cluster: &Cluster) -> Result<(), Failure> {
    cluster.census().await?;
    cluster.transfer(&cluster.live()).await
}

/// Causes `fault`, waits until the cluster has converged, and counts lost and duplicate children.
pub(crate) async fn play(cluster: &mut Cluster, fault: Fault) -> Result<Act, Failure> {
    let (name, measurements) = match fault {
        Fault::Kill => ("kill", kill(cluster).await?),
        Fault::Restart => ("restart", restart(cluster).await?),
        Fault::Freeze => ("freeze", freeze(cluster).await?),
        Fault::Cut => ("cut", cut(cluster).await?),
        Fault::Leave => ("leave", leave(cluster).await?),
        Fault::Blackout => ("blackout", blackout(cluster).await?),
    };
    cluster.wait_until_converged().await?;
    let census = cluster.census().await?;
    let (calls, sum) = cluster.calls_and_sum().await?;
    cluster.transfer(&cluster.live()).await?;
    let audit = cluster.audit().await?;
    Ok(Act {
        name,
        affected: measurements.affected,
        lost: census.lost.union(&measurements.unanswered).count(),
        double: census.double.len(),
        resolved: measurements.duplicates.difference(&census.double).count(),
        calls,
        sum,
        audit,
        detect_ms: measurements.detected.as_millis(),
        recover_ms: measurements.recovered.as_millis(),
    })
}

/// Kills a node process. Its children start on other nodes, from their arguments.
async fn kill(cluster: &mut Cluster) -> Result<Measurements, Failure> {
    let affected = cluster.running(&[KILLED]).await?;
    cluster.write_off(&affected).await?;

    let began = Instant::now();
    cluster.take(KILLED).process.kill();
    let others = cluster.live();
    let recover = measure_recovery(cluster, began, &others, &[KILLED], &affected);
    Ok(try_join!(recover, cluster.transfer(&others))?.0)
}

/// Restarts the killed node under its old name. It has no state, and must learn where all children
/// run. Children move to it only later, when the members have been stable for a second.
async fn restart(cluster: &mut Cluster) -> Result<Measurements, Failure> {
    let others = cluster.live();
    let began = Instant::now();
    cluster.start_node(KILLED, 0)?;
    cluster.wait_until_seen(&others, &[KILLED], true).await?;
    let detected = began.elapsed();
    let unanswered = cluster.call_until_answered(&[KILLED], &cluster.children()).await?;
    Ok(Measurements { unanswered, detected, recovered: began.elapsed(), ..Default::default() })
}

/// Freezes a process for longer than the failure timeout, and then lets it continue.
async fn freeze(cluster: &Cluster) -> Result<Measurements, Failure> {
    let affected = cluster.running(&[FROZEN]).await?;
    let mut others = cluster.live();
    others.retain(|&index| index != FROZEN);

    let began = Instant::now();
    cluster.node(FROZEN).process.signal(Signal::Freeze)?;
    let recover = measure_recovery(cluster, began, &others, &[FROZEN], &affected);
    let (recovery, ()) = try_join!(recover, cluster.transfer(&others))?;

    // The frozen process cannot answer, but it still holds the children that it ran before.
    let elsewhere = BTreeSet::from_iter(cluster.running(&others).await?);
    let duplicates = affected.into_iter().filter(|child| elsewhere.contains(child)).collect();
    cluster.node(FROZEN).process.signal(Signal::Thaw)?;
    Ok(Measurements { duplicates, ..recovery })
}

/// Splits the network. Both sides run all children until it heals.
async fn cut(cluster: &Cluster) -> Result<Measurements, Failure> {
    let on_left = cluster.running(&LEFT).await?;
    let on_right = cluster.running(&RIGHT).await?;

    let began = Instant::now();
    cluster.cut(&LEFT, &RIGHT).await?;
    let (left, right, ()) = try_join!(
        measure_recovery(cluster, began, &LEFT, &RIGHT, &on_right),
        measure_recovery(cluster, began, &RIGHT, &LEFT, &on_left),
        cluster.transfer(&LEFT),
    )?;
    let instances = cluster.instances().await?;
    cluster.ask_each::<()>(&cluster.live(), Request::Heal).await?;
    Ok(Measurements {
        affected: left.affected + right.affected,
        duplicates: (0..instances.len()).filter(|&child| instances[child] > 1).collect(),
        unanswered: &left.unanswered | &right.unanswered,
        detected: left.detected.max(right.detected),
        recovered: left.recovered.max(right.recovered),
    })
}

/// Lets a node leave the cluster. Its children move to other nodes first.
async fn leave(cluster: &mut Cluster) -> Result<Measurements, Failure> {
    let moved = cluster.running(&[LEAVER]).await?;
    let mut others = cluster.live();
    others.retain(|&index| index != LEAVER);

    let began = Instant::now();
    let left = cluster.ask(LEAVER, &Request::Leave);
    let noticed = measure_detection(cluster, began, &others, &[LEAVER]);
    // The leaving node answers for its children until they have moved, so only later answers count.
    let ((), detected, ()) = try_join!(left, noticed, cluster.transfer(&others))?;
    cluster.take(LEAVER).process.finish(TIMEOUT);
    let unanswered = cluster.call_until_answered(&others, &moved).await?;
    let affected = moved.len();
    let recovered = began.elapsed();
    Ok(Measurements { affected, unanswered, detected, recovered, ..Default::default() })
}

/// Kills all processes, and starts new ones. No node knows the children any more, so the tour
/// starts them again. The entities return from the disks, and so does the money on its way.
async fn blackout(cluster: &mut Cluster) -> Result<Measurements, Failure> {
    let children = cluster.children();
    cluster.write_off(&children).await?;
    cluster.transfer(&cluster.live()).await?;
    let doomed: Vec<_> = cluster.live().into_iter().map(|index| cluster.take(index)).collect();

    let began = Instant::now();
    // The drop kills them too, but waits for the end of each before it kills the next.
    if cfg!(unix) {
        doomed.iter().try_for_each(|node| node.process.signal(Signal::Kill))?;
    }
    drop(doomed);
    cluster.start_nodes([0; NODES]).await?;
    let detected = began.elapsed();
    cluster.start_children(drop).await?;
    let affected = children.len();
    let recovered = began.elapsed();
    Ok(Measurements { affected, detected, recovered, ..Default::default() })
}

/// Measures how long `observers` take to notice the loss of `gone`.
async fn measure_detection(
    cluster: &Cluster,
    began: Instant,
    observers: &[usize],
    gone: &[usize],
) -> Result<Duration, Failure> {
    cluster.wait_until_seen(observers, gone, false).await?;
    Ok(began.elapsed())
}

/// Like [`measure_detection`], and also measures how long they take to reach `children` again.
async fn measure_recovery(
    cluster: &Cluster,
    began: Instant,
    observers: &[usize],
    gone: &[usize],
    children: &[usize],
) -> Result<Measurements, Failure> {
    let recover = async {
        let unanswered = cluster.call_until_answered(observers, children).await?;
        Ok((began.elapsed(), unanswered))
    };
    let detect = measure_detection(cluster, began, observers, gone);
    let (detected, (recovered, unanswered)) = try_join!(detect, recover)?;
    let affected = children.len();
    Ok(Measurements { affected, unanswered, detected, recovered, ..Default::default() })
}
