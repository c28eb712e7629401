use ordu::internal::serde::{Deserialize, Serialize};
use ordu::{Job, JobOutcome, JobResult, Turn};

struct WithSelf;

#[ordu::entity(kind = "order")]
impl WithSelf {
    #[ordu(job)]
    async fn charge(&mut self) -> JobResult<()> {
        Ok(())
    }
}

struct WithTurn;

#[ordu::entity(kind = "order")]
impl WithTurn {
    #[ordu(job)]
    async fn charge(_cx: &mut Turn<Self>) -> JobResult<()> {
        Ok(())
    }
}

struct NotAsync;

#[ordu::entity(kind = "order")]
impl NotAsync {
    #[ordu(job)]
    fn charge() -> JobResult<()> {
        Ok(())
    }
}

struct WithoutReply;

#[ordu::entity(kind = "order")]
impl WithoutReply {
    #[ordu(reply)]
    fn charged(&mut self) {}
}

struct Child;

#[ordu::child(kind = "child", stateless)]
impl Child {
    #[ordu(job)]
    async fn charge() -> JobResult<()> {
        Ok(())
    }
}

#[derive(Default, Serialize, Deserialize)]
#[serde(crate = "ordu::internal::serde")]
struct Order;

#[ordu::entity(kind = "order")]
impl Order {
    fn pay(&mut self, cx: &mut Turn<Self>) {
        cx.start_job("pay", cx.handle().charge(), cx.handle().charged());
    }

    #[ordu(job)]
    async fn charge(_job: &Job<Self>) -> JobResult<u64> {
        Ok(1)
    }

    #[ordu(reply)]
    fn charged(&mut self, _outcome: JobOutcome<String>) {}
}

struct WithAttribute;

#[ordu::entity(kind = "order")]
impl WithAttribute {
    #[ordu(reply)]
    fn taken(&mut self, #[serde(default)] _units: u32) {}
}

fn main() {}
