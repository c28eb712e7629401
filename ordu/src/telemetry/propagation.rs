//! Converts between OpenTelemetry's contexts and the one that calls and stored calls carry.

use std::fmt::Display;

use opentelemetry::Context;
use opentelemetry::trace::{
    SpanContext, SpanId, Status, TraceContextExt, TraceFlags, TraceId, TraceState,
};
use ordu_core::messages::TraceContext;
use tracing::Span;
use tracing_opentelemetry::OpenTelemetrySpanExt;

/// Returns the context of the innermost span that OpenTelemetry knows.
pub(super) fn current() -> Option<TraceContext> {
    // A filter can hide the current span from the OpenTelemetry layer. The active context then has
    // its nearest visible ancestor.
    extract(&Span::current().context()).or_else(|| Context::map_current(extract))
}

fn extract(context: &Context) -> Option<TraceContext> {
    let span = context.span();
    let span = span.span_context();
    span.is_valid().then(|| TraceContext {
        trace_id: span.trace_id().to_bytes(),
        span_id: span.span_id().to_bytes(),
        flags: span.trace_flags().to_u8(),
    })
}

/// Gives a new span its parent, and a name such as `turn order.place`.
pub(super) fn start(span: &Span, parent: Option<TraceContext>, kind: &str, method: &str) {
    let Some(metadata) = span.metadata() else { return };
    if let Some(parent) = parent {
        let parent = SpanContext::new(
            TraceId::from_bytes(parent.trace_id),
            SpanId::from_bytes(parent.span_id),
            TraceFlags::new(parent.flags),
            true,
            TraceState::NONE,
        );
        // This fails only if the span is not exported.
        span.set_parent(Context::new().with_remote_span_context(parent)).ok();
    }
    // A field `otel.name` would also appear in every log line.
    let context = span.context();
    if context.span().is_recording() {
        context.span().update_name(format!("{} {kind}.{method}", metadata.name()));
    }
}

pub(super) fn set_error(span: &Span, error: &dyn Display) {
    if !span.is_disabled() {
        span.set_status(Status::error(error.to_string()));
    }
}
