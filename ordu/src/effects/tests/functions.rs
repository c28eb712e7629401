//! Tests of processes that are an `async fn`.

use super::*;

#[tokio::test(start_paused = true)]
async fn function_runs_as_a_process() {
    let code = function_code(async |mut context: Context| {
        let mut total: u64 = context.args().map_err(|error| error.to_string())?;
        loop {
            match context.next().await {
                Incoming::Message(letter) if total == 99 => drop(letter),
                Incoming::Message(letter) => {
                    total += letter.message::<u64>().map_err(|error| error.to_string())?;
                    letter.reply(&total).await;
                }
                Incoming::Merge(_) => return Err("enough".to_owned()),
                Incoming::Stop(reason) => {
                    assert_eq!(reason, StopReason::Terminated);
                    context.set_state(&total);
                    return Ok(());
                }
            }
        }
    });
    let mut harness = Harness::with("counter", code, 10);
    let add = |harness: &mut Harness, call: u64, more: u64| harness.call_with(call, &more);
    harness.start_kind("counter", encode(&90_u64), None);
    assert_eq!(harness.process().await, ProcessEvent::Started);
    add(&mut harness, 1, 5);
    add(&mut harness, 2, 4);
    assert_eq!(harness.answer().await, (1, Ok(95)));
    assert_eq!(harness.answer().await, (2, Ok(99)));

    // If a request is dropped without a reply, the caller receives an error.
    add(&mut harness, 3, 1);
    assert_eq!(harness.answer().await, (3, Err(CallFailure::NoReply)));

    harness.stop();
    assert_eq!(
        harness.process().await,
        ProcessEvent::Stopped { state: state_of("counter", &99_u64), is_state_lost: false }
    );

    // The error that the function returns is reported as the reason of the exit.
    harness.start_kind("counter", encode(&1_u64), None);
    assert_eq!(harness.process().await, ProcessEvent::Started);
    harness.handle_output(Output::Merge { number: 1, state: Blob::default() });
    assert_eq!(harness.process().await, exited("enough"));
    harness.assert_silent().await;
}

/// The process is told to stop, but fails before it notices that.
#[tokio::test(start_paused = true)]
async fn failure_while_stopping_keeps_the_saved_state() {
    let code = function_code(async |context: Context| {
        context.set_state(&7_u64);
        context.sleep(Duration::from_secs(1)).await;
        Err::<(), _>("locked out")
    });
    let mut harness = Harness::with("keeper", code, 1);
    harness.start_kind("keeper", Vec::new(), None);
    assert_eq!(harness.process().await, ProcessEvent::Started);
    harness.stop();
    assert_eq!(
        harness.process().await,
        ProcessEvent::Stopped { state: state_of("keeper", &7_u64), is_state_lost: false }
    );
}

#[tokio::test(start_paused = true)]
async fn dropped_request_is_answered_once() {
    let code = function_code(async |mut context: Context| {
        let _letter = context.next().await;
        context.fail("caught");
        pending::<()>().await;
    });
    let mut harness = Harness::with("thief", code, 1);
    harness.start_kind("thief", Vec::new(), None);
    assert_eq!(harness.process().await, ProcessEvent::Started);
    harness.call(1, Do::Add(1));

    assert_eq!(harness.process().await, exited("caught"));
    assert_eq!(harness.answer().await, (1, Err(CallFailure::NoReply)));
    harness.assert_silent().await;
}

#[tokio::test(start_paused = true)]
async fn tasks_end_with_their_process() {
    static TICKS: AtomicUsize = AtomicUsize::new(0);
    let code = function_code(async |context: Context| {
        let clock = context.clock();
        context.spawn(async move {
            loop {
                clock.sleep(Duration::from_secs(1)).await;
                TICKS.fetch_add(1, Ordering::SeqCst);
            }
        });
        context.stopped().await;
    });
    let mut harness = Harness::with("heart", code, 1);
    harness.start_kind("heart", Vec::new(), None);
    assert_eq!(harness.process().await, ProcessEvent::Started);
    harness.advance(Duration::from_millis(3_500)).await;
    assert_eq!(TICKS.load(Ordering::SeqCst), 3);

    harness.stop();
    assert_eq!(
        harness.process().await,
        ProcessEvent::Stopped { state: None, is_state_lost: false }
    );
    harness.assert_silent().await;
    assert_eq!(TICKS.load(Ordering::SeqCst), 3);
}
