//! The shell of the example with planted mistakes. Its source is compiled a second time, against a
//! driver that alters what passes between the two.

#![allow(unreachable_pub, reason = "the included files belong to a library")]

pub(crate) mod mistakes;
#[allow(dead_code, reason = "a simulation has no threads")]
#[path = "../../src/on_threads.rs"]
pub(crate) mod on_threads;
pub(crate) mod suite_app;

use embedding::{Answer, App, Caller, Message, Network};

pub(crate) mod shell {
    mod ordu_core {
        pub use ::ordu_core::*;

        pub mod driver {
            pub use ::ordu_core::driver::{Access, Input, Now, Output};

            pub use crate::planted::mistakes::Driver;
        }
    }

    include!("../../src/shell.rs");
}
