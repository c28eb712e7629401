//! A client can freeze while it sends, and while it receives. The server holds nothing meanwhile.

use std::convert::Infallible;

use ordu::internal::store::{Commit, Due, DueQuery, Key, Read, Row, RowRange, Selection, Shard};
use ordu::store::Store;
use ordu_store_postgres::{Postgres, TestServer};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_postgres::{Client, NoTls, Statement};

use crate::{NO_FSYNC, TIMEOUT, commit, eventually, manifest, opened, shard};

/// The last message of a call.
const SYNC: &[u8] = b"S\0\0\0\x04";

/// The last message of an answer.
const READY: &[u8] = b"Z\0\0\0\x05I";

/// Finds the backend of the store if it has the wait event `$1`, and holds no lock and no snapshot.
/// Each transaction locks its own virtual id, which blocks nothing without a snapshot.
const HOLDS_NOTHING: &str = "
    SELECT FROM pg_stat_activity AS backend
    WHERE application_name = 'frozen' AND wait_event = $1 AND backend_xmin IS NULL
        AND NOT EXISTS (SELECT FROM pg_locks WHERE pid = backend.pid AND locktype <> 'virtualxid')";

/// Stands between one store and the server.
struct Proxy {
    server: TestServer,
    listener: TcpListener,
    /// A direct connection, which looks at the backend of the store.
    observer: Client,
    holds_nothing: Statement,
}

/// Both ends of one connection through a [`Proxy`].
struct Link {
    client: TcpStream,
    backend: TcpStream,
}

impl Proxy {
    async fn start() -> Option<(Self, Postgres)> {
        let server = TestServer::start(&[NO_FSYNC])?;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = server.url_at(&listener.local_addr().unwrap().to_string());
        let store = Postgres::new(format!("{url}?application_name=frozen"));
        let (observer, socket) = tokio_postgres::connect(&server.url(), NoTls).await.unwrap();
        tokio::spawn(socket);
        opened(server.url()).await;
        let holds_nothing = observer.prepare(HOLDS_NOTHING).await.unwrap();
        Some((Self { server, listener, observer, holds_nothing }, store))
    }

    /// Returns the idle connection that `store` opens for its next operation.
    async fn link(&self, store: &Postgres) -> Link {
        let mut link = None;
        let forward = async {
            let (client, _) = self.listener.accept().await.unwrap();
            let backend = TcpStream::connect(("127.0.0.1", self.server.port())).await.unwrap();
            backend.set_nodelay(true).unwrap();
            let Link { client, backend } = link.insert(Link { client, backend });
            copy_bidirectional(client, backend).await
        };
        tokio::select! {
            result = commit(store, &[]) => drop(result.unwrap()),
            end = forward => panic!("the connection has ended: {end:?}"),
        }
        link.unwrap()
    }

    /// The backend may still be at work, so this waits. What it holds for a client, it keeps.
    async fn assert_holds_nothing(&self, wait_event: &str) {
        let count = async || self.observer.execute(&self.holds_nothing, &[&wait_event]).await;
        eventually(async || count().await.unwrap() == 1).await;
    }

    /// Forwards the requests, and looks at the server after each byte.
    async fn trickle(&self, link: &mut Link) -> Infallible {
        let (mut requests, mut to_client) = link.client.split();
        let (mut answers, mut to_backend) = link.backend.split();
        let forward_requests = async {
            loop {
                to_backend.write_u8(requests.read_u8().await.unwrap()).await.unwrap();
                self.assert_holds_nothing("ClientRead").await;
            }
        };
        tokio::select! {
            never = forward_requests => never,
            end = copy(&mut answers, &mut to_client) => panic!("the connection has ended: {end:?}"),
        }
    }
}

impl Link {
    /// Lets the client prepare its statement, and returns the messages that run it.
    async fn receive_call(&mut self) -> Vec<u8> {
        let preparation = self.receive_request().await;
        self.backend.write_all(&preparation).await.unwrap();
        let mut answer = Vec::new();
        while !answer.ends_with(READY) {
            assert_ne!(self.backend.read_buf(&mut answer).await.unwrap(), 0);
        }
        self.client.write_all(&answer).await.unwrap();
        self.receive_request().await
    }

    async fn receive_request(&mut self) -> Vec<u8> {
        let mut call = Vec::new();
        while !call.ends_with(SYNC) {
            assert_ne!(self.client.read_buf(&mut call).await.unwrap(), 0);
        }
        call
    }
}

#[tokio::test]
async fn server_holds_nothing_after_any_byte_of_any_operation() {
    let Some((proxy, store)) = Proxy::start().await else { return };
    let mut link = proxy.link(&store).await;
    let range = RowRange { start: "".into(), end: "z".into() };
    let rows = Selection::Range { range, is_reversed: false, limit: 9 };
    let record = Read::record(shard(), Key::new("7"));
    let query = DueQuery { shard: shard(), after: None, until: Due::default(), limit: 1 };
    let operations = async {
        store.prepare(&manifest(7)).await.unwrap();
        assert_eq!(commit(&store, &["7"]).await, Ok(vec![true]));
        assert_eq!(commit(&store, &[]).await, Ok(vec![true]));
        assert_eq!(store.open(&[shard()], 1).await, Ok(vec![2]));
        store.read(&[Read { rows, ..record.clone() }, record]).await.unwrap();
        store.due(&[query]).await.unwrap();
        assert_eq!(store.scan("tally", None, 9).await, Ok(vec![Key::new("7")]));
        assert_eq!(store.export(None, 9).await.unwrap().len(), 1);
    };
    tokio::select! {
        () = operations => (),
        never = proxy.trickle(&mut link) => match never {},
    }
}

/// The server has run the procedure, and waits for the end of the transaction.
#[tokio::test]
async fn commit_without_its_last_message_blocks_no_owner_and_its_connection_is_not_reused() {
    let Some((proxy, store)) = Proxy::start().await else { return };
    let mut link = proxy.link(&store).await;
    let direct = Postgres::new(proxy.server.url());
    let freeze = async {
        let call = link.receive_call().await;
        link.backend.write_all(call.strip_suffix(SYNC).unwrap()).await.unwrap();
        eventually(async || direct.scan("tally", None, 1).await.unwrap().len() == 1).await;
        proxy.assert_holds_nothing("ClientRead").await;
        assert_eq!(direct.open(&[shard()], 1).await, Ok(vec![2]));
    };
    tokio::select! {
        answer = commit(&store, &["7"]) => panic!("{answer:?}"),
        () = freeze => (),
    }
    timeout(TIMEOUT, proxy.link(&store)).await.unwrap();
}

/// The answer is larger than the buffers of both sockets.
#[tokio::test]
async fn server_holds_nothing_while_a_client_does_not_take_its_answer() {
    let Some((proxy, store)) = Proxy::start().await else { return };
    let mut link = proxy.link(&store).await;
    let writes =
        vec![(shard().record_id(Key::new("7")), Some(Row::plain(vec![7; 7 << 20].into())))];
    let large = Commit::new(shard(), 1, 1, writes);
    Postgres::new(proxy.server.url()).commit(&[large]).await.unwrap();
    let reads = vec![Read::record(shard(), Key::new("7")); 3];
    let freeze = async {
        let call = link.receive_call().await;
        link.backend.write_all(&call).await.unwrap();
        proxy.assert_holds_nothing("ClientWrite").await;
    };
    tokio::select! {
        answer = store.read(&reads) => panic!("{:?}", answer.map(drop)),
        () = freeze => (),
    }
}

/// The server sends a part of an answer once it has 8 kB, and a frozen client can block that. Here
/// a trigger fails each transaction at its very end, so the client gets only what precedes it.
#[tokio::test]
async fn largest_batches_fill_no_buffer_while_they_hold_locks() {
    let Some((proxy, store)) = Proxy::start().await else { return };
    let shards = Vec::from_iter((0..4_096).map(|kind| Shard::new(&kind.to_string(), 0, 1)));
    Postgres::new(proxy.server.url()).open(&shards, 1).await.unwrap();
    proxy.server.sql(
        "CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN RAISE 'the end'; END$$;
         CREATE CONSTRAINT TRIGGER fail AFTER UPDATE ON ordu_shards INITIALLY DEFERRED
         FOR EACH ROW EXECUTE FUNCTION fail()",
    );
    // A failure closes the connection.
    let count_bytes = async |mut link: Link| {
        copy_bidirectional(&mut link.client, &mut link.backend).await.unwrap().1
    };

    let link = proxy.link(&store).await;
    let (result, received) = tokio::join!(store.open(&shards, 1), count_bytes(link));
    assert!(result.unwrap_err().to_string().contains("the end"));
    assert!(received < 8_192, "{received}");

    let removal = |shard: Shard| {
        let writes = vec![(shard.record_id(Key::new("7")), None)];
        Commit::new(shard, 1, 1, writes)
    };
    let commits = Vec::from_iter(shards.into_iter().map(removal));
    let link = proxy.link(&store).await;
    let (result, received) = tokio::join!(store.commit(&commits), count_bytes(link));
    assert!(result.unwrap_err().to_string().contains("the end"));
    assert!(received < 8_192, "{received}");
}
