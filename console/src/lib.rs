//! Probes, metrics, a JSON API and a web page for an Ordu cluster. Every node can show the whole
//! cluster.
//!
//! ```no_run
//! # async fn example(node: ordu::Node) -> Result<(), ordu_console::ConsoleError> {
//! let server = ordu_console::Console::new(node).serve("127.0.0.1:8080").await?;
//! println!("{}", server.url());
//! # Ok(())
//! # }
//! ```
//!
//! * A [`Console`] serves the routes by itself, or returns them for the router of a program.
//! * Each token has an [`AccessLevel`], which limits what its holder may do.
//! * The [`model`] defines the JSON that the page and the command line `ordu` read.
//!
//! The default feature `cli` builds the command line, and a library can leave it out. The feature
//! `entities` adds the routes and the numbers of entities.
//!
//! # Routes
//!
//! The [`model`] documents every request and response. Later versions can add fields to a response,
//! but an unknown parameter or field in a request is an error. To get the next page of a list, pass
//! the `next` of the response as `after`.
//!
//! These routes need no token:
//!
//! * `GET /healthz`: 200 while the node runs, and after it has left or was evicted.
//! * `GET /readyz`: 503 while the node joins, leaves or cannot serve its entities.
//!
//! Any token can `GET /api/access`, which returns its name and level. These routes need
//! [`AccessLevel::Monitor`]:
//!
//! * `GET /metrics`: the metrics, for Prometheus.
//! * `GET /api/health`: the problems of all members.
//! * `GET /api/snapshot`, `/api/overview`: the whole cluster, with or without the list of children.
//! * `GET /api/stream`: server-sent events. A `snapshot` comes first, and then each `update`.
//! * `GET /api/child?id=`: the details of a child.
//! * `GET /api/events?only=&child=&name=&member=&entry=&after=&limit=`: a page of single events,
//!   newest first. `entry` opens an entry of the timeline.
//! * `GET /api/names?registry=&prefix=&after=&limit=`: a page of registered names.
//! * `GET /api/groups?namespace=&prefix=&after=&limit=`: a page of groups.
//! * `GET /api/group?namespace=&name=&after=&limit=`: a page of the members of a group.
//! * `GET /api/plan?supervisor=&without=`: the moves that a rebalance would make.
//!
//! `POST /api/action` needs [`AccessLevel::Operator`]. Its body is an operation on the cluster,
//! such as `{"action": "drain", "node": "b"}`.
//!
//! A supervisor that no member declares appears as `#` and 16 hex digits, because nodes exchange
//! only a hash of its name. All routes and commands accept that form.
//!
//! ## Routes of entities
//!
//! `GET /api/kinds?fresh=` returns each kind's statistics to a `Monitor` token. A `Read` token also
//! sees what is stuck or paused, and `fresh=true` bypasses a cache of a few seconds. These routes
//! need [`AccessLevel::Read`]:
//!
//! * `GET /api/list?kind=&where=&changed_since=&changed_before=&after=&limit=`: a page of entities
//!   with their fields. `where` is `FIELD=VALUE` or `FIELD!=VALUE`, and can be repeated. An empty
//!   page need not be the last.
//! * `GET /api/export?kind=&where=&changed_since=&changed_before=`: an export of these entities.
//! * `GET /api/backlog?kind=&limit=`: the entities with waiting messages or jobs.
//! * `GET /api/find?key=`: the kinds that have this key.
//! * `GET /api/entity?kind=&key=`: the state and the stored calls.
//! * `GET /api/state?kind=&key=`: only the state, with an `ETag` header.
//! * `GET /api/history?kind=&key=&before=&limit=`: the last entries of the history whose numbers
//!   are below `before`.
//! * `GET /api/steps?kind=&key=&id=&last=`: the last steps of a job; 100 by default.
//! * `GET /api/rows?kind=&key=&path=&after=&limit=&last=`: a page of a map or a log.
//! * `GET /api/follow?kind=&key=&path=&after=`: the entries of a log as they are appended.
//!
//! These need [`AccessLevel::Call`], and take the arguments of the method as their body:
//!
//! * `POST /api/call?kind=&key=&method=&idempotency_key=&run=`: calls a method. `run` makes the
//!   call a part of a repair run.
//! * `POST /api/subscribe?kind=&key=&method=&after=`: streams the entries of an exposed log, each
//!   with the position to pass as `after`.
//!
//! These need [`AccessLevel::Operator`]:
//!
//! * `POST /api/plan-run?kind=&method=&run=`: checks the arguments in the body, and returns the
//!   name for a repair run.
//! * `POST /api/state?kind=&key=&tag=`: replaces the state by the body. `tag` is its old `ETag`.
//! * `POST /api/repair?kind=&key=`: the body is `{"restart_call": "ID"}`, `{"discard_call": "ID"}`
//!   or `"delete"`.
//! * `POST /api/correct-call?kind=&key=&id=`: the body has the new arguments of a stored call.
//! * `POST /api/pause-calls?kind=&key=`, `/api/resume-calls`: the body is `{}`. Omit `key` to act
//!   on a whole kind, or both parameters to act on all kinds.
//! * `POST /api/delete-kind?kind=`: the body is `{"confirm": "KIND"}`.
//! * `POST /api/import?kind=`: the body is an export, as `application/x-ndjson`. To import only
//!   some entities, put the line `{"select": ["KEY"]}` first. An incomplete import has the status
//!   422.
//!
//! ## Errors
//!
//! An error has the form `{code, message}`. The codes are `bad_request` (400), `unauthorized`
//! (401), `forbidden` (403), `not_found` (404), `method_not_allowed` (405), `refused` (409),
//! `stale` (412), `too_large` (413), `too_many_streams` (429), `unsupported` (501), `unavailable`
//! (503) and `timed_out` (504). After `timed_out`, a change may still have been made.
//!
//! ## Limits
//!
//! | what | limit for each console | status at the limit |
//! |---|---|---|
//! | request body | 64 KiB; 4 MiB for the arguments of a call; 32 MiB for a state | 413 |
//! | open pages, or `/api/stream` | 32 of operators, and 32 of others | 429 |
//! | exports and followed logs | 16 at once | 429 |
//! | subscriptions with `Call` tokens | 64 at once | 429 |
//! | calls with `Call` tokens | 256 at once | 503 |
//! | other changes to entities | 8 at once | 503 |
//!
//! A page of names, groups or events has 1,000 entries by default, and at most 10,000. A page of
//! entities has 100, and at most 1,000.

#![cfg_attr(docsrs, feature(doc_cfg))]
#![cfg_attr(
    not(feature = "entities"),
    allow(dead_code, reason = "some helpers serve only the routes of entities"),
    allow(rustdoc::broken_intra_doc_links, reason = "the text also describes entities")
)]

mod access;
mod console;
mod convert;
#[cfg(feature = "entities")]
mod entities;
mod feed;
mod guard;
mod hex;
mod http;
mod live;
pub mod model;
mod page;
mod prometheus;
mod routes;
mod server;
mod timeline;

pub use crate::access::AccessLevel;
pub use crate::console::{Console, ConsoleError};
pub use crate::server::Server;
