//! One TCP connection, as a state machine without I/O.
//!
//! Each end has a queue of segments on their way. A segment that cannot pass is sent again with a
//! growing pause, until its end gives up. There are no acknowledgements: a writer gets room again
//! as soon as the other program has read.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::time::Duration;

use ordu_sim_sys::{Descriptor, Outcome, Readiness};

use crate::shell::sockets::routes::{Fate, RETRANSMISSION_MIN, Routes};

/// How many bytes a program can write before the other one has read any.
const WINDOW: usize = 256 << 10;
/// Linux lets this grow to two minutes, which would only make each run longer.
const RETRANSMISSION_MAX: Duration = Duration::from_millis(6_400);
/// When Linux gives up an attempt to connect, and bytes that don't arrive.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(127);
const SEND_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// Bytes that follow earlier ones after this pause, without a request between them, are a *push*.
const PUSH_PAUSE: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Side {
    Client,
    Server,
}

/// The options of a socket that concern its connection, with the defaults of Linux.
#[derive(Clone, Copy)]
pub(super) struct Options {
    pub(super) keeps_alive: bool,
    pub(super) keep_idle: Duration,
    pub(super) keep_interval: Duration,
    pub(super) keep_count: u32,
    pub(super) user_timeout: Option<Duration>,
    pub(super) resets_on_close: bool,
}

/// What the sockets of a connection must learn.
pub(super) enum Change {
    /// An attempt to connect has arrived. [`Connection::answer`] must follow.
    Knocked,
    /// The readiness of this side may have changed.
    Woken(Side),
    Opened,
    /// Bytes have reached the client.
    Served {
        is_push: bool,
    },
    /// The client will get no more bytes, because of this error or in good order.
    Ended(Option<ErrorKind>),
}

enum Segment {
    Open,
    Accept,
    Bytes { bytes: Vec<u8>, is_push: bool },
    Finish,
    Reset,
    KeepAlive,
}

#[derive(Clone, Copy, Eq, PartialEq)]
enum State {
    Connecting,
    Open,
    /// The machine knows no such connection, and answers with a reset.
    Gone,
}

pub(super) struct End {
    ip: Ipv4Addr,
    pub(super) socket: Option<Descriptor>,
    pub(super) options: Options,
    pub(super) error: Option<ErrorKind>,
    state: State,
    inbox: VecDeque<u8>,
    /// The segments that this end has sent, each with the time of its next attempt to arrive.
    outbox: VecDeque<(Duration, Segment)>,
    outbox_bytes: usize,
    /// Since when the first segment of the outbox cannot pass.
    blocked_since: Option<Duration>,
    heard: Duration,
    /// When this end has last written, unless it has received bytes since.
    unasked_since: Option<Duration>,
    has_finished: bool,
    has_peer_finished: bool,
    waits_for_room: bool,
}

pub(super) struct Connection {
    ends: [End; 2],
    distance: Duration,
    has_vanished: bool,
    pub(super) changes: Vec<Change>,
}

impl Side {
    fn other(self) -> Self {
        match self {
            Self::Client => Self::Server,
            Self::Server => Self::Client,
        }
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            keeps_alive: false,
            keep_idle: Duration::from_secs(7_200),
            keep_interval: Duration::from_secs(75),
            keep_count: 9,
            user_timeout: None,
            resets_on_close: false,
        }
    }
}

impl End {
    fn new(ip: Ipv4Addr, now: Duration) -> Self {
        Self {
            ip,
            socket: None,
            options: Options::default(),
            error: None,
            state: State::Gone,
            inbox: VecDeque::new(),
            outbox: VecDeque::new(),
            outbox_bytes: 0,
            blocked_since: None,
            heard: now,
            unasked_since: None,
            has_finished: false,
            has_peer_finished: false,
            waits_for_room: false,
        }
    }

    /// Forgets the connection, and all that it has not delivered.
    fn forget(&mut self) {
        self.state = State::Gone;
        self.outbox.clear();
        self.outbox_bytes = 0;
        self.blocked_since = None;
    }

    fn keep_alive_at(&self) -> Option<Duration> {
        let is_idle = self.state == State::Open && self.outbox.is_empty();
        (is_idle && self.options.keeps_alive).then(|| self.heard + self.options.keep_idle)
    }

    /// Returns for how long this end tries to deliver `segment`.
    fn patience(&self, segment: &Segment) -> Duration {
        let Options { keep_idle, keep_interval, keep_count, user_timeout, .. } = self.options;
        match segment {
            Segment::Open | Segment::Accept => user_timeout.unwrap_or(CONNECT_TIMEOUT),
            Segment::Bytes { .. } | Segment::Finish => user_timeout.unwrap_or(SEND_TIMEOUT),
            Segment::KeepAlive => user_timeout
                .map_or(keep_interval * keep_count, |timeout| timeout.saturating_sub(keep_idle)),
            Segment::Reset => Duration::ZERO,
        }
    }
}

/// What the programs do.
impl Connection {
    /// Begins to connect `socket` on the machine `from` to the machine `to`.
    pub(super) fn open(
        (now, routes): (Duration, &mut Routes),
        (socket, options): (Descriptor, Options),
        [from, to]: [Ipv4Addr; 2],
    ) -> Self {
        let client =
            End { socket: Some(socket), options, state: State::Connecting, ..End::new(from, now) };
        let mut connection = Self {
            ends: [client, End::new(to, now)],
            distance: routes.draw_distance(from, to),
            has_vanished: false,
            changes: Vec::new(),
        };
        connection.post(now, routes, Side::Client, Segment::Open);
        connection
    }

    /// Accepts the attempt to connect with the options of a listener, or refuses it.
    pub(super) fn answer(&mut self, now: Duration, routes: &mut Routes, options: Option<Options>) {
        let Some(options) = options else {
            return self.post(now, routes, Side::Server, Segment::Reset);
        };
        let server = self.end_mut(Side::Server);
        server.state = State::Open;
        server.options = options;
        server.heard = now;
        self.post(now, routes, Side::Server, Segment::Accept);
    }

    pub(super) fn send(
        &mut self,
        (now, routes): (Duration, &mut Routes),
        side: Side,
        parts: &[&[u8]],
    ) -> Outcome<usize> {
        let room = self.room(side);
        let end = self.end_mut(side);
        if end.state == State::Gone || end.has_finished {
            return Err(end.error.take().unwrap_or(ErrorKind::BrokenPipe));
        }
        let mut bytes = Vec::new();
        for part in parts {
            bytes.extend_from_slice(&part[..part.len().min(room - bytes.len())]);
        }
        let count = bytes.len();
        end.waits_for_room = count < parts.iter().map(|part| part.len()).sum();
        if count == 0 {
            return if end.waits_for_room { Err(ErrorKind::WouldBlock) } else { Ok(0) };
        }
        end.outbox_bytes += count;
        let is_push = end.unasked_since.replace(now).is_some_and(|last| last + PUSH_PAUSE <= now);
        self.post(now, routes, side, Segment::Bytes { bytes, is_push });
        Ok(count)
    }

    pub(super) fn receive(&mut self, side: Side, room: usize, peeks: bool) -> Outcome<Vec<u8>> {
        let end = self.end_mut(side);
        if end.inbox.is_empty() {
            return match end.state {
                _ if end.has_peer_finished => Ok(Vec::new()),
                State::Gone => end.error.take().map_or(Ok(Vec::new()), Err),
                State::Connecting | State::Open => Err(ErrorKind::WouldBlock),
            };
        }
        let count = room.min(end.inbox.len());
        let bytes = end.inbox.make_contiguous()[..count].to_vec();
        if !peeks {
            end.inbox.drain(..count);
            if std::mem::take(&mut self.end_mut(side.other()).waits_for_room) {
                self.changes.push(Change::Woken(side.other()));
            }
        }
        Ok(bytes)
    }

    /// Tells the other side that this one has written everything.
    pub(super) fn finish(&mut self, now: Duration, routes: &mut Routes, side: Side) -> Outcome<()> {
        let end = self.end_mut(side);
        if end.state != State::Open {
            return Err(ErrorKind::NotConnected);
        }
        if !std::mem::replace(&mut end.has_finished, true) {
            self.post(now, routes, side, Segment::Finish);
        }
        Ok(())
    }

    /// Closes the socket of `side`. What it has written still arrives.
    pub(super) fn close(&mut self, now: Duration, routes: &mut Routes, side: Side) {
        let end = self.end_mut(side);
        let resets = end.state == State::Open && end.options.resets_on_close;
        if resets || end.state == State::Connecting {
            end.forget();
        }
        // Bytes that nobody will read are an error, which the writer must learn of.
        if resets || end.state == State::Open && !end.inbox.is_empty() {
            self.post(now, routes, side, Segment::Reset);
        } else {
            _ = self.finish(now, routes, side);
        }
        self.detach(side);
    }

    /// Forgets the socket of `side`, and tells the other side nothing.
    pub(super) fn lose_power(&mut self, side: Side) {
        self.end_mut(side).forget();
        self.detach(side);
    }

    fn detach(&mut self, side: Side) {
        let end = self.end_mut(side);
        end.state = State::Gone;
        end.socket = None;
        end.inbox = VecDeque::new();
        if side == Side::Client {
            self.changes.push(Change::Ended(None));
        }
        self.changes.push(Change::Woken(side.other()));
    }

    pub(super) fn readiness(&self, side: Side) -> Readiness {
        let end = self.end(side);
        Readiness {
            token: 0,
            is_readable: !end.inbox.is_empty(),
            is_writable: 0 < self.room(side),
            is_finished: end.has_peer_finished,
            is_broken: end.state == State::Gone,
        }
    }

    pub(super) fn is_open(&self, side: Side) -> bool {
        self.end(side).state == State::Open
    }

    fn room(&self, side: Side) -> usize {
        let unread = self.end(side).outbox_bytes + self.end(side.other()).inbox.len();
        if self.is_open(side) { WINDOW.saturating_sub(unread) } else { 0 }
    }

    pub(super) fn ip(&self, side: Side) -> Ipv4Addr {
        self.end(side).ip
    }

    fn end(&self, side: Side) -> &End {
        &self.ends[side as usize]
    }

    pub(super) fn end_mut(&mut self, side: Side) -> &mut End {
        &mut self.ends[side as usize]
    }
}

/// What the network does.
impl Connection {
    /// Returns whether nothing can happen any more.
    pub(super) fn is_over(&self) -> bool {
        let is_over =
            |end: &End| end.state == State::Gone && end.socket.is_none() && end.outbox.is_empty();
        self.ends.iter().all(is_over)
    }

    pub(super) fn poll_timeout(&self) -> Option<Duration> {
        let due = |end: &End| end.outbox.front().map(|(due, _)| *due).or(end.keep_alive_at());
        self.ends.iter().filter_map(due).min()
    }

    pub(super) fn handle_timeout(&mut self, now: Duration, routes: &mut Routes) {
        for side in [Side::Client, Side::Server] {
            if self.end(side).keep_alive_at().is_some_and(|at| at <= now) {
                self.post(now, routes, side, Segment::KeepAlive);
            }
            while self.end(side).outbox.front().is_some_and(|(due, _)| *due <= now) {
                self.transmit(now, routes, side);
            }
        }
    }

    fn post(&mut self, now: Duration, routes: &mut Routes, from: Side, segment: Segment) {
        let due = now + self.distance + routes.draw_delay(self.ip(from), self.ip(from.other()));
        self.end_mut(from).outbox.push_back((due, segment));
    }

    /// Tries to deliver the first segment that `from` has sent.
    fn transmit(&mut self, now: Duration, routes: &mut Routes, from: Side) {
        let source = self.ip(from);
        let target = self.ip(from.other());
        let Some((_, segment)) = self.end_mut(from).outbox.pop_front() else { return };
        let has_way_back = !matches!(segment, Segment::KeepAlive) || routes.passes(target, source);
        if self.has_vanished || !routes.passes(source, target) || !has_way_back {
            return self.retransmit(now, from, segment);
        }
        let is_fated = matches!(segment, Segment::Open | Segment::Bytes { .. });
        match if is_fated { routes.draw_fate(source, target) } else { Fate::Passes } {
            Fate::Passes => self.deliver(now, routes, from, segment),
            Fate::Resets => [from, from.other()].into_iter().for_each(|side| self.reset(side)),
            Fate::Vanishes => {
                self.has_vanished = true;
                self.retransmit(now, from, segment);
            }
        }
    }

    fn retransmit(&mut self, now: Duration, from: Side, segment: Segment) {
        let end = self.end_mut(from);
        let waited = now - *end.blocked_since.get_or_insert(now);
        if end.patience(&segment) <= waited {
            return self.fail(from, ErrorKind::TimedOut);
        }
        end.outbox
            .push_front((now + waited.clamp(RETRANSMISSION_MIN, RETRANSMISSION_MAX), segment));
    }

    fn deliver(&mut self, now: Duration, routes: &mut Routes, from: Side, segment: Segment) {
        let to = from.other();
        let sender = self.end_mut(from);
        sender.blocked_since = None;
        sender.heard = now;
        if let Segment::Bytes { bytes, .. } = &segment {
            sender.outbox_bytes -= bytes.len();
        }
        let receiver = self.end_mut(to);
        receiver.heard = now;
        let change = match (segment, receiver.state) {
            (Segment::Open, _) => Some(Change::Knocked),
            (Segment::Reset, _) => return self.reset(to),
            (Segment::Finish, State::Gone) | (Segment::KeepAlive, State::Open) => return,
            (_, State::Gone) => return self.post(now, routes, to, Segment::Reset),
            (Segment::KeepAlive, _) => return,
            (Segment::Accept, _) => {
                receiver.state = State::Open;
                Some(Change::Opened)
            }
            (Segment::Bytes { bytes, is_push }, _) => {
                receiver.inbox.extend(&bytes);
                receiver.unasked_since = None;
                (to == Side::Client).then_some(Change::Served { is_push })
            }
            (Segment::Finish, _) => {
                receiver.has_peer_finished = true;
                (to == Side::Client).then_some(Change::Ended(None))
            }
        };
        self.changes.extend(change);
        self.changes.push(Change::Woken(to));
    }

    fn reset(&mut self, side: Side) {
        let is_refused = self.end(side).state == State::Connecting;
        let error =
            if is_refused { ErrorKind::ConnectionRefused } else { ErrorKind::ConnectionReset };
        self.fail(side, error);
    }

    fn fail(&mut self, side: Side, error: ErrorKind) {
        let end = self.end_mut(side);
        let was_known = end.state != State::Gone;
        end.forget();
        if was_known {
            end.error = Some(error);
            self.changes.extend((side == Side::Client).then_some(Change::Ended(Some(error))));
            self.changes.push(Change::Woken(side));
        }
    }
}
