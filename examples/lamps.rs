//! Serves the console of a node with entities in memory. The timer of lamp `broken` keeps failing.

use std::time::Duration;

use ordu::store::MemoryStore;
use ordu::{Node, Turn};
use ordu_console::Console;

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Lamp {
    blinks: u64,
    is_broken: bool,
}

#[ordu::entity(kind = "lamp")]
impl Lamp {
    fn install(&mut self, is_broken: bool, cx: &mut Turn<Self>) {
        self.is_broken = is_broken;
        cx.set_periodic_timer("blink", Duration::from_secs(1), cx.handle().blink());
    }

    fn blink(&mut self, cx: &mut Turn<Self>) {
        self.blinks += 1;
        if self.is_broken {
            cx.fail("the bulb is broken");
        }
    }

    #[ordu(inspect)]
    fn show(&self) -> Option<String> {
        serde_json::to_string(self).ok()
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let node = Node::builder("a").store(MemoryStore::new()).entity::<Lamp>(()).start().await?;
    for key in ["hall", "porch", "broken"] {
        node.entity::<Lamp>(key).install(key == "broken").timeout(Duration::from_secs(60)).await?;
    }
    let server = Console::new(node.clone()).serve("127.0.0.1:0").await?;
    eprintln!("{}", server.url());
    Ok(node.leave_on_signal()?.await?)
}
