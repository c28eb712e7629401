//! One [`StoreClient`] for each server of the store, so that an unhealthy server holds up only its
//! own shards.
//!
//! Most stores have a single server, number 0. When a shard's data moves, its waiting requests stay
//! in their queue. That is safe, because the store routes each request itself.

use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use ordu_core::Time;

use crate::commits::store_client::StoreClient;
use crate::interface::Config;
use crate::store::Shard;

pub(crate) struct ServerQueues {
    /// Never empty.
    clients: Vec<StoreClient>,
    /// The index of the client of each shard number. It is empty unless the store is partitioned.
    by_number: Vec<usize>,
    seed: u64,
}

impl ServerQueues {
    pub(crate) fn new(seed: u64, config: &Config) -> Self {
        Self {
            clients: alloc::vec![StoreClient::new(0, seed, config)],
            by_number: Vec::new(),
            seed,
        }
    }

    /// Updates the routing table. `servers` lists the server of each shard number.
    pub(crate) fn assign(&mut self, servers: &[u32], config: &Config) {
        self.by_number = servers.iter().map(|server| self.index_of(*server, config)).collect();
    }

    fn index_of(&mut self, server: u32, config: &Config) -> usize {
        self.clients.iter().position(|client| client.server() == server).unwrap_or_else(|| {
            let mut client = StoreClient::new(server, self.seed ^ u64::from(server), config);
            client.set_full(self.clients[0].is_full());
            self.clients.push(client);
            self.clients.len() - 1
        })
    }

    pub(crate) fn is_partitioned(&self) -> bool {
        !self.by_number.is_empty()
    }

    pub(crate) fn client_of(&mut self, shard: &Shard) -> &mut StoreClient {
        &mut self.clients[self.by_number.get(shard.number() as usize).copied().unwrap_or(0)]
    }

    pub(crate) fn clients_mut(&mut self) -> impl Iterator<Item = &mut StoreClient> {
        self.clients.iter_mut()
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.clients.iter().any(StoreClient::is_busy)
    }

    pub(crate) fn ready_at(&self) -> impl Iterator<Item = Time> {
        self.clients.iter().flat_map(StoreClient::ready_at)
    }

    /// Returns the smallest delay among the servers that have pending requests.
    pub(crate) fn delay(&self, now: Time) -> Duration {
        self.clients.iter().filter_map(|client| client.delay(now)).min().unwrap_or_default()
    }

    pub(crate) fn overdue(&self, now: Time) -> Vec<(u32, usize)> {
        self.clients.iter().map(|client| (client.server(), client.overdue(now))).collect()
    }

    pub(crate) fn last_error(&self, now: Time) -> Option<String> {
        self.clients.iter().find_map(|client| client.last_error(now))
    }
}
