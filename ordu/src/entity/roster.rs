//! Decides which entities of a shard run, wait or go to sleep. It has no I/O.
//!
//! An entity `E` has a task only while it has jobs `J`. That task owns it meanwhile.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use ordu_core::{Map, Time};

use crate::store::Key;

pub(super) struct Roster<E, J> {
    busy: Map<Key, VecDeque<(u64, J)>>,
    /// Each entity with the end of its last job, and its size.
    idle: BTreeMap<Key, (E, Time, usize)>,
    by_age: BTreeSet<(Time, Key)>,
    idle_bytes: usize,
    queued: usize,
    arrivals: u64,
}

impl<E, J> Roster<E, J> {
    pub(super) fn new() -> Self {
        let (busy, idle, by_age) = Default::default();
        Self { busy, idle, by_age, idle_bytes: 0, queued: 0, arrivals: 0 }
    }

    /// Queues a job. If the entity needs a task now, returns it, or `Some(None)` if it sleeps.
    pub(super) fn push(&mut self, key: &Key, job: J) -> Option<Option<E>> {
        (self.queued, self.arrivals) = (self.queued + 1, self.arrivals + 1);
        if let Some(jobs) = self.busy.get_mut(key) {
            jobs.push_back((self.arrivals, job));
            return None;
        }
        self.busy.insert(key.clone(), [(self.arrivals, job)].into());
        Some(self.idle.remove_entry(key).map(|(key, (entity, since, bytes))| {
            self.by_age.remove(&(since, key));
            self.idle_bytes -= bytes;
            entity
        }))
    }

    /// Takes the next job of an entity, with its number among the [arrivals](Self::arrivals).
    pub(super) fn pop(&mut self, key: &Key) -> Option<(u64, J)> {
        self.busy.get_mut(key)?.pop_front().inspect(|_| self.queued -= 1)
    }

    /// Ends the task of an entity without jobs. It stays awake if `entity` has it and its size.
    pub(super) fn park(&mut self, now: Time, key: &Key, entity: Option<(E, usize)>) {
        self.busy.remove(key);
        if let Some((entity, bytes)) = entity {
            self.idle.insert(key.clone(), (entity, now, bytes));
            self.by_age.insert((now, key.clone()));
            self.idle_bytes += bytes;
        }
    }

    /// Returns the least recently used entity, if it has been idle too long or memory is short.
    pub(super) fn sleepiest(&self, is_old: impl Fn(Time) -> bool, bytes_max: usize) -> Option<Key> {
        let (since, key) = self.by_age.first()?;
        (is_old(*since) || bytes_max < self.idle_bytes).then(|| key.clone())
    }

    pub(super) fn withdraw(&mut self, select: fn(&J) -> bool) -> Vec<J> {
        let mut all = Vec::new();
        for jobs in self.busy.values_mut() {
            let selected: VecDeque<_>;
            (selected, *jobs) = jobs.drain(..).partition(|(_, job)| select(job));
            all.extend(selected.into_iter().map(|(_, job)| job));
        }
        self.queued -= all.len();
        all
    }

    pub(super) fn arrivals(&self) -> u64 {
        self.arrivals
    }

    pub(super) fn jobs_of(&self, key: &Key) -> usize {
        self.busy.get(key).map_or(0, VecDeque::len)
    }

    /// Returns the number of jobs that wait or run.
    pub(super) fn load(&self) -> usize {
        self.queued + self.busy.len()
    }

    /// Returns the number of entities in memory, and the size of the idle ones.
    pub(super) fn size(&self) -> (usize, usize) {
        (self.busy.len() + self.idle.len(), self.idle_bytes)
    }
}
