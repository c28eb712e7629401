use ordu::{Context, Supervisor};

#[ordu::child]
fn not_async() {}

#[ordu::child]
async fn borrows(_host: &str) {}

#[ordu::child]
async fn context_first(_cx: Context, _host: String) {}

#[ordu::child(env = u8)]
async fn without_env(_cx: Context) {}

#[ordu::child]
async fn returns_a_number() -> u8 {
    7
}

#[ordu::child]
async fn poller(_host: String) {}

fn start_with_other_arguments(supervisor: &Supervisor) {
    drop(supervisor.start::<poller>(7));
}

#[derive(Default)]
struct Cart;

#[ordu::child(stateless)]
impl Cart {
    async fn wait(&self, cx: &Context<Self>) {
        cx.stopped().await;
    }
}

fn main() {}
