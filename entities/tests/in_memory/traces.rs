//! The spans of calls, turns and jobs, as OpenTelemetry's SDK exports them.

use std::io::{Read, Seek};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use opentelemetry::trace::{SpanId, Status, TracerProvider};
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{Sampler, SdkTracerProvider, SpanData, SpanExporter};
use ordu::{Job, JobError, JobOutcome, JobResult, Log, Turn};
use serde::{Deserialize, Serialize};
use tracing::subscriber::set_default;
use tracing::{Dispatch, Instrument, Level, info, info_span};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::{Layer, registry};

use crate::harness::{Rig, pass};

const SECOND: Duration = Duration::from_secs(1);

#[derive(Default, Serialize, Deserialize)]
struct Order {
    shipments: Log<()>,
}

#[ordu::entity(kind = "order")]
impl Order {
    fn place(&mut self, cx: &mut Turn<Self>) {
        info!("placed");
        let _hidden = tracing::debug_span!("hidden from the exporter").entered();
        cx.ask(cx.entity::<Self>("other").reserve(), cx.handle().reserved());
        cx.set_periodic_timer("remind", 6 * SECOND, cx.handle().remind());
    }

    fn reserve(&mut self) -> Result<(), String> {
        Err("sold out".into())
    }

    #[ordu(reply)]
    fn reserved(&mut self, _result: Result<(), String>, cx: &mut Turn<Self>) {
        cx.start_job("charge", cx.handle().charge(), cx.handle().charged());
    }

    #[ordu(job)]
    async fn charge(job: &Job<Self>) -> JobResult<()> {
        info!("charging");
        if job.attempt() == 1 {
            return Err(JobError::Retry("busy".into()));
        }
        Ok(job.node().supervisor().get::<Till>("front").forward().await?)
    }

    #[ordu(reply)]
    fn charged(&mut self, _outcome: JobOutcome<()>, cx: &mut Turn<Self>) {
        cx.set_timer("ship", SECOND, cx.handle().ship());
    }

    fn ship(&mut self, cx: &mut Turn<Self>) {
        self.shipments.append(());
        cx.set_timer("again", SECOND, cx.handle().remind());
    }

    fn shipments(&self) -> &Log<()> {
        &self.shipments
    }

    fn remind(&mut self) {}
}

#[derive(Default)]
struct Till;

#[ordu::child(kind = "till", stateless)]
impl Till {
    async fn forward(&self, cx: &mut ordu::Context<Self>) {
        cx.node().supervisor().get::<Self>("back").ring().await.unwrap();
    }

    fn ring(&self) {
        info!("ringing");
    }
}

#[derive(Clone, Debug, Default)]
struct Exported(Arc<Mutex<Vec<SpanData>>>);

impl SpanExporter for Exported {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        self.0.lock().unwrap().extend(batch);
        Ok(())
    }
}

/// Places an order from one of two nodes, and returns the exported spans and the log.
async fn place_order(from: usize, sampler: Sampler) -> (Vec<SpanData>, String) {
    // With a single subscriber, a test on another thread could disable a span for all threads.
    let _second = Dispatch::new(registry());
    let exported = Exported::default();
    let provider = SdkTracerProvider::builder()
        .with_sampler(sampler)
        .with_simple_exporter(exported.clone())
        .build();
    let traces = tracing_opentelemetry::layer().with_tracer(provider.tracer("test"));
    let mut file = tempfile::tempfile().unwrap();
    let lines = tracing_subscriber::fmt::layer()
        .with_ansi(false)
        .with_target(false)
        .with_writer(file.try_clone().unwrap());
    let _subscriber = set_default(
        registry().with(lines).with(traces.with_filter(Targets::new().with_default(Level::INFO))),
    );

    let rig = Rig::new();
    let nodes = rig.store_pair(|builder| builder.entity::<Order>(()).child::<Till>(())).await;
    for name in ["front", "back"] {
        nodes[0].supervisor().ensure::<Till>(name, ()).await.unwrap();
    }
    let order = nodes[from].entity::<Order>("7");
    let checkout = async {
        order.place().await.unwrap();
        order.shipments().wait_for(|()| true).await.unwrap();
    };
    tokio::join!(checkout.instrument(info_span!("checkout")), pass(10));
    // Their timers would otherwise appear among the spans of the next order.
    for node in nodes {
        node.abort().await;
    }

    let mut log = String::new();
    file.rewind().unwrap();
    file.read_to_string(&mut log).unwrap();
    (exported.0.lock().unwrap().clone(), log)
}

fn outline(all: &[SpanData], span: &SpanData, depth: usize, lines: &mut Vec<String>) {
    let mut line = format!("{}{}", " ".repeat(depth), span.name);
    if let Status::Error { description } = &span.status {
        line = format!("{line}: {description}");
    }
    lines.push(line);
    for child in all.iter().filter(|child| child.parent_span_id == span.span_context.span_id()) {
        assert_eq!(child.span_context.trace_id(), span.span_context.trace_id());
        outline(all, child, depth + 1, lines);
    }
}

#[tokio::test(start_paused = true)]
async fn one_trace_follows_a_request_through_nodes_messages_jobs_and_timers() {
    for from in 0..2 {
        let (spans, _) = place_order(from, Sampler::AlwaysOn).await;
        let mut lines = Vec::new();
        outline(&spans, spans.iter().find(|span| span.name == "checkout").unwrap(), 0, &mut lines);
        let expected = [
            "checkout",
            " call order.place",
            "  turn order.place",
            "   turn order.reserve: sold out",
            "   turn order.reserved",
            "    job order.charge: busy",
            "    job order.charge",
            "     call till.forward",
            "      turn till.forward",
            "       call till.ring",
            "        turn till.ring",
            "    turn order.charged",
            "     turn order.ship",
            " call order.shipments",
        ];
        assert_eq!(lines, expected);
        let roots = spans.iter().filter(|span| span.parent_span_id == SpanId::INVALID);
        let others = roots.map(|span| &*span.name).filter(|name| name.contains("order"));
        assert_eq!(Vec::from_iter(others), ["turn order.remind"; 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn log_lines_name_their_entity_even_if_the_trace_is_not_sampled() {
    let (spans, log) = place_order(0, Sampler::ParentBased(Box::new(Sampler::AlwaysOff))).await;
    assert_eq!(spans, []);
    for line in [
        "INFO turn{kind=order key=7 method=place}: placed",
        "INFO job{kind=order key=7 method=charge attempt=2}: charging",
        "INFO turn{kind=till key=back method=ring}: ringing",
    ] {
        assert!(log.contains(line), "{log}\nlacks {line}");
    }
}
