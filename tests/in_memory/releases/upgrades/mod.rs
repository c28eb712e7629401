//! Children and entities that move between releases of their code, with callers of each release.

mod carts;
mod children;
mod entities;
mod entries;
mod pages;
