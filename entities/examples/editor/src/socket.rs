//! Translates between one WebSocket of `y-websocket` and Ordu.
//!
//! Each socket has a task on the node that accepted it. The task passes the client's edits to the
//! document, and forwards two streams: the document's log, and the events of a presence. A user's
//! name is the metadata of the presence, and a cursor is a publication, so neither touches the
//! store.
//!
//! If a client falls behind a compaction, its subscriber gets `Truncated`. The task then sends what
//! the client lacks, on the same socket. After a reconnection, the task skips the client's edits
//! until the client has answered the first sync request. A client of your own must answer it too,
//! as `y-websocket` does.

use std::collections::HashMap;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use axum::extract::ws::{CloseFrame, Message as Frame, WebSocket};
use futures_util::future::OptionFuture;
use ordu::collections::PositionError;
use ordu::groups::{GroupEvent, Presence};
use ordu::operations::Leaving;
use ordu::{Blob, LogSubscriber, Node, ProcessId, SubscribeError};
use serde::{Deserialize, Serialize};
use yrs::sync::awareness::AwarenessUpdateEntry;
use yrs::sync::{AwarenessUpdate, Message, SyncMessage};
use yrs::updates::decoder::Decode;
use yrs::updates::encoder::Encode;
use yrs::{ClientID, StateVector};

use crate::document::{Difference, Document, DocumentHandle};
use crate::untrusted;

/// Longer than a failover takes, so a call simply waits for the document's next node.
const TIMEOUT: Duration = Duration::from_secs(60);
const USER_BYTES_MAX: usize = 4_000;

/// The close codes that tell a client to try again, and not to.
const TRY_AGAIN: u16 = 1013;
const REFUSED: u16 = 4400;

/// What Yjs calls the awareness state of a client: its name and its cursor.
#[derive(Clone, Serialize, Deserialize)]
struct User {
    client: ClientID,
    state: AwarenessUpdateEntry,
}

/// An error that a new connection would meet again.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Refusal(String);

struct Session<'a> {
    node: Node,
    name: String,
    socket: &'a mut WebSocket,
    document: DocumentHandle,
    /// The client's state vector when it has connected.
    vector: Blob,
    /// Whether the client has sent what the document lacks.
    is_synced: bool,
    edits: Option<LogSubscriber<Blob>>,
    /// A member has no user before its client's first awareness message.
    room: Presence<(ProcessId, User), Option<User>>,
    users: HashMap<ProcessId, User>,
    own_user: Option<User>,
}

pub(crate) async fn serve(node: Node, name: String, mut socket: WebSocket) {
    // The node waits for this socket before it leaves.
    let mut leaving = node.leaving();
    let Err(error) = Session::run(node, name, &mut socket, &mut leaving).await else { return };
    tracing::info!("closing a socket: {error}");
    let is_permanent = error.downcast_ref().is_some_and(ordu::EntityError::is_permanent);
    let code = if is_permanent || error.is::<Refusal>() { REFUSED } else { TRY_AGAIN };
    let reason = String::from_iter(error.to_string().chars().filter(char::is_ascii).take(120));
    drop(socket.send(Frame::Close(Some(CloseFrame { code, reason: reason.into() }))).await);
    drop(leaving);
    // Unread messages would reset the connection, and the client would miss the reason.
    let drain = async { while let Some(Ok(_)) = socket.recv().await {} };
    drop(tokio::time::timeout(TIMEOUT, drain).await);
}

impl<'a> Session<'a> {
    async fn run(
        node: Node,
        name: String,
        socket: &'a mut WebSocket,
        leaving: &mut Leaving,
    ) -> Result<()> {
        let mut session = Self {
            room: node.groups().subscribe(name.as_str()).with_presence(None).await?,
            document: node.entity::<Document>(name.as_str()),
            node,
            name,
            socket,
            vector: Blob::default(),
            is_synced: false,
            edits: None,
            users: HashMap::new(),
            own_user: None,
        };
        loop {
            let edit = OptionFuture::from(session.edits.as_mut().map(LogSubscriber::next));
            tokio::select! {
                Some(Some(edit)) = edit => match edit {
                    Ok((_, edit)) => session.sync(SyncMessage::Update(edit.to_vec())).await?,
                    Err(SubscribeError::Position(PositionError::Truncated { .. })) => {
                        session.catch_up().await?;
                    }
                    Err(error) => ensure!(!error.is_permanent(), error),
                },
                // After a gap, the next awareness message of each client repairs its cursor.
                event = session.room.next() => {
                    if let Ok(event) = event.context("the server is stopping")? {
                        session.handle_event(event).await?;
                    }
                }
                () = &mut *leaving => bail!("the server is stopping"),
                frame = session.socket.recv() => match frame.transpose()? {
                    Some(Frame::Binary(bytes)) => session.handle_message(&bytes).await?,
                    Some(_) => (),
                    None => return Ok(()),
                },
            }
        }
    }

    async fn handle_message(&mut self, bytes: &[u8]) -> Result<()> {
        let malformed = |error| Refusal(format!("the message is malformed: {error}"));
        match untrusted::message(bytes).map_err(malformed)? {
            Message::Sync(SyncMessage::SyncStep1(vector)) => {
                self.vector = vector.encode_v1().into();
                self.catch_up().await
            }
            // After a reconnection, this can build on edits that were lost with the old socket.
            // The client's second step will have all of them.
            Message::Sync(SyncMessage::Update(_)) if !self.is_synced => Ok(()),
            Message::Sync(SyncMessage::SyncStep2(update) | SyncMessage::Update(update)) => {
                self.is_synced = true;
                Ok(self.document.edit(update.into()).timeout(TIMEOUT).await?.map_err(Refusal)?)
            }
            Message::Awareness(update) => self.announce(update).await,
            Message::Auth(_) | Message::AwarenessQuery | Message::Custom(..) => Ok(()),
        }
    }

    /// Sends what the client lacks, asks for what it has, and follows the edits from there.
    async fn catch_up(&mut self) -> Result<()> {
        let difference = self.document.difference(self.vector.clone()).timeout(TIMEOUT).await?;
        let Difference { update, own_vector, end } = difference.map_err(Refusal)?;
        self.edits = Some(self.document.edits().after(end));
        self.sync(SyncMessage::SyncStep2(update.to_vec())).await?;
        self.sync(SyncMessage::SyncStep1(StateVector::decode_v1(&own_vector)?)).await
    }

    /// A client also repeats what it hears of the others. Its first message tells its own id.
    async fn announce(&mut self, mut update: AwarenessUpdate) -> Result<()> {
        let own = self.own_user.as_ref().map(|user| user.client);
        let Some(client) = own.or(update.clients.keys().next().copied()) else { return Ok(()) };
        let Some(state) = update.clients.remove(&client) else { return Ok(()) };
        // The other browsers would throw an exception on anything but JSON.
        let is_json = || serde_json::from_str::<serde_json::Value>(&state.json).is_ok();
        ensure!(state.json.len() <= USER_BYTES_MAX && is_json(), Refusal("invalid user".into()));
        if self.own_user.replace(User { client, state }).is_none() {
            self.room.update(self.own_user.clone()).await?;
        }
        self.publish_cursor().await
    }

    async fn publish_cursor(&mut self) -> Result<()> {
        let Some(user) = &self.own_user else { return Ok(()) };
        let cursor = (self.room.id(), user);
        self.node.groups().publish_at_most_once(self.name.as_str(), &cursor).await?;
        Ok(())
    }

    async fn handle_event(
        &mut self,
        event: GroupEvent<(ProcessId, User), Option<User>>,
    ) -> Result<()> {
        match event {
            GroupEvent::Present(members) => {
                for (member, user) in members {
                    self.show(member, user).await?;
                }
            }
            GroupEvent::Joined(member, user) | GroupEvent::Updated(member, user) => {
                self.show(member, user).await?;
                // The newcomer has only the cursor with which this client has joined.
                self.publish_cursor().await?;
            }
            GroupEvent::Published((member, user)) if self.users.contains_key(&member) => {
                self.show(member, Some(user)).await?;
            }
            GroupEvent::Published(_) => (),
            GroupEvent::Left(member, _) => {
                // The same client may be back already, through another socket.
                if let Some(mut user) = self.users.remove(&member)
                    && self.users.values().all(|other| other.client != user.client)
                {
                    user.state.json = "null".into();
                    self.send_user(user).await?;
                }
            }
        }
        Ok(())
    }

    async fn show(&mut self, member: ProcessId, user: Option<User>) -> Result<()> {
        let Some(user) = user else { return Ok(()) };
        self.users.insert(member, user.clone());
        self.send_user(user).await
    }

    async fn send_user(&mut self, User { client, state }: User) -> Result<()> {
        self.send(Message::Awareness(AwarenessUpdate { clients: [(client, state)].into() })).await
    }

    async fn sync(&mut self, message: SyncMessage) -> Result<()> {
        self.send(Message::Sync(message)).await
    }

    async fn send(&mut self, message: Message) -> Result<()> {
        Ok(self.socket.send(Frame::Binary(message.encode_v1().into())).await?)
    }
}
