//! Stands in for `propagation.rs` without the feature `opentelemetry`.

use std::fmt::Display;

use ordu_core::messages::TraceContext;
use tracing::Span;

pub(super) fn current() -> Option<TraceContext> {
    None
}

pub(super) fn start(_: &Span, _parent: Option<TraceContext>, _kind: &str, _method: &str) {}

pub(super) fn set_error(_: &Span, _: &dyn Display) {}
