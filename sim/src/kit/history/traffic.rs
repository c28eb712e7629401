//! The records of what users see of a service: connections, subscriptions and publications.

use std::io::ErrorKind;

use ordu_core::{Blob, Name, Scope};

use crate::base::host::Host;
use crate::kit::history::{Caller, Change, Source, Tick};
use crate::shell::sockets::Traffic;

pub(in crate::kit) type Group = (Scope, Name);

/// Each list is sorted by start time.
#[derive(Default)]
pub(in crate::kit) struct TrafficRecords {
    pub(in crate::kit) users: Vec<UserRecord>,
    pub(in crate::kit) connections: Vec<ConnectionRecord>,
    /// The attempts to reach a host that does not exist, each with the client and the host.
    pub(in crate::kit) misses: Vec<(Tick, String, String)>,
    pub(in crate::kit) subscriptions: Vec<SubscriptionRecord>,
    pub(in crate::kit) publications: Vec<PublicationRecord>,
    pub(in crate::kit) mock_effects: Vec<MockEffect>,
}

/// The machine of a user.
pub(in crate::kit) struct UserRecord {
    pub(in crate::kit) name: String,
    /// The users of one call of `Simulation::users` have the same number.
    pub(in crate::kit) code: usize,
    pub(in crate::kit) last_error: Option<(Tick, String)>,
}

/// A connection as its client sees it. The three texts are names of machines, and a port.
pub(in crate::kit) struct ConnectionRecord {
    pub(in crate::kit) began: Tick,
    pub(in crate::kit) client: String,
    pub(in crate::kit) address: String,
    pub(in crate::kit) server: String,
    pub(in crate::kit) is_established: bool,
    pub(in crate::kit) last_bytes: Option<Tick>,
    /// When bytes have arrived that answer no request.
    pub(in crate::kit) pushes: Vec<Tick>,
    pub(in crate::kit) ended: Option<(Tick, Option<ErrorKind>)>,
}

pub(in crate::kit) struct SubscriptionRecord {
    pub(in crate::kit) began: Tick,
    pub(in crate::kit) host: Host,
    pub(in crate::kit) source: Option<Source>,
    pub(in crate::kit) group: Group,
    /// When it has yielded, and whether that was a gap.
    pub(in crate::kit) yields: Vec<(Tick, bool)>,
    pub(in crate::kit) ended: Option<Tick>,
}

pub(in crate::kit) struct PublicationRecord {
    pub(in crate::kit) at: Tick,
    pub(in crate::kit) host: Host,
    pub(in crate::kit) caller: Caller,
    pub(in crate::kit) source: Option<Source>,
    pub(in crate::kit) group: Group,
    pub(in crate::kit) value: Blob,
    pub(in crate::kit) members: usize,
    pub(in crate::kit) unreachable: usize,
}

/// A change that a mock server has made to its fake.
pub(in crate::kit) struct MockEffect {
    pub(in crate::kit) at: Tick,
    /// The machine that has sent the request, if the simulation can tell.
    pub(in crate::kit) requester: Option<String>,
    pub(in crate::kit) service: String,
    pub(in crate::kit) what: String,
    pub(in crate::kit) change: Change,
}

impl TrafficRecords {
    pub(in crate::kit) fn add(&mut self, now: Tick, traffic: Traffic) {
        match traffic {
            Traffic::Connects { client, address, server } => {
                self.connections.push(ConnectionRecord {
                    began: now,
                    client,
                    address,
                    server,
                    is_established: false,
                    last_bytes: None,
                    pushes: Vec::new(),
                    ended: None,
                });
            }
            Traffic::Opens(connection) => self.update(connection, |it| it.is_established = true),
            Traffic::Serves { connection, is_push } => self.update(connection, |it| {
                it.last_bytes = Some(now);
                it.pushes.extend(is_push.then_some(now));
            }),
            Traffic::Ends { connection, error } => {
                self.update(connection, |it| _ = it.ended.get_or_insert((now, error)));
            }
            Traffic::Misses { client, host } => self.misses.push((now, client, host)),
        }
    }

    /// The sockets outlive the history, which then has no such record.
    fn update(&mut self, connection: usize, update: impl FnOnce(&mut ConnectionRecord)) {
        if let Some(record) = self.connections.get_mut(connection) {
            update(record);
        }
    }

    /// Returns the user on the machine `name`, as a report names it.
    pub(in crate::kit) fn user(&self, name: &str) -> Option<String> {
        self.users.iter().find(|user| user.name == name).map(UserRecord::describe)
    }
}

impl UserRecord {
    pub(in crate::kit) fn describe(&self) -> String {
        format!("user {}", self.name)
    }
}

impl ConnectionRecord {
    /// Returns the address, and the node behind it if it is that of a load balancer.
    pub(in crate::kit) fn target(&self) -> String {
        let Self { address, server, .. } = self;
        let is_direct = address.rsplit_once(':').is_some_and(|(host, _)| host == server);
        if is_direct { address.clone() } else { format!("{address} ({server})") }
    }
}

impl MockEffect {
    pub(in crate::kit) fn describe(&self) -> String {
        let Self { service, what, requester, .. } = self;
        let from = requester.as_ref().map(|name| format!(" for {name}")).unwrap_or_default();
        format!("a mock changes {service}{from}: {what}")
    }
}

pub(in crate::kit) fn show_group((_, name): &Group) -> String {
    format!("group {name}")
}
