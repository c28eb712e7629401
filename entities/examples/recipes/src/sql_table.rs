//! Keeps a copy of each order in a table of your own SQL database, for reports and searches.
//!
//! Ordu finds an entity by its key, and has no query language. So after each change, the order
//! starts a job that writes its whole row, and is retried until the database has taken it. Each row
//! has a version, so that a write which arrives late cannot replace a newer one. The program uses
//! SQLite, so that it runs without a server. The same statements work in PostgreSQL.
//!
//! The table lags behind the orders, so use it to find them, and let each order decide for itself
//! what may happen to it. To delete an order, first publish a row that is marked as deleted. If you
//! removed the row instead, a late write could bring it back. Don't use its key again, because the
//! new order's versions would start at 1.
//!
//! ```sh
//! cargo run -p entity-recipes -- sql-table
//! ```
//!
//! ```text
//! ann: 1000 cents
//! bob: 450 cents
//! ```

use std::error::Error;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use ordu::store::MemoryStore;
use ordu::{Job, JobResult, Node, Turn};
use rusqlite::Connection;
use serde::{Deserialize, Serialize};

const SCHEMA: &str = "
    CREATE TABLE orders (id TEXT PRIMARY KEY, version BIGINT, customer TEXT, cents BIGINT);
    CREATE INDEX orders_by_customer ON orders (customer)";

/// The condition makes the database ignore a write that is repeated, or that arrives late.
const UPSERT: &str = "
    INSERT INTO orders VALUES ($1, $2, $3, $4) ON CONFLICT (id) DO UPDATE
    SET version = excluded.version, customer = excluded.customer, cents = excluded.cents
    WHERE orders.version < excluded.version";

const REPORT: &str = "SELECT customer, SUM(cents) FROM orders GROUP BY customer ORDER BY customer";

type BoxError = Box<dyn Error + Send + Sync>;

/// The id, the version, the customer and the cents.
type Row = (String, i64, String, i64);

#[async_trait]
trait Table: Send + Sync {
    async fn upsert(&self, row: Row) -> Result<(), BoxError>;
}

#[derive(Default, Serialize, Deserialize)]
struct Order {
    customer: String,
    cents: i64,
    version: i64,
}

#[ordu::entity(kind = "order", env = Arc<dyn Table>)]
impl Order {
    fn add(&mut self, customer: String, cents: i64, cx: &mut Turn<Self>) {
        self.customer = customer;
        self.cents += cents;
        self.publish(cx);
    }

    /// Call this after each change. The job commits with the turn, so no crash can lose it.
    ///
    /// To fill a new table or column, make this method `pub(crate)`, and call it for every order
    /// with `ordu repair order publish`.
    fn publish(&mut self, cx: &mut Turn<Self>) {
        self.version += 1;
        let row = (cx.key().to_text(), self.version, self.customer.clone(), self.cents);
        // The new job replaces one that is still waiting, so an outage builds up no backlog.
        cx.cancel_job("write row");
        cx.start_job("write row", cx.handle().write_row(row), None);
    }

    #[ordu(job)]
    async fn write_row(row: Row, job: &Job<Self>) -> JobResult<()> {
        Ok(job.env().upsert(row).await?)
    }
}

/// Stands for your connection pool.
struct Sqlite(Mutex<Connection>);

impl Sqlite {
    fn open() -> rusqlite::Result<Self> {
        let connection = Connection::open_in_memory()?;
        connection.execute_batch(SCHEMA)?;
        Ok(Self(Mutex::new(connection)))
    }

    fn revenue_by_customer(&self) -> rusqlite::Result<Vec<(String, i64)>> {
        let connection = self.0.lock().expect("no holder panics");
        connection.prepare(REPORT)?.query_map((), |row| row.try_into())?.collect()
    }
}

#[async_trait]
impl Table for Sqlite {
    async fn upsert(&self, row: Row) -> Result<(), BoxError> {
        self.0.lock().expect("no holder panics").execute(UPSERT, row)?;
        Ok(())
    }
}

#[tokio::main]
pub(crate) async fn main() -> Result<(), Box<dyn Error>> {
    let database = Arc::new(Sqlite::open()?);
    let builder = Node::builder("a").store(MemoryStore::new());
    let node = builder.entity::<Order>(database.clone()).start().await?;
    for (order, customer, cents) in [("1", "ann", 900), ("2", "bob", 450), ("1", "ann", 100)] {
        node.entity::<Order>(order).add(customer.into(), cents).await?;
    }
    // The table follows a moment later.
    while database.revenue_by_customer()?.iter().map(|(_, cents)| cents).sum::<i64>() < 1_450 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    for (customer, cents) in database.revenue_by_customer()? {
        println!("{customer}: {cents} cents");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use ordu_sim::{Client, Fake, Moment, Simulation, equal, eventually};

    use super::*;

    /// The rows in the order in which they reach the database.
    #[derive(Clone, Default, PartialEq)]
    struct Arrivals(Vec<Row>);

    #[async_trait]
    impl Table for Fake<Arrivals> {
        async fn upsert(&self, row: Row) -> Result<(), BoxError> {
            let what = format!("write {row:?}");
            let arrive = move |Arrivals(rows): &mut Arrivals| {
                if !rows.contains(&row) {
                    rows.push(row);
                }
            };
            Ok(self.call(what, arrive).await?)
        }
    }

    /// Each customer has one order.
    async fn buy(client: Client) -> Result<(), Box<dyn Error>> {
        let customer = format!("customer-{}", client.below(4));
        let order = client.node().entity::<Order>(&customer);
        order.add(customer.clone(), 1).await?;
        Ok(order.add(customer, 100).await?)
    }

    fn table_agrees(moment: &Moment<'_>) -> Result<(), String> {
        let database = Sqlite::open().unwrap();
        for row in moment.fake::<Arrivals>().0 {
            database.upsert(row).now_or_never().unwrap().unwrap();
        }
        let orders = moment.entities::<Order>().into_values();
        let expected = Vec::from_iter(orders.map(|order| (order.customer, order.cents)));
        equal(database.revenue_by_customer().unwrap(), expected)
    }

    /// To see this test catch a bug, remove the `WHERE` line from `UPSERT`. A late write then
    /// leaves an old amount in the table, and "the table agrees" fails.
    #[test]
    fn table_ends_up_with_the_last_state_of_each_order() {
        Simulation::new(3)
            .entity::<Order>(|testbed| Arc::new(testbed.fake::<Arrivals>()))
            .client(Duration::from_secs(2), buy)
            .expect(eventually("the table agrees", table_agrees))
            .duration(Duration::from_secs(30))
            .seeds(16)
            .run();
    }
}
