//! Decodes what a browser has sent, which can be anything.
//!
//! `yrs` follows nested values by recursion, and reserves memory for the counts that it reads. A
//! small message could thereby crash a node. A text needs no nested values, so this refuses them.

use std::sync::Arc;

use yrs::block::{
    BLOCK_GC_REF_NUMBER, BLOCK_ITEM_DELETED_REF_NUMBER, BLOCK_ITEM_STRING_REF_NUMBER,
    BLOCK_SKIP_REF_NUMBER,
};
use yrs::encoding::read::{Cursor, Error, Read};
use yrs::sync::protocol::{
    MSG_AWARENESS, MSG_SYNC, MSG_SYNC_STEP_1, MSG_SYNC_STEP_2, MSG_SYNC_UPDATE,
};
use yrs::sync::{Message, SyncMessage};
use yrs::updates::decoder::{Decode, Decoder, DecoderV1};
use yrs::{Any, ClientID, ID};

/// Decodes an update, a state vector or an awareness update. Each begins with a count of clients.
pub(crate) fn decode<T: Decode>(bytes: &[u8]) -> Result<T, Error> {
    let clients: usize = Cursor::new(bytes).read_var()?;
    if bytes.len() < clients {
        return Err(Error::EndOfBuffer(clients));
    }
    T::decode(&mut OnlyText(bytes.into()))
}

pub(crate) fn message(bytes: &[u8]) -> Result<Message, Error> {
    let content = |tags| Cursor::new(&bytes[tags..]).read_buf().map(<[u8]>::to_vec);
    Ok(match *bytes {
        [MSG_SYNC, MSG_SYNC_STEP_1, ..] => {
            Message::Sync(SyncMessage::SyncStep1(decode(&content(2)?)?))
        }
        // These leave their update encoded.
        [MSG_SYNC, MSG_SYNC_STEP_2 | MSG_SYNC_UPDATE, ..] => Message::decode_v1(bytes)?,
        [MSG_AWARENESS, ..] => Message::Awareness(decode(&content(1)?)?),
        _ => return Err(Error::UnexpectedValue),
    })
}

struct OnlyText<'a>(DecoderV1<'a>);

macro_rules! delegate {
    ($($method:ident -> $value:ty;)*) => {$(
        fn $method(&mut self) -> Result<$value, Error> {
            self.0.$method()
        }
    )*};
}

impl Read for OnlyText<'_> {
    fn read_exact(&mut self, length: usize) -> Result<&[u8], Error> {
        self.0.read_exact(length)
    }
}

impl Decoder for OnlyText<'_> {
    fn read_info(&mut self) -> Result<u8, Error> {
        let info = self.0.read_info()?;
        match info & 0b1_1111 {
            BLOCK_GC_REF_NUMBER | BLOCK_SKIP_REF_NUMBER if info >> 5 == 0 => Ok(info),
            BLOCK_ITEM_DELETED_REF_NUMBER | BLOCK_ITEM_STRING_REF_NUMBER => Ok(info),
            _ => Err(Error::Custom("the document can contain only plain text".into())),
        }
    }

    fn reset_ds_cur_val(&mut self) {
        self.0.reset_ds_cur_val();
    }

    delegate! {
        read_ds_clock -> u32;
        read_ds_len -> u32;
        read_left_id -> ID;
        read_right_id -> ID;
        read_client -> ClientID;
        read_parent_info -> bool;
        read_type_ref -> u8;
        read_len -> u32;
        read_any -> Any;
        read_json -> Any;
        read_key -> Arc<str>;
        read_to_end -> &[u8];
    }
}
