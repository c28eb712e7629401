use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;

use ordu::error::WriteError;
use ordu::registry::{Holder, NameEvent, NameEvents};
use ordu::{Context, Name, Node};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
struct Game {
    title: String,
    map: String,
    players: BTreeSet<String>,
}

#[ordu::child(kind = "game")]
impl Game {
    fn new((title, map): (String, String)) -> Self {
        Self { title, map, players: BTreeSet::new() }
    }

    /// A crash frees the name, so the game registers it at each start.
    #[ordu(start)]
    async fn start(&mut self, cx: &mut Context<Self>) -> Result<(), WriteError> {
        let register = cx.node().registry().register(format!("game/{}", self.title), &cx.handle());
        register.value(self.map.as_str()).await?;
        Ok(())
    }

    fn join(&mut self, player: String) -> usize {
        self.players.insert(player);
        self.players.len()
    }

    #[ordu(merge)]
    fn merge(&mut self, other: Self) {
        self.players.extend(other.players);
    }
}

/// `#[ordu::child]` has generated the `GameHandle`.
async fn open(node: &Node, title: &str, map: &str) -> Result<GameHandle, Box<dyn Error>> {
    Ok(node.supervisor().ensure::<Game>(title, (title.into(), map.into())).await?)
}

/// Lists one page of the games, from the memory of this node.
fn list(node: &Node, after: &str) -> Vec<String> {
    let page = node.registry().select().prefix("game/").after(after).limit(50);
    page.entries().iter().map(|(name, holder)| line(name, holder)).collect()
}

fn line(name: &Name, holder: &Holder) -> String {
    format!("{name} on {}", String::from_utf8_lossy(&holder.value))
}

/// A list of the games that follows each change.
struct GameList {
    events: NameEvents,
    games: BTreeMap<Name, Holder>,
}

impl GameList {
    fn watch(node: &Node) -> Self {
        Self { events: node.registry().subscribe(), games: BTreeMap::new() }
    }

    /// Waits for the next change, and returns the new list. Returns `None` if the node has stopped.
    async fn changed(&mut self) -> Option<Vec<String>> {
        match self.events.next().await? {
            // This is the first event. It comes again if the lobby has fallen behind.
            NameEvent::Snapshot { names, .. } => self.games = names.into_iter().collect(),
            NameEvent::Registered { name, holder }
            | NameEvent::Moved { name, holder, .. }
            | NameEvent::Updated { name, holder } => _ = self.games.insert(name, holder),
            NameEvent::Freed { name, .. } => _ = self.games.remove(&name),
            _ => {}
        }
        self.games.retain(|name, _| name.as_bytes().starts_with(b"game/"));
        Some(self.games.iter().map(|(name, holder)| line(name, holder)).collect())
    }
}

#[tokio::main]
pub(crate) async fn main() -> Result<(), Box<dyn Error>> {
    let builder = |name| Node::builder(name).child::<Game>(());
    let a = builder("a").start().await?;
    let b = builder("b").seeds([a.local_addr()]).start().await?;
    let duel = open(&a, "duel", "desert").await?;
    b.wait_converged().await?;

    let mut lobby = GameList::watch(&b);
    println!("at first: {:?}", lobby.changed().await.ok_or("b has stopped")?);
    open(&a, "siege", "castle").await?;
    println!("one more: {:?}", lobby.changed().await.ok_or("b has stopped")?);
    let players = b.registry().get::<Game>("game/siege").join("ann".into()).await?;
    println!("the siege has {players} player");
    duel.as_handle().terminate().await?;
    println!("one less: {:?}", lobby.changed().await.ok_or("b has stopped")?);
    println!("one page: {:?}", list(&b, ""));
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ordu_sim::Simulation;

    use super::*;

    #[test]
    fn lobby_shows_the_games_of_both_sides_after_a_partition() {
        let simulation = Simulation::new(3).child::<Game>(|_| ()).script(async |cluster| {
            let [a, b, c] = cluster.nodes();
            let mut lobby = GameList::watch(&c);
            open(&a, "duel", "desert").await?;

            cluster.partition(&[&a], &[&b, &c]);
            cluster.sleep(Duration::from_secs(10)).await;
            open(&a, "race", "coast").await?;
            open(&b, "siege", "castle").await?;
            cluster.heal();
            cluster.wait_converged().await;

            let all = ["game/duel on desert", "game/race on coast", "game/siege on castle"];
            assert_eq!(list(&c, ""), all);
            while lobby.changed().await.ok_or("c has stopped")? != all {}
            Ok(())
        });
        simulation.run();
    }
}
