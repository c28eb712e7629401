//! `ordu-sim play` and `ordu-sim open`: the page of the console on a simulation or on dumps.

mod game;
mod incident;
mod inference;
mod player;
mod script;
mod stage;
mod tap;
mod tape;
mod test_file;

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;

use ordu_console::Console;
use ordu_console::convert::ScopeNames;
use ordu_core::Scope;

use crate::args::Args;
use crate::console::game::Game;
use crate::console::incident::Incident;
use crate::console::player::{Playback, Player};
use crate::console::script::PlayScript;
use crate::output::{CommandError, Outcome, print};

/// Serves a simulated cluster until the process ends.
pub(crate) fn play(args: &Args) -> Outcome {
    let page = &args.page;
    let (nodes, children) = (page.nodes.unwrap_or(5), page.children.unwrap_or(40));
    let mode = page.mode.as_deref().unwrap_or("eventual");
    let game =
        PlayScript::new(args.seed.unwrap_or(1), nodes, children, mode).and_then(Game::started);
    let game = game.map_err(|error| CommandError::Page(error.message))?;
    serve(args, Player::new(Box::new(game), ScopeNames::new(["default"], ["default"]), false))
}

/// Serves the replay of the dumps in `files` until the process ends.
pub(crate) fn open(args: &Args, files: &[PathBuf]) -> Outcome {
    let incident = Incident::load(files)?;
    let checked = |what: &str, names: &[String], used_as: fn(Scope) -> tape::ScopeUse| {
        let is_unknown =
            |name: &&String| *name != "default" && !incident.mentions(used_as(Scope::named(name)));
        match names.iter().find(is_unknown) {
            Some(name) => Err(CommandError::Page(format!(
                "no dump contains the {what} {name:?}; correct or omit --{what}"
            ))),
            None => Ok([names, &["default".to_owned()]].concat()),
        }
    };
    let supervisors = checked("supervisor", &args.page.supervisors, tape::ScopeUse::Supervisor)?;
    let registries = checked("registry", &args.page.registries, tape::ScopeUse::Registry)?;
    serve(args, Player::new(Box::new(incident), ScopeNames::new(supervisors, registries), true))
}

fn serve(args: &Args, player: Player) -> Outcome {
    let address = args.page.listen.unwrap_or_else(|| (Ipv4Addr::LOCALHOST, 0).into());
    if !address.ip().is_loopback() {
        return Err(CommandError::Usage("--listen needs a loopback address: the page is open"));
    }
    let failed = |error: &dyn std::error::Error| {
        let cause = error.source().map(|cause| format!(": {cause}")).unwrap_or_default();
        CommandError::Page(format!("{error}{cause}"))
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|error| failed(&error))?.block_on(async {
        let playback = Arc::new(Playback::new(player));
        let server = Console::with_source(playback.clone()).serve(address).await;
        print(&format!("open {}", server.map_err(|error| failed(&error))?.url()))?;
        match playback.run().await {}
    })
}
