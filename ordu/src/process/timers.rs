//! Sets the timers of a process, and sends their messages. `instance/timers` has their table.

use std::sync::Arc;
use std::time::Duration;

use ordu_core::internal::CarriedTimer;
use ordu_core::messages::Payload;
use ordu_core::{Blob, ChildSpec, wire};
use tokio::select;

use crate::call::Call;
use crate::call::recipient::To;
use crate::call::route::Route;
use crate::encoding::message::Message;
use crate::instance::current::Waiting;
use crate::instance::delivery::{ReplyCell, TimerId};
use crate::instance::timers::{self, Due, Target, TimerHandle};
use crate::node::local::LocalProcess;
use crate::telemetry::drops::Dropped;

/// The minimum period of a timer, so that a timer cannot keep a thread busy.
pub(super) const PERIOD_MIN: Duration = Duration::from_millis(1);

/// How long the message of a timer waits for its recipient, or a periodic timer for the reply.
const TIMEOUT: Duration = Duration::from_secs(24 * 3_600);

/// A timer of a process, from [`Context::send_after`](crate::Context::send_after) or
/// [`Context::send_every`](crate::Context::send_every).
///
/// Dropping this value does not cancel the timer. **While you hold it, the timer does not move with
/// its child**, because this value cannot move, and nobody could cancel the timer on the next node.
/// Set such a timer again in the start hook.
#[derive(Clone, Debug)]
pub struct Timer(Arc<TimerHandle>);

impl Timer {
    /// Cancels the timer. If it is for the process itself, its method does not run, even if the
    /// timer has just fired. A message that is in the mailbox of another process still arrives.
    pub fn cancel(&self) {
        self.0.cancel();
    }
}

/// How a timer reaches another process.
struct Way {
    route: Arc<Route>,
    fails_fast: bool,
}

/// A [`Way`] as it moves to another node.
type Address = (To, Option<ChildSpec>, bool);

pub(super) fn set(
    local: &LocalProcess,
    call: Call<()>,
    delay: Duration,
    period: Option<Duration>,
) -> Timer {
    let (route, message, fails_fast) = call.into_parts();
    let message = match message.encode() {
        Ok(message) => message,
        Err(error) => {
            report_unsent(local, &error);
            return Timer(TimerHandle::dangling());
        }
    };
    let target = target_of(local, Way { route, fails_fast });
    let due = local.node().runtime().now() + delay;
    let handle = local.instance().set_timer(timers::Timer::new(target, message, due, period));
    wake(local);
    Timer(handle)
}

/// Returns `None` if `way` leads to the process `local` itself.
fn target_of(local: &LocalProcess, way: Way) -> Option<Target> {
    let instance = local.instance();
    let Way { route, fails_fast } = &way;
    let is_of_cluster = route.node().cluster() == local.node().cluster();
    let is_own = match route.to() {
        To::Process(process) => process == instance.id(),
        _ if route.leads_to(instance) => true,
        To::Holder(..) | To::Child(..) | To::NamedChild(..) | To::Invalid(_) => {
            is_of_cluster && route.child().is_some_and(|child| Some(child) == instance.child())
        }
    };
    if is_own {
        return None;
    }
    let can_move = is_of_cluster && !matches!(route.to(), To::Invalid(_));
    let address = can_move.then(|| wire::encode(&(route.to(), route.spec(), fails_fast)).into());
    Some(Target { receiver: route.to().receiver(), address, route: Arc::new(way) })
}

/// Sets the timers that have moved here with the child. They fire once the process has started.
pub(super) fn restore(local: &LocalProcess) {
    for carried in local.instance().take_initial_timers() {
        let CarriedTimer { target, message, delay, period, is_of_start } = carried;
        let decode = |address: Blob| wire::decode::<Address>(&address);
        let target = match target.map(decode).transpose() {
            Ok(address) => address.and_then(|(to, spec, fails_fast)| {
                let route = Route::new(local.node().clone(), to, spec.map(Arc::new));
                target_of(local, Way { route, fails_fast })
            }),
            Err(error) => {
                report_unsent(local, &error);
                continue;
            }
        };
        let due = local.node().runtime().now() + delay;
        let period = period.map(|period| period.max(PERIOD_MIN));
        let timer = timers::Timer::new(target, message.into(), due, period);
        local.instance().set_carried_timer(timer, is_of_start);
    }
}

/// Makes sure that a task fires the timers of a process that has started.
pub(super) fn wake(local: &LocalProcess) {
    if !local.instance().wake_timers() {
        return;
    }
    let own = local.clone();
    let fire = Box::pin(async move {
        while let Some(due) = own.instance().next_due_timer().await {
            match due {
                Due::Send { id, target, message, repeats: true } => {
                    tick(&own, id, call_of(&target, message));
                }
                Due::Send { id, target, message, repeats: false } => {
                    deliver(&own, id, call_of(&target, message));
                }
                Due::Refused(failure) => own.report_refused(failure),
            }
        }
    });
    let instance = Arc::clone(local.instance());
    local.node().runtime().spawn(Box::pin(async move { drop(instance.guarded(fire).await) }));
}

fn call_of(target: &Target, message: Payload) -> Call<()> {
    let Way { route, fails_fast } = target.route.downcast_ref().expect("`target_of` has made it");
    let call = Call::new(Arc::clone(route), Message::Encoded(message)).timeout(TIMEOUT);
    if *fails_fast { call.fail_fast() } else { call }
}

/// Delivers the message of a timer to another process. Unlike other tasks of the process, this one
/// finishes its attempt during a move, so that the timer is known to be either done or pending.
fn deliver(local: &LocalProcess, id: TimerId, call: Call<()>) {
    let own = local.clone();
    let task = Box::pin(async move {
        let instance = own.instance();
        let delivery = call.deliver_for_timer(Arc::clone(instance), id);
        select! {
            biased;
            () = instance.ended() => (),
            result = delivery => if let Err(error) = result {
                instance.give_up_timer(id);
                report_unsent(&own, &error);
            },
        }
    });
    local.node().runtime().spawn(local.watch_task(false).around(task));
}

/// Makes the call of a periodic timer to another process.
fn tick(local: &LocalProcess, id: TimerId, call: Call<()>) {
    let own = local.clone();
    let task = async move {
        if let Err(error) = call.call_for_timer(own.instance(), id).await {
            own.report_drop(Dropped::Tick, &error, 1);
        }
        end_tick(&own, id);
    };
    local.spawn(Box::pin(task), Dropped::BoundTask);
}

/// Returns the cell for the reply to a periodic timer of the process itself. The timer waits for
/// it, which can take longer than the method.
pub(super) fn await_tick(local: &LocalProcess, id: TimerId) -> ReplyCell {
    let deadline = local.node().runtime().now() + TIMEOUT;
    let (cell, answered) = ReplyCell::local(Waiting::new(Vec::new(), deadline, None));
    let own = local.clone();
    let task = async move {
        drop(answered.await);
        end_tick(&own, id);
    };
    local.spawn(Box::pin(task), Dropped::BoundTask);
    cell
}

fn end_tick(local: &LocalProcess, id: TimerId) {
    let skipped = local.instance().end_tick(id);
    local.report_drop(Dropped::Tick, &"the previous tick had not ended", skipped);
    wake(local);
}

fn report_unsent(local: &LocalProcess, error: &dyn std::fmt::Display) {
    local.report_drop(Dropped::Message, &format!("a timer could not send it: {error}"), 1);
}
