//! Children and entities that move between releases of their code, with callers of each release.

mod carts;
mod children;
mod entities;
mod entries;
mod keys;
mod matrix;
mod pages;
mod parameters;
mod retries;
mod round_trips;
mod secrets;
mod spellings;
mod time_keys;
mod type_changes;
