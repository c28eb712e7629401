//! The results of requests to the state machine of a node.

use ordu_core::{
    CausalToken, ChangeVotersError, ChildError, EvictError, ProcessId, Reply, RequestError,
    StartChildError, StartedChild, VoterSet, WaitError, WriteError,
};

/// The result of a request, which the state machine returns in a variant of [`Reply`].
pub(crate) trait RequestResult: Sized {
    /// Returns the result that `reply` contains. Panics if `reply` belongs to another command.
    fn from_reply(reply: Result<Reply, RequestError>) -> Self;
}

/// Implements [`RequestResult`] for the content of each variant of [`Reply`].
macro_rules! request_results {
    ($($($variant:ident)|+ ($result:ty);)*) => {
        $(impl RequestResult for $result {
            fn from_reply(reply: Result<Reply, RequestError>) -> Self {
                let reply = reply?;
                if let $(Reply::$variant(result))|+ = reply {
                    result
                } else {
                    unreachable!("unexpected reply: {reply:?}")
                }
            }
        })*
    };
}

request_results! {
    Start(Result<StartedChild, StartChildError>);
    Restart(Result<ProcessId, ChildError>);
    Release | Terminate(Result<CausalToken, ChildError>);
    Write(Result<CausalToken, WriteError>);
    CatchUp | Converged | AwaitMajority(Result<(), WaitError>);
    Evict(Result<(), EvictError>);
    ChangeVoters(Result<VoterSet, ChangeVotersError>);
    Spawn(Result<ProcessId, RequestError>);
    PauseMoves(Result<CausalToken, RequestError>);
}
