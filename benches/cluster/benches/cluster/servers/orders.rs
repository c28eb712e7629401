//! A realistic turn, with Ordu and by hand. `POST /orders/{key}` changes one line of an order of
//! about 4 kB, once for its idempotency key. It also moves the order's reminder, and sends a
//! message that counts the product's sales. `GET /delivered` returns how many have arrived here.
//! `POST /recorded-orders/{key}` does the same with a history.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::HeaderMap;
use axum::routing::{get, post};
use ordu::{Node, Turn};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio_postgres::{Client, NoTls, Statement};

use super::plain::POOL_SIZE;
use super::{Answer, TIMEOUT, failure, text};

const LINES: usize = 30;
const PRODUCTS: i64 = 1_000;
const REMINDER: Duration = Duration::from_secs(3_600);

static DELIVERED: AtomicU64 = AtomicU64::new(0);

#[derive(Deserialize, Serialize)]
struct Line {
    product: i64,
    sku: String,
    description: String,
    quantity: i32,
    price_cents: i64,
}

impl Line {
    fn random() -> Self {
        Self {
            product: fastrand::i64(0..PRODUCTS),
            sku: text(12),
            description: text(30),
            quantity: fastrand::i32(1..50),
            price_cents: fastrand::i64(1..20_000),
        }
    }
}

#[derive(Default, Deserialize, Serialize)]
pub(super) struct Order {
    revision: u64,
    total_cents: i64,
    reminders: u32,
    address: String,
    lines: Vec<Line>,
    attributes: HashMap<String, String>,
}

#[ordu::entity(kind = "order")]
impl Order {
    fn change(&mut self, line: Line, cx: &mut Turn<Self>) -> u64 {
        cx.send(cx.entity::<Product>(line.product.to_string()).sell());
        cx.set_timer("remind", REMINDER, cx.handle().remind());
        self.replace_line(line)
    }

    fn remind(&mut self) {
        self.reminders += 1;
    }
}

impl Order {
    fn replace_line(&mut self, line: Line) -> u64 {
        if self.lines.is_empty() {
            self.address = text(200);
            self.lines = Vec::from_iter((0..LINES).map(|_| Line::random()));
            self.attributes = attributes();
        }
        self.revision += 1;
        self.total_cents += line.price_cents;
        self.lines[self.revision as usize % LINES] = line;
        self.revision
    }
}

#[derive(Default, Deserialize, Serialize)]
#[serde(transparent)]
pub(super) struct RecordedOrder(Order);

#[ordu::entity(kind = "recorded-order", history)]
impl RecordedOrder {
    fn change(&mut self, line: Line, cx: &mut Turn<Self>) -> u64 {
        cx.send(cx.entity::<Product>(line.product.to_string()).sell());
        cx.set_timer("remind", REMINDER, cx.handle().remind());
        self.0.replace_line(line)
    }

    fn remind(&mut self) {
        self.0.reminders += 1;
    }
}

fn attributes() -> HashMap<String, String> {
    (0..20).map(|number| (format!("attribute-{number}"), text(12))).collect()
}

#[derive(Default, Deserialize, Serialize)]
pub(super) struct Product {
    sales: u64,
}

#[ordu::entity(kind = "product")]
impl Product {
    fn sell(&mut self) {
        self.sales += 1;
        DELIVERED.fetch_add(1, Ordering::Relaxed);
    }
}

fn idempotency_key(headers: &HeaderMap) -> &str {
    headers["idempotency-key"].to_str().unwrap()
}

async fn delivered() -> String {
    DELIVERED.load(Ordering::Relaxed).to_string()
}

pub(super) fn with_ordu(node: &Node) -> Router {
    async fn change(State(node): State<Node>, Path(key): Path<String>, all: HeaderMap) -> Answer {
        let call = node.entity::<Order>(key).change(Line::random());
        let call = call.idempotency_key(idempotency_key(&all)).timeout(TIMEOUT);
        Ok(call.await.map_err(failure)?.to_string())
    }
    async fn record(State(node): State<Node>, Path(key): Path<String>, all: HeaderMap) -> Answer {
        let call = node.entity::<RecordedOrder>(key).change(Line::random());
        let call = call.idempotency_key(idempotency_key(&all)).timeout(TIMEOUT);
        Ok(call.await.map_err(failure)?.to_string())
    }
    let router = Router::new().route("/orders/{key}", post(change));
    let router = router.route("/recorded-orders/{key}", post(record));
    router.route("/delivered", get(delivered)).with_state(node.clone())
}

/// The lines have their own table, so a change writes only one of them. One function is one
/// transaction and one round trip. It leaves out the jobs that remove old keys and fire reminders.
const SCHEMA: &str = "
    CREATE TABLE orders (
        key text PRIMARY KEY, revision bigint, total_cents bigint, reminders integer,
        remind_at timestamptz, address text, attributes jsonb
    ) WITH (fillfactor = 80);
    CREATE INDEX ON orders (remind_at);
    CREATE TABLE lines (
        order_key text, place bigint, product bigint, sku text, description text, quantity integer,
        price_cents bigint, PRIMARY KEY (order_key, place)
    ) WITH (fillfactor = 80);
    CREATE TABLE requests (
        order_key text, key text, arguments_hash text, reply bigint, expiry timestamptz,
        PRIMARY KEY (order_key, key)
    );
    CREATE INDEX ON requests (expiry);
    CREATE TABLE outbox (id bigserial PRIMARY KEY, product bigint);
    CREATE TABLE products (id bigint PRIMARY KEY, sales bigint) WITH (fillfactor = 50);

    CREATE FUNCTION change_order(
        this_order text, request text, new_product bigint, new_sku text, new_description text,
        new_quantity integer, new_price bigint, OUT answer bigint
    ) LANGUAGE plpgsql AS $$
    DECLARE
        hash text := md5(concat(new_product, new_sku, new_description, new_quantity, new_price));
    BEGIN
        SELECT reply INTO answer FROM requests
        WHERE order_key = this_order AND key = request AND arguments_hash = hash;
        IF FOUND THEN RETURN; END IF;
        UPDATE orders SET revision = revision + 1, total_cents = total_cents + new_price,
            remind_at = now() + interval '1 hour'
        WHERE key = this_order RETURNING revision INTO answer;
        IF NOT FOUND THEN RETURN; END IF;
        -- A concurrent retry fails here, and is rolled back.
        INSERT INTO requests VALUES (this_order, request, hash, answer, now() + interval '1 day');
        UPDATE lines SET product = new_product, sku = new_sku, description = new_description,
            quantity = new_quantity, price_cents = new_price
        WHERE order_key = this_order AND place = answer % 30;
        INSERT INTO outbox (product) VALUES (new_product);
    END $$";

const CREATE: &str = "
    WITH created AS (INSERT INTO orders VALUES ($1, 0, 0, 0, NULL, $2, $3::text::jsonb))
    INSERT INTO lines SELECT $1, place, 0, $4, $5, 1, 1 FROM generate_series(0, 29) AS place";

/// Moves a batch from the outbox to the products, in one transaction.
const DELIVER: &str = "
    WITH taken AS (
        DELETE FROM outbox WHERE id = ANY (ARRAY(SELECT id FROM outbox ORDER BY id LIMIT 1000))
        RETURNING product
    ), counted AS (
        INSERT INTO products SELECT product, count(*) FROM taken GROUP BY product
        ON CONFLICT (id) DO UPDATE SET sales = products.sales + excluded.sales
    )
    SELECT count(*) FROM taken";

struct ByHand {
    pool: Vec<Arc<(Client, Statement)>>,
    has_messages: Notify,
}

async fn connect(url: &str) -> Client {
    let (client, socket) = tokio_postgres::connect(url, NoTls).await.unwrap();
    tokio::spawn(socket);
    // The plans are made while the tables are empty.
    client.batch_execute("SET enable_seqscan = off").await.unwrap();
    client
}

pub(super) async fn by_hand(url: &str) -> Router {
    let worker = connect(url).await;
    worker.batch_execute(SCHEMA).await.unwrap();
    let mut pool = Vec::new();
    for _ in 0..POOL_SIZE {
        let client = connect(url).await;
        let change = client.prepare("SELECT change_order($1, $2, $3, $4, $5, $6, $7)").await;
        pool.push(Arc::new((client, change.unwrap())));
    }
    let service = Arc::new(ByHand { pool, has_messages: Notify::new() });
    tokio::spawn(deliver(worker, Arc::clone(&service)));
    let router = Router::new().route("/orders/{key}", post(change_by_hand));
    router.route("/delivered", get(delivered)).with_state(service)
}

async fn change_by_hand(
    State(service): State<Arc<ByHand>>,
    Path(key): Path<String>,
    headers: HeaderMap,
) -> String {
    let connection = service.pool.iter().min_by_key(|connection| Arc::strong_count(connection));
    let (client, change) = &*Arc::clone(connection.unwrap());
    let Line { product, sku, description, quantity, price_cents } = Line::random();
    let request = idempotency_key(&headers);
    loop {
        let row = client
            .query_one(
                change,
                &[&key, &request, &product, &sku, &description, &quantity, &price_cents],
            )
            .await;
        if let Some(revision) = row.unwrap().get::<_, Option<i64>>(0) {
            service.has_messages.notify_one();
            return revision.to_string();
        }
        let attributes = serde_json::to_string(&attributes()).unwrap();
        client.execute(CREATE, &[&key, &text(200), &attributes, &sku, &description]).await.unwrap();
    }
}

async fn deliver(client: Client, service: Arc<ByHand>) {
    let statement = client.prepare(DELIVER).await.unwrap();
    loop {
        let count: i64 = client.query_one(&statement, &[]).await.unwrap().get(0);
        DELIVERED.fetch_add(count.cast_unsigned(), Ordering::Relaxed);
        if count < 1_000 {
            service.has_messages.notified().await;
        }
    }
}
