//! All of `ordu` on smol. It takes the same arguments as the example `threads`, and can join its
//! cluster:
//!
//! ```text
//! $ cargo run -p embedding --example ordinary -- c 127.0.0.1:4003 127.0.0.1:4001
//! ```

#![allow(clippy::print_stdout, reason = "the example prints replies")]

use std::error::Error;
use std::time::Duration;

use embedding::greeter::Greeter;
use embedding::ordinary::on_smol;
use ordu::{Node, Secret};

fn main() -> Result<(), Box<dyn Error>> {
    let words = Vec::from_iter(std::env::args().skip(1));
    let [name, address, seeds @ ..] = &words[..] else {
        return Err("the arguments are: NAME ADDRESS [SEED]...".into());
    };
    smol::block_on(async {
        let builder = on_smol(name, address.parse()?, Secret::from_env("ORDU_SECRET")?).await?;
        let node = builder.child::<Greeter>(()).seeds(seeds).start().await?;
        println!("listening {}", node.local_addr());
        node.wait_ready().await?;
        loop {
            for greeter in ["ada", "grace", "edsger"] {
                match greet(&node, greeter).await {
                    Ok(Greeter { node, visited, .. }) => {
                        println!("{greeter}: hello from {node}, I have been on {visited:?}");
                    }
                    Err(error) => println!("{greeter}: {error}"),
                }
            }
            smol::Timer::after(Duration::from_secs(1)).await;
        }
    })
}

async fn greet(node: &Node, name: &str) -> Result<Greeter, Box<dyn Error>> {
    let greeter = node.supervisor().ensure::<Greeter>(name, ()).await?;
    Ok(greeter.greet("you".to_owned()).await?)
}
