//! Makes the application of the conformance suite an `App` of the shell.

use std::time::Duration;

use embedding::{Answer, App};
use ordu_conformance::{TestApp, TestProcess};
use ordu_core::{Blob, Event, Start, VoterRecord};

pub(crate) struct SuiteApp(pub(crate) TestApp);

impl App for SuiteApp {
    type Process = TestProcess;

    fn start(&self, start: &Start) -> Result<TestProcess, String> {
        self.0.start(&start.args, start.state.as_deref())
    }

    fn handle(process: &mut TestProcess, message: &[u8], lease: Option<Duration>) -> Answer {
        process.handle(message, lease)
    }

    fn merge(process: &mut TestProcess, state: &[u8]) {
        process.merge(state);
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
