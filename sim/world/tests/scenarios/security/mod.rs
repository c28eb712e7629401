//! Credentials and hostile peers.

mod byzantine;
