//! What is late when a machine boots: its network, or the answer of its discovery.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use madsim::time::{Instant, sleep};
use ordu::config::{DiscoverError, Discovery};
use ordu_core::Address;

use crate::harness::{below, one_of, up_to};

/// Returns a delay that is often zero, and can be several times the failure timeout.
pub(super) fn draw_delay() -> Duration {
    one_of(&[Duration::ZERO, up_to(10_000)])
}

/// A discovery that hangs or fails for a while, and then works.
pub(super) struct LateDiscovery<F> {
    find: F,
    works_from: Instant,
    hangs: bool,
    has_answered: Arc<AtomicBool>,
}

impl<F> LateDiscovery<F> {
    pub(super) fn draw(find: F, has_answered: Arc<AtomicBool>) -> Self {
        Self { find, works_from: Instant::now() + draw_delay(), hangs: below(2) == 0, has_answered }
    }
}

#[async_trait]
impl<F: Fn() -> Vec<Address> + Send + Sync + 'static> Discovery for LateDiscovery<F> {
    async fn discover(&self) -> Result<Vec<Address>, DiscoverError> {
        let delay = self.works_from.saturating_duration_since(Instant::now());
        if !delay.is_zero() && !self.hangs {
            return Err("the name server is not up yet".into());
        }
        sleep(delay).await;
        self.has_answered.store(true, Ordering::Relaxed);
        Ok((self.find)())
    }

    fn interval(&self) -> Duration {
        Duration::from_secs(2)
    }
}
