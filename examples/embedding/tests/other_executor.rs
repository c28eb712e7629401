//! All of `ordu` on smol, over real TCP, without a tokio runtime.

use std::error::Error;
use std::time::Duration;

use embedding::greeter::Greeter;
use embedding::ordinary::on_smol;
use embedding::random_seed;
use ordu::Secret;

/// Sized for a machine that stalls.
const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn child_answers_a_peer_and_moves_with_its_state() -> Result<(), Box<dyn Error>> {
    let secret = Secret::from_bytes(random_seed())?;
    let builder = async |name| -> Result<_, Box<dyn Error>> {
        let builder = on_smol(name, "127.0.0.1:0".parse()?, secret.clone()).await?;
        Ok(builder.child::<Greeter>(()).failure_timeout(TIMEOUT))
    };
    smol::block_on(async {
        let a = builder("a").await?.start().await?;
        a.supervisor().ensure::<Greeter>("ada", ()).await?;
        let b = builder("b").await?.seeds([a.local_addr()]).start().await?;
        b.wait_converged().timeout(TIMEOUT).await?;
        for node in [&a, &b] {
            let ada = node.supervisor().get::<Greeter>("ada");
            ada.greet(node.id().to_string()).timeout(TIMEOUT).await?;
        }

        a.leave().await?;
        let ada = b.supervisor().get::<Greeter>("ada");
        let state = ada.greet("c".to_owned()).timeout(TIMEOUT).await?;
        assert_eq!(Vec::from_iter(state.visited), ["a", "b"]);
        assert_eq!(Vec::from_iter(state.guests), ["a", "b", "c"]);
        Ok(())
    })
}
