//! Rebalancing, drains and leaves are invisible to the application.

use std::assert_matches;
use std::collections::BTreeMap;
use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use ordu::error::{LeaveError, WriteError};
use ordu::test::Network;
use ordu::{Context, Later, Node, NodeBuilder, Restart, StartError};
use ordu_core::internal::Random;
use tokio::time::{Instant, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);

/// What the children of all nodes can see and change.
#[derive(Default)]
struct Outside {
    /// How often each task has begun, and how often it has finished.
    tasks: BTreeMap<u64, (u32, u32)>,
    /// The number of the latest publication.
    news: u64,
    /// A node on which no player can start.
    bad_node: &'static str,
}

type Shared = Arc<Mutex<Outside>>;

#[ordu::child]
async fn endless() {
    pending().await
}

#[ordu::child]
async fn polite(cx: Context) {
    cx.stopped().await;
}

#[ordu::child(env = Shared)]
async fn task(number: u64, duration: Duration, cx: Context<Self>) {
    let outside = cx.env();
    outside.lock().unwrap().tasks.entry(number).or_default().0 += 1;
    cx.sleep(duration).await;
    outside.lock().unwrap().tasks.entry(number).or_default().1 += 1;
}

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Player {
    score: u64,
    /// The number of the publication up to which the player has missed nothing.
    news: u64,
}

#[ordu::child(kind = "player", env = Shared)]
impl Player {
    #[ordu(start)]
    async fn start(&mut self, cx: &mut Context<Self>) -> Result<(), StartError> {
        if cx.env().lock().unwrap().bad_node == cx.node().id().as_str() {
            return Err(StartError::new("a bad release"));
        }
        let name = format!("own/{}", cx.child_id().unwrap());
        if cx.child_id().unwrap().to_bytes()[15].is_multiple_of(2) {
            cx.node().registry().unregister(name.as_str(), &cx.handle()).await.ok();
        }
        cx.node().registry().register(name, &cx.handle()).await?;
        cx.node().groups().join("all", cx.process_id()).await?;
        Ok(())
    }

    #[ordu(receive)]
    fn hear(&mut self, news: u64) {
        self.news += u64::from(news == self.news + 1);
    }

    #[ordu(gap)]
    fn catch_up(&mut self, cx: &mut Context<Self>) {
        self.news = cx.env().lock().unwrap().news;
    }

    async fn play(&mut self, duration: Duration, cx: &mut Context<Self>) {
        cx.sleep(duration).await;
        self.score += 1;
    }

    async fn retire(&mut self, after: Duration, cx: &mut Context<Self>) {
        cx.sleep(after).await;
        cx.stop();
    }

    fn download(&self, duration: Duration, cx: &mut Context<Self>) -> Later<()> {
        Later::new(cx.sleep(duration))
    }

    fn score(&self) -> u64 {
        self.score
    }

    fn news(&self) -> u64 {
        self.news
    }
}

/// Players and tasks on a network. Its first node stays, and makes all requests.
struct Game {
    network: Network,
    outside: Shared,
    first: Node,
}

impl Game {
    async fn new() -> Self {
        let network = Network::new();
        let outside = Shared::default();
        let [first] = network.cluster(["a"], |node| add_kinds(node, &outside)).await;
        Self { network, outside, first }
    }

    async fn join(&self, name: &str) -> Node {
        let node = add_kinds(self.network.node(name), &self.outside).seeds(["a"]);
        let node = node.start().await.unwrap();
        self.network.hub().delay(node.id(), self.first.id(), SECOND / 50);
        node.wait_ready().await.unwrap();
        sleep(SECOND).await;
        node
    }

    /// Starts players, and gives each a name and a group from outside.
    async fn players(&self, count: usize, restart: Restart) -> Vec<PlayerHandle> {
        let mut players = Vec::new();
        for number in 0..count {
            let start = self.first.supervisor().start::<Player>(());
            let player = start.restart(restart).await.unwrap();
            let register = self.first.registry().register(nick(number), &player);
            register.value("value").await.unwrap();
            self.first.groups().join("red", &player).metadata("metadata").await.unwrap();
            players.push(player);
        }
        players
    }

    async fn start_task(&self, number: u64, duration: Duration, restart: Restart) {
        let start = self.first.supervisor().start::<task>((number, duration));
        start.restart(restart).movable().await.unwrap();
    }

    fn task_counts(&self) -> Vec<(u32, u32)> {
        self.outside.lock().unwrap().tasks.values().copied().collect()
    }

    async fn assert_intact(&self, players: &[PlayerHandle], score: u64) {
        let registry = self.first.registry();
        let team = self.first.groups().members("red");
        assert_eq!((registry.count(), team.len()), (2 * players.len(), players.len()));
        for (number, player) in players.iter().enumerate() {
            assert_eq!(player.score().await, Ok(score));
            let process = player.as_handle().process_id().unwrap();
            let holder = registry.lookup(nick(number)).unwrap();
            assert_eq!((&holder.process, &*holder.value), (&process, &b"value"[..]));
            let member = team.iter().find(|member| member.process == process).unwrap();
            assert_eq!(&*member.metadata, b"metadata");
        }
    }
}

fn add_kinds(node: NodeBuilder, outside: &Shared) -> NodeBuilder {
    node.child::<Player>(Arc::clone(outside))
        .child::<task>(Arc::clone(outside))
        .child::<endless>(())
        .child::<polite>(())
}

fn nick(number: usize) -> String {
    format!("nick/{number}")
}

fn children_on(node: &Node) -> usize {
    let children = node.supervisor().children().into_iter();
    children.filter_map(|child| child.process).filter(|process| process.node() == node.id()).count()
}

async fn play_all(players: &[PlayerHandle], duration: Duration) {
    let play = async |player: &PlayerHandle| player.play(duration).timeout(60 * SECOND).await;
    assert!(join_all(players.iter().map(play)).await.iter().all(Result::is_ok));
}

#[tokio::test(start_paused = true)]
async fn join_and_leave_repeat_no_task() {
    for restart in [Restart::Temporary, Restart::Transient] {
        let game = Game::new().await;
        join_all((0..40).map(|number| game.start_task(number, 20 * SECOND, restart))).await;
        let b = game.join("b").await;
        sleep(45 * SECOND).await;
        assert_eq!(game.task_counts(), [(1, 1); 40]);

        // Some of these finish within their grace period, and the others long after it.
        let start =
            |number: u32| game.start_task((40 + number).into(), number * SECOND / 2, restart);
        join_all((0..40).map(start)).await;
        assert!(0 < children_on(&b));
        b.leave().await.unwrap();
        sleep(25 * SECOND).await;
        assert_eq!(game.task_counts(), [(1, 1); 80]);
    }
}

#[tokio::test(start_paused = true)]
async fn leave_waits_until_its_deadline_and_reports_what_it_cut_off() {
    for (restart, next_runs) in [(Restart::Temporary, 0), (Restart::Transient, 1)] {
        let game = Game::new().await;
        game.start_task(0, 3_600 * SECOND, restart).await;
        let b = game.join("b").await;
        let began = Instant::now();
        assert_eq!(game.first.leave().await, Err(LeaveError::StateLost { children: 1 }));
        assert!((27 * SECOND..30 * SECOND).contains(&began.elapsed()));
        sleep(5 * SECOND).await;
        assert_eq!(game.task_counts(), [(1 + next_runs, 0)]);
        assert_eq!(b.supervisor().count(), next_runs as usize);
    }
}

#[tokio::test(start_paused = true)]
async fn functions_stay_for_balance_and_continue_elsewhere_after_a_leave() {
    let game = Game::new().await;
    let supervisor = game.first.supervisor();
    for _ in 0..10 {
        supervisor.start::<endless>(()).await.unwrap();
        supervisor.start::<polite>(()).restart(Restart::Transient).await.unwrap();
    }
    let b = game.join("b").await;
    sleep(30 * SECOND).await;
    assert_eq!(children_on(&b), 0);
    timeout(6 * SECOND, game.first.leave()).await.unwrap().unwrap();
    sleep(SECOND).await;
    assert_eq!(children_on(&b), 20);
}

#[tokio::test(start_paused = true)]
async fn busy_children_keep_their_states_names_and_groups() {
    for restart in [Restart::Permanent, Restart::Temporary] {
        let game = Game::new().await;
        let players = game.players(40, restart).await;
        let b = game.join("b").await;
        play_all(&players, 20 * SECOND).await;
        sleep(SECOND).await;
        assert_eq!(children_on(&b) == 0, restart == Restart::Temporary);
        game.assert_intact(&players, 1).await;

        game.first.admin().drain(game.first.id()).await.unwrap();
        game.first.admin().uncordon(game.first.id()).await.unwrap();
        tokio::join!(play_all(&players, 20 * SECOND), async {
            sleep(SECOND).await;
            b.leave().await.unwrap();
        });
        game.assert_intact(&players, 2).await;
    }
}

#[tokio::test(start_paused = true)]
async fn child_that_stops_itself_during_a_move_has_ended() {
    let game = Game::new().await;
    for player in game.players(10, Restart::Transient).await {
        player.retire(20 * SECOND).send_at_most_once().await.unwrap();
    }
    let b = game.join("b").await;
    sleep(25 * SECOND).await;
    assert_eq!((b.supervisor().count(), b.registry().count()), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn restart_and_termination_do_not_wait_for_the_work_of_a_moving_child() {
    let game = Game::new().await;
    let players = game.players(10, Restart::Permanent).await;
    for player in &players {
        player.play(3_600 * SECOND).send_at_most_once().await.unwrap();
    }
    let _b = game.join("b").await;
    sleep(20 * SECOND).await;
    for player in &players[..5] {
        player.as_handle().restart().await.unwrap();
    }
    for player in &players {
        player.as_handle().terminate().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn move_waits_for_a_later_reply_but_a_leave_does_not_risk_the_state() {
    let game = Game::new().await;
    let players = game.players(10, Restart::Permanent).await;
    let download_all = |duration| {
        let calls = players.iter().map(move |player| player.download(duration));
        join_all(calls.map(|call| call.timeout(120 * SECOND).into_future()))
    };
    let b = game.join("b").await;
    let (downloads, ()) = tokio::join!(download_all(30 * SECOND), async {
        sleep(15 * SECOND).await;
        timeout(SECOND, play_all(&players, Duration::ZERO)).await.unwrap();
    });
    assert!(downloads.iter().all(Result::is_ok));
    sleep(SECOND).await;
    assert!(0 < children_on(&b));

    tokio::join!(download_all(60 * SECOND), async {
        sleep(SECOND).await;
        // This timeout is shorter than the grace period.
        b.leave().timeout(4 * SECOND).await.unwrap();
    });
    game.assert_intact(&players, 1).await;
}

#[tokio::test(start_paused = true)]
async fn moving_child_is_told_of_the_publications_that_it_misses() {
    let game = Game::new().await;
    let players = game.players(10, Restart::Permanent).await;
    let b = game.join("b").await;
    sleep(8 * SECOND).await;
    assert_eq!(children_on(&b), 0);
    for news in 1..=600 {
        game.outside.lock().unwrap().news = news;
        game.first.groups().publish_at_most_once("all", &news).await.unwrap();
        sleep(SECOND / 200).await;
    }
    assert!(0 < children_on(&b));
    for player in &players {
        assert_eq!(player.news().await, Ok(600));
    }
}

#[tokio::test(start_paused = true)]
async fn names_stay_usable_during_a_move() {
    let game = Game::new().await;
    let players = game.players(1, Restart::Permanent).await;
    let registry = game.first.registry();
    let thief = game.first.spawn::<endless>((), ()).await.unwrap().process_id().unwrap();
    let b = game.join("b").await;
    game.network.hub().delay(b.id(), game.first.id(), SECOND / 2);
    let use_names = async {
        while players[0].as_handle().process_id().is_some() {
            sleep(SECOND / 100).await;
        }
        let theft = registry.register(nick(0), &thief).await;
        assert_matches!(theft, Err(WriteError::NameTaken { .. }));
        let (score, added, updated) = tokio::join!(
            registry.get::<Player>(nick(0)).score(),
            registry.register("second", &players[0]),
            registry.update(nick(0), &players[0], |_| "new"),
        );
        assert_eq!((score, added.map(drop), updated.map(drop)), (Ok(0), Ok(()), Ok(())));
    };
    tokio::join!(game.first.admin().drain(game.first.id()), use_names).0.unwrap();
}

#[tokio::test(start_paused = true)]
async fn children_return_from_a_node_on_which_they_cannot_start() {
    let game = Game::new().await;
    let players = game.players(10, Restart::Permanent).await;
    play_all(&players, Duration::ZERO).await;
    game.outside.lock().unwrap().bad_node = "b";
    let b = game.join("b").await;
    sleep(20 * SECOND).await;
    game.assert_intact(&players, 1).await;

    // Without another node they keep trying, and their states and names outlast the source.
    game.first.leave().await.unwrap();
    sleep(10 * SECOND).await;
    game.outside.lock().unwrap().bad_node = "";
    sleep(40 * SECOND).await;
    for number in 0..10 {
        assert_eq!(b.registry().get::<Player>(nick(number)).score().await, Ok(1));
    }
}

#[tokio::test(start_paused = true)]
async fn temporary_child_survives_a_failed_start_from_its_state() {
    let game = Game::new().await;
    play_all(&game.players(1, Restart::Temporary).await, Duration::ZERO).await;
    game.outside.lock().unwrap().bad_node = "b";
    let b = game.join("b").await;
    game.first.leave().await.unwrap();
    *game.outside.lock().unwrap() = Outside { news: 7, ..Outside::default() };
    sleep(10 * SECOND).await;
    let player = b.registry().get::<Player>(nick(0));
    assert_eq!((player.score().await, player.news().await), (Ok(1), Ok(7)));
}

#[tokio::test(start_paused = true)]
async fn busy_nested_child_does_not_cost_its_parent_the_state() {
    let game = Game::new().await;
    let players = game.players(1, Restart::Permanent).await;
    play_all(&players, Duration::ZERO).await;
    let nested = game.first.supervisor().start::<endless>(());
    let parent = players[0].as_handle().child_id().unwrap();
    nested.restart(Restart::Transient).parent(parent).await.unwrap();
    let b = game.join("b").await;
    let result = game.first.leave().timeout(10 * SECOND).await;
    assert_eq!(result, Err(LeaveError::StateLost { children: 1 }));
    assert_eq!(b.registry().get::<Player>(nick(0)).score().await, Ok(1));
}

#[tokio::test(start_paused = true)]
async fn restart_discards_the_state_of_a_child_that_postpones_its_move() {
    let game = Game::new().await;
    let players = game.players(1, Restart::Permanent).await;
    play_all(&players, Duration::ZERO).await;
    tokio::spawn(players[0].download(60 * SECOND).timeout(90 * SECOND).into_future());
    let _b = game.join("b").await;
    game.first.admin().drain(game.first.id()).timeout(5 * SECOND).await.unwrap_err();
    players[0].as_handle().restart().await.unwrap();
    assert_eq!(players[0].score().await, Ok(0));
}

/// Nodes join, are drained and leave at random moments, while slow methods and tasks run.
#[tokio::test(start_paused = true)]
async fn random_moves_lose_and_repeat_nothing() {
    const ROUNDS: u64 = 8;
    for seed in 0..4 {
        let random = Mutex::new(Random::new(seed));
        let below = |limit| random.lock().unwrap().below(limit);
        let up_to = |seconds: u64| Duration::from_millis(below(1_000 * seconds));
        let game = Game::new().await;
        let players = game.players(6, Restart::Permanent).await;
        let operator = async |name: &str| {
            for _ in 0..2 {
                sleep(up_to(10)).await;
                let node = game.join(name).await;
                sleep(up_to(30)).await;
                if below(2) == 0 {
                    node.admin().drain(node.id()).await.unwrap();
                    node.admin().uncordon(node.id()).await.unwrap();
                }
                assert_eq!(node.leave().await, Ok(()), "seed {seed}");
            }
        };
        let user = async |(player, number): (&PlayerHandle, u64)| {
            for round in 0..ROUNDS {
                let restart = if below(2) == 0 { Restart::Temporary } else { Restart::Transient };
                game.start_task(number * ROUNDS + round, up_to(20), restart).await;
                // This caller often gives up before its reply.
                timeout(up_to(2), player.download(up_to(4))).await.ok();
                let played = player.play(up_to(15)).timeout(60 * SECOND).await;
                assert_eq!(played, Ok(()), "seed {seed}");
            }
        };
        tokio::join!(operator("b"), operator("c"), join_all(players.iter().zip(0..).map(user)));
        sleep(25 * SECOND).await;
        assert_eq!(game.task_counts(), [(1, 1); 6 * ROUNDS as usize], "seed {seed}");
        game.assert_intact(&players, ROUNDS).await;
    }
}
