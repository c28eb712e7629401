//! The settings of a console.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::{fmt, io};

use axum::Router;
use ordu::Node;
use tokio::net::{TcpListener, ToSocketAddrs};

use crate::access::{AccessLevel, Holder};
use crate::guard::Guard;
use crate::live::Live;
use crate::routes;
use crate::server::Server;

/// The minimum length of a token. The console does not limit the rate of guesses.
const TOKEN_BYTES_MIN: usize = 16;
const NAME_BYTES_MAX: usize = 64;

/// The probes, the metrics, the JSON API and the web page of one node.
///
/// The probes and the files of the page are open to all clients. All other routes need a
/// [token](Self::token) with the right [`AccessLevel`].
#[derive(Clone)]
#[must_use = "a console serves nothing before `serve` or `router`"]
pub struct Console {
    live: Arc<Live>,
    tokens: Vec<(Holder, String)>,
    /// The access of all clients if there are no tokens.
    anonymous: Option<AccessLevel>,
    hosts: Vec<String>,
    allows_private_timers: bool,
}

impl Console {
    /// Returns the console of `node`. From now on, a task asks the members for their faults every
    /// few seconds. It ends when the node stops, or when the console and its routers are dropped.
    ///
    /// # Panics
    ///
    /// Panics outside a tokio runtime.
    pub fn new(node: Node) -> Self {
        Self {
            live: Live::start(node),
            tokens: Vec::new(),
            anonymous: None,
            hosts: Vec::new(),
            allows_private_timers: false,
        }
    }

    /// Grants `access` to requests with the header `Authorization: Bearer TOKEN`. Call it once for
    /// each token. A token must have at least 16 visible ASCII characters, and should be random.
    ///
    /// The timeline, the histories of entities and the audit log record `name`, so give each
    /// person and each service a token of their own. Two tokens can share a name, as during a
    /// rotation.
    pub fn token(mut self, name: &str, access: AccessLevel, token: impl Into<String>) -> Self {
        self.tokens.push((Holder { name: name.into(), access }, token.into()));
        self
    }

    /// Grants `access` to every client, because your program authenticates all requests itself or
    /// listens only on loopback. Has no effect if any token is set.
    pub fn without_token(mut self, access: AccessLevel) -> Self {
        self.anonymous = Some(access);
        self
    }

    /// Accepts requests for the host `name`, which has no port. Without a token, a console accepts
    /// only these names, `localhost` and IP addresses. This prevents DNS rebinding.
    pub fn allow_host(mut self, name: impl Into<String>) -> Self {
        self.hosts.push(name.into());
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
        let mut seen = BTreeSet::new();
        for (Holder { name, .. }, token) in &self.tokens {
            // The name is shown to all readers, so it must not be the token in the wrong place.
            let is_token = self.tokens.iter().any(|(_, token)| **token == **name);
            if name.is_empty() || NAME_BYTES_MAX < name.len() || is_token {
                return Err(ConsoleError::InvalidToken);
            }
            let fits_header = token.bytes().all(|byte| byte.is_ascii_graphic());
            // A token with two access levels would silently get the wrong one.
            if token.len() < TOKEN_BYTES_MIN || !fits_header || !seen.insert(token) {
                return Err(ConsoleError::InvalidToken);
            }
        }
        let guard = if self.tokens.is_empty() {
            let access = self.anonymous.ok_or(ConsoleError::NoToken)?;
            Guard::SameSite { access, hosts: self.hosts }
        } else {
            Guard::Tokens(self.tokens)
        };
        #[cfg(feature = "entities")]
        let entity_routes =
            crate::entities::router(Arc::clone(&self.live), self.allows_private_timers);
        #[cfg(not(feature = "entities"))]
        let entity_routes = Router::new();
        Ok(routes::router(self.live, guard, entity_routes))
    }

    /// Serves the console on `address` over plain HTTP, in a task that runs until [`Server::stop`].
    /// With port 0, the system chooses a port. Unless you have set a [token](Self::token) or called
    /// [`without_token`](Self::without_token), clients have [`AccessLevel::Monitor`].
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
        if self.tokens.is_empty() && !address.ip().is_loopback() {
            return Err(ConsoleError::NotLoopback { address });
        }
        let access = self.anonymous.unwrap_or(AccessLevel::Monitor);
        Ok(Server::start(listener, address, self.without_token(access).router()?))
    }
}

#[cfg(feature = "entities")]
impl Console {
    /// Lets an import set timers that run private methods, as the exports of most kinds have them.
    /// **An [operator](AccessLevel::Operator) can then run any method on a new entity.**
    pub fn allow_private_timers(mut self) -> Self {
        self.allows_private_timers = true;
        self
    }
}

impl fmt::Debug for Console {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Console").field("tokens", &self.tokens.len()).finish_non_exhaustive()
    }
}

/// Why a console cannot be served. The node is not affected.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConsoleError {
    /// The router would be open to all clients that reach the program.
    #[error("the console has no token; set one, or call `without_token` if it is protected")]
    NoToken,
    /// A token is too short, does not fit into a header, was given twice, or has no usable name.
    #[error(
        "each token must be unique, and consist of at least {TOKEN_BYTES_MIN} visible ASCII \
         characters; its name must be another text of 1 to {NAME_BYTES_MAX} bytes"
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
