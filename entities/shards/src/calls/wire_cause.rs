//! Sends the cause of a failure so that a release which lacks its variant can still report it.
//!
//! The frame has the text of the cause, whether it is permanent, and its own encoding as bytes. So
//! a new variant at the end of [`RollbackCause`] or [`NotRunCause`] needs no new protocol version.

use alloc::string::{String, ToString};
use core::fmt::Display;

use ordu_core::{Blob, wire};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::calls::error::NotRunCause;
use crate::rollback::RollbackCause;

pub(crate) trait Cause: Display + Serialize + DeserializeOwned {
    fn is_permanent(&self) -> bool;

    fn other(reason: String, is_permanent: bool) -> Self;
}

impl Cause for RollbackCause {
    fn is_permanent(&self) -> bool {
        self.is_permanent()
    }

    fn other(reason: String, is_permanent: bool) -> Self {
        Self::Other { reason, is_permanent }
    }
}

impl Cause for NotRunCause {
    fn is_permanent(&self) -> bool {
        self.is_permanent()
    }

    fn other(reason: String, is_permanent: bool) -> Self {
        Self::Other { reason, is_permanent }
    }
}

pub(crate) fn serialize<S: Serializer>(cause: &impl Cause, to: S) -> Result<S::Ok, S::Error> {
    (cause.to_string(), cause.is_permanent(), Blob::from(wire::encode(cause))).serialize(to)
}

pub(crate) fn deserialize<'de, C: Cause, D: Deserializer<'de>>(from: D) -> Result<C, D::Error> {
    let (reason, is_permanent, bytes) = <(String, bool, Blob)>::deserialize(from)?;
    Ok(wire::decode(&bytes).unwrap_or_else(|_| C::other(reason, is_permanent)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::calls::protocol::Response;

    #[test]
    fn cause_of_a_later_release_keeps_its_text_and_its_permanence() {
        let known = Response::RolledBack(RollbackCause::StoreFull);
        let mut bytes = wire::encode(&known);
        assert_eq!(wire::decode(&bytes), Ok(known));

        // The last byte is the index of the variant.
        *bytes.last_mut().unwrap() = 200;
        let reason = RollbackCause::StoreFull.to_string();
        let other = RollbackCause::Other { reason, is_permanent: false };
        assert_eq!(wire::decode(&bytes), Ok(Response::RolledBack(other)));
    }
}
