mod config;
mod discard;
mod duty;
mod error;
mod event;
mod exit;
mod explain;
mod input;
mod links;
mod output;
mod progress;
mod start;
pub mod transport;

pub use crate::api::{
    config::*, discard::*, duty::*, error::*, event::*, exit::*, explain::*, input::*, links::*,
    output::*, progress::*, start::*,
};
