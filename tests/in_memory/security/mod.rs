//! Credentials and hostile peers.

mod credential_rotation;
