//! The settings of a console.

use std::net::SocketAddr;
use std::sync::Arc;
use std::{fmt, io};

use axum::Router;
use ordu::Node;
use tokio::net::{TcpListener, ToSocketAddrs};

use crate::access::Access;
use crate::live::Live;
use crate::rights::Rights;
use crate::routes;
use crate::server::Server;
use crate::source::Source;

/// The minimum length of a token. The console does not limit the rate of guesses.
const TOKEN_BYTES_MIN: usize = 16;

/// The probes, the metrics, the JSON API and the web page of one node.
///
/// The probes and the files of the page are open to all clients. All other routes need the
/// [token](Self::token), if there is one. By default, a client can only view the cluster, which
/// includes the states of children that allow inspection. Grant further rights to let it
/// [operate the cluster](Self::allow_actions), [read entities](Self::allow_entity_reads) or
/// [change them](Self::allow_entity_changes).
///
/// Clones can have other tokens and other rights.
#[derive(Clone)]
#[must_use = "a console serves nothing before `serve` or `router`"]
pub struct Console {
    source: Arc<dyn Source>,
    token: Option<String>,
    needs_token: bool,
    hosts: Vec<String>,
    /// The source again, if it has entities.
    live: Option<Arc<Live>>,
    rights: Rights,
}

impl Console {
    /// Returns the console of `node`. From now on, a task records the events of the cluster. The
    /// task ends when the node stops, or when the console and its routers are dropped.
    ///
    /// # Panics
    ///
    /// Panics outside a tokio runtime.
    pub fn new(node: Node) -> Self {
        let live = Live::start(node);
        Self { live: Some(Arc::clone(&live)), ..Self::with_source(live) }
    }

    /// Returns the console of another source, such as a simulation.
    pub fn with_source(source: Arc<dyn Source>) -> Self {
        Self {
            source,
            token: None,
            needs_token: true,
            hosts: Vec::new(),
            live: None,
            rights: Rights::default(),
        }
    }

    /// Requires the header `Authorization: Bearer TOKEN`. The token must have at least 16 visible
    /// ASCII characters, and should be random.
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.token = Some(token.into());
        self
    }

    /// States that the [router](Self::router) needs no token, because the program authenticates
    /// all requests or listens only on loopback. Has no effect if a token is set.
    pub fn without_token(mut self) -> Self {
        self.needs_token = false;
        self
    }

    /// Accepts requests for the host `name`, which has no port. Without a token, a console accepts
    /// only these names, `localhost` and IP addresses. This prevents DNS rebinding.
    pub fn allow_host(mut self, name: impl Into<String>) -> Self {
        self.hosts.push(name.into());
        self
    }

    /// Lets clients operate the cluster with any [`Action`](crate::model::Action), for example
    /// restart a child, drain a member, or accept that the store has lost writes. For a replay, it
    /// lets them [control](crate::model::Control) the time.
    pub fn allow_actions(mut self) -> Self {
        self.rights.actions = true;
        self
    }

    /// Returns the routes, which work under any prefix. Mount them with [`Router::nest_service`] or
    /// [`Router::merge`].
    ///
    /// # Errors
    ///
    /// Fails if the token is invalid. Also fails if neither [`token`](Self::token) nor
    /// [`without_token`](Self::without_token) was called, because a router does not know which
    /// clients can reach it.
    pub fn router(self) -> Result<Router, ConsoleError> {
        let is_valid = |token: &str| {
            TOKEN_BYTES_MIN <= token.len() && token.bytes().all(|byte| byte.is_ascii_graphic())
        };
        let access = match self.token {
            Some(token) if is_valid(&token) => Access::Token(token),
            Some(_) => return Err(ConsoleError::InvalidToken),
            None if self.needs_token => return Err(ConsoleError::NoToken),
            None => Access::SameSite(self.hosts),
        };
        #[cfg(feature = "entities")]
        let entity_routes = crate::entities::router(self.live, self.rights);
        #[cfg(not(feature = "entities"))]
        let entity_routes = Router::new();
        Ok(routes::router(self.source, access, self.rights, entity_routes))
    }

    /// Serves the console on `address` over plain HTTP, in a task that runs until [`Server::stop`].
    /// With port 0, the system chooses a port.
    ///
    /// The server closes a connection that sends no request for 10 s. It keeps at most 128
    /// connections: a further one replaces the oldest one that is not a stream.
    ///
    /// # Errors
    ///
    /// Fails if the address cannot be used, or if the token is invalid. Also fails if there is no
    /// token, and the address is not on loopback.
    pub async fn serve(self, address: impl ToSocketAddrs) -> Result<Server, ConsoleError> {
        let listener = TcpListener::bind(address).await.map_err(ConsoleError::Listen)?;
        let address = listener.local_addr().map_err(ConsoleError::Listen)?;
        if self.token.is_none() && !address.ip().is_loopback() {
            return Err(ConsoleError::NotLoopback { address });
        }
        Ok(Server::start(listener, address, self.without_token().router()?))
    }
}

#[cfg(feature = "entities")]
impl Console {
    /// Lets clients list the keys of entities, and read their states, entries, timers, messages and
    /// jobs. These often hold personal data.
    pub fn allow_entity_reads(mut self) -> Self {
        self.rights.entity_reads = true;
        self
    }

    /// Lets clients call the public methods of entities, replace states, pause and repair their
    /// stored calls, delete them, and import them. A repair can change the arguments of any stored
    /// call, even of a private method. The reply of a call also needs
    /// [the right to read](Self::allow_entity_reads).
    ///
    /// Each change is a warning with the target `ordu::audit` in the log, without its values.
    pub fn allow_entity_changes(mut self) -> Self {
        self.rights.entity_changes = true;
        self
    }

    /// Lets an import set timers that run private methods, as the exports of most kinds have them.
    /// **A client can then run any method on a new entity.** It also needs
    /// [the right to change](Self::allow_entity_changes).
    pub fn allow_private_timers(mut self) -> Self {
        self.rights.private_timers = true;
        self
    }
}

impl fmt::Debug for Console {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Console").field("has_token", &self.token.is_some()).finish_non_exhaustive()
    }
}

/// Why a console cannot be served. The node is not affected.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConsoleError {
    /// The router would be open to all clients that reach the program.
    #[error("the console has no token; set one, or call `without_token` if it is protected")]
    NoToken,
    /// The token is too short, or does not fit into a header.
    #[error(
        "the token must have at least {TOKEN_BYTES_MIN} visible ASCII characters, and no others"
    )]
    InvalidToken,
    /// The server would be open to the network.
    #[error("the console has no token, so it cannot listen on {address}; set one, or use loopback")]
    NotLoopback {
        /// The configured address, which other machines can reach.
        address: SocketAddr,
    },
    /// The address is in use, or does not belong to this machine.
    #[error("the console cannot listen on its address")]
    Listen(#[source] io::Error),
}
