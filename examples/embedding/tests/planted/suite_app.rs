//! Makes the application of the conformance suite an `App` of the shell.

use std::time::Duration;

use embedding::{Answer, App, Message};
use ordu_conformance::{TestApp, TestProcess};
use ordu_core::driver::Access;
use ordu_core::{Blob, Event, Secret, Start, VoterRecord};

pub(crate) struct SuiteApp(pub(crate) TestApp);

impl App for SuiteApp {
    type Process = TestProcess;

    fn start(&self, start: &Start) -> Result<TestProcess, String> {
        self.0.start(&start.args, start.state.as_deref())
    }

    fn handle(process: &mut TestProcess, message: Message<'_>, lease: Option<Duration>) -> Answer {
        process.handle(message.bytes, lease).map_or_else(Answer::Fail, Answer::Reply)
    }

    fn gap(process: &mut TestProcess) {
        process.gap();
    }

    fn merge(process: &mut TestProcess, state: &[u8]) -> bool {
        process.merge(state);
        true
    }

    fn stop(process: TestProcess) -> Blob {
        process.stop()
    }

    fn persist(&self, record: &VoterRecord) -> bool {
        self.0.persist(record)
    }

    fn report(&self, event: Event) {
        self.0.report(event);
    }
}

pub(crate) fn access() -> Access {
    Access::new("test", Secret::from_bytes(Vec::from_iter(0..32)).expect("the secret is valid"))
}
