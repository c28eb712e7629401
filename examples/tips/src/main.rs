//! Runs one node: `tips NAME ADDRESS PAYMENTS_URL`.

use std::error::Error;

use ordu::Node;
use tips::{Jar, Payments};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let [name, address, payments] = &Vec::from_iter(std::env::args().skip(1))[..] else {
        return Err("pass a name, an address such as 127.0.0.1:8080, and the payment API".into());
    };
    let node = Node::builder(name).child::<Jar>(Payments::new(payments)).start().await?;
    tips::serve(node, address).await
}
