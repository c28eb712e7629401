//! Children and entities that move between releases of their code, with callers of each release.

mod children;
mod entities;
