//! Credentials and hostile peers.

mod credentials;
