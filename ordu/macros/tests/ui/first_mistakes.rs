use ordu::internal::serde::{Deserialize, Serialize};
use ordu::{Job, JobOutcome, JobResult, Turn};

#[derive(Default)]
struct StateWithoutDerive;

#[ordu::entity(kind = "cart")]
impl StateWithoutDerive {
    fn clear(&mut self) {}
}

struct Line;

#[derive(Default, Serialize, Deserialize)]
#[serde(crate = "ordu::internal::serde")]
struct ParameterWithoutDerive;

#[ordu::entity(kind = "cart")]
impl ParameterWithoutDerive {
    fn add(&mut self, _line: Line) {}
}

#[derive(Default, Serialize, Deserialize)]
#[serde(crate = "ordu::internal::serde")]
struct WithHelper(String);

#[ordu::entity(kind = "cart")]
impl WithHelper {
    fn region(&self) -> &str {
        &self.0
    }

    fn remind(&mut self, cx: &mut Turn<Self>) {
        cx.send(cx.entity::<Self>(self.region()).remind());
    }
}

/// Has the same shape as the crate.
mod anyhow {
    pub struct Error;

    pub type Result<T> = std::result::Result<T, Error>;
}

#[derive(Default, Serialize, Deserialize)]
#[serde(crate = "ordu::internal::serde")]
struct WithAnyhow;

#[ordu::entity(kind = "cart")]
impl WithAnyhow {
    fn check_out(&mut self) -> anyhow::Result<u64> {
        Ok(1)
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

    async fn pay_and_wait(&mut self, cx: &mut Turn<Self>) {
        cx.handle().charge().await;
    }

    #[ordu(job)]
    async fn charge(_job: &Job<Self>) -> JobResult<u64> {
        Ok(1)
    }

    fn charged(&mut self, _outcome: JobOutcome<u64>) {}
}

fn main() {}
