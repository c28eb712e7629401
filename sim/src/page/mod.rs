//! Replays the flight dumps of real or simulated nodes in the web console.

mod incident;
mod player;
mod tape;

use std::convert::Infallible;
use std::error::Error;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::{fmt, io};

use ordu_console::convert::ScopeNames;
use ordu_console::{AccessLevel, Console};
use ordu_core::Scope;

use crate::page::incident::Incident;
use crate::page::player::{Playback, Player};
use crate::page::tape::ScopeUse;

/// A cluster that a browser can show at any moment of its run.
pub struct Page(Player);

/// Why a page cannot be shown.
#[derive(Debug, thiserror::Error)]
#[error("cannot show the page: {0}")]
pub struct PageError(String);

impl Page {
    /// Returns the replay of the flight dumps in `files`. Dumps contain only hashes of the names of
    /// `supervisors` and `registries`.
    ///
    /// # Errors
    ///
    /// Fails if `files` is empty, if a dump cannot be replayed, or if one of the given names
    /// appears in no dump.
    pub fn open(
        files: &[PathBuf],
        supervisors: &[String],
        registries: &[String],
    ) -> Result<Self, PageError> {
        let incident = Incident::load(files).map_err(PageError)?;
        let checked = |what: &str, names: &[String], used_as: fn(Scope) -> ScopeUse| {
            let is_unknown = |name: &&String| {
                *name != "default" && !incident.mentions(used_as(Scope::named(name)))
            };
            match names.iter().find(is_unknown) {
                Some(name) => Err(PageError(format!(
                    "no dump contains the {what} {name:?}; correct or omit --{what}"
                ))),
                None => Ok([names, &["default".to_owned()]].concat()),
            }
        };
        let supervisors = checked("supervisor", supervisors, ScopeUse::Supervisor)?;
        let registries = checked("registry", registries, ScopeUse::Registry)?;
        Ok(Self(Player::new(incident, ScopeNames::new(supervisors, registries))))
    }

    /// Returns the replay of a failed run of the kit, which begins at the true time `zero`.
    #[cfg(feature = "madsim")]
    pub(crate) fn of_run(
        dumps: Vec<ordu_core::flight::Dump>,
        zero: ordu_core::Time,
        story: Vec<(ordu_core::Time, String)>,
        violation: &crate::base::verdict::Violation,
    ) -> Result<Self, PageError> {
        let incident = Incident::of_run(dumps, zero, story, violation).map_err(PageError)?;
        let scopes = ScopeNames::new(["default", "shards"], ["default"]);
        Ok(Self(Player::new(incident, scopes)))
    }

    /// Serves the page until the program ends, on `address` or else on a free port of loopback.
    /// Calls `announce` with its URL.
    ///
    /// # Errors
    ///
    /// Fails if the address is in use or is not a loopback address, or if `announce` fails.
    pub fn serve(
        self,
        address: Option<SocketAddr>,
        announce: impl FnOnce(&str) -> io::Result<()>,
    ) -> Result<Infallible, PageError> {
        let address = address.unwrap_or_else(|| (Ipv4Addr::LOCALHOST, 0).into());
        if !address.ip().is_loopback() {
            return Err(PageError("it has no token, so it needs a loopback address".to_owned()));
        }
        let failed = |error: &dyn Error| {
            let cause = error.source().map(|cause| format!(": {cause}")).unwrap_or_default();
            PageError(format!("{error}{cause}"))
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.map_err(|error| failed(&error))?.block_on(async {
            let playback = Arc::new(Playback::new(self.0));
            let server = Console::with_source(playback.clone())
                .without_token(AccessLevel::Operator)
                .serve(address)
                .await;
            let server = server.map_err(|error| failed(&error))?;
            announce(&server.url()).map_err(|error| failed(&error))?;
            Ok(playback.run().await)
        })
    }
}

impl fmt::Debug for Page {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Page").finish_non_exhaustive()
    }
}
