//! OpenTelemetry traces of requests.
//!
//! ```text
//!   client ─▶ etcdserverpb.KV/Put ─▶ forward ── traceparent ──▶ propose      on the leader
//!                                            └─ traceparent ──▶ …KV/Put      on a node with a replica
//! ```
//!
//! Only the node that a client asks samples. Other nodes continue a trace that they are given. Spans hold no keys or
//! values. They leave through a bounded queue on its own thread, which drops them when the collector is slow.

use std::collections::HashMap;

use holdfast_config::Config;
use holdfast_proto::metadata::TRACEPARENT;
use opentelemetry::{
    Context, KeyValue,
    context::FutureExt,
    propagation::TextMapPropagator,
    trace::{SpanKind, Status, TraceContextExt, Tracer, TracerProvider},
};
pub use opentelemetry_otlp::ExporterBuildError;
use opentelemetry_otlp::{SpanExporter, WithExportConfig};
use opentelemetry_sdk::{
    Resource,
    propagation::TraceContextPropagator,
    trace::{Sampler, SdkTracer, SdkTracerProvider},
};

use crate::limits;

/// Starts spans. It does nothing unless `traces.to` is set.
#[derive(Clone, Default)]
pub struct Traces(Option<(SdkTracerProvider, SdkTracer)>);

/// A sampled span. It ends when it is dropped.
pub struct Span(Context);

impl Traces {
    /// It does not contact the collector. It must be called within the runtime.
    pub fn new(config: &Config) -> Result<Self, ExporterBuildError> {
        if config.traces.to.is_empty() {
            return Ok(Self::default());
        }
        let exporter = SpanExporter::builder().with_tonic();
        let exporter = exporter.with_endpoint(&config.traces.to).build()?;
        let share = Sampler::TraceIdRatioBased(1.0 / config.traces.sample_one_in as f64);
        let resource = Resource::builder().with_service_name("holdfast");
        let resource = resource.with_attributes([
            KeyValue::new("service.namespace", config.cluster.name.clone()),
            KeyValue::new("service.instance.id", config.node.id.to_string()),
            KeyValue::new("cloud.availability_zone", config.node.zone.clone()),
        ]);
        let provider = SdkTracerProvider::builder()
            .with_batch_exporter(exporter)
            .with_sampler(Sampler::ParentBased(Box::new(share)))
            .with_resource(resource.build())
            .build();
        let tracer = provider.tracer("holdfast");
        Ok(Self(Some((provider, tracer))))
    }

    /// Whether spans are recorded at all.
    pub fn are_on(&self) -> bool {
        self.0.is_some()
    }

    /// Starts the span of work that has arrived, if it is sampled. Without a `traceparent` it begins a trace.
    pub fn start(&self, name: &str, traceparent: Option<&[u8]>) -> Option<Span> {
        let (_, tracer) = self.0.as_ref()?;
        let parent = traceparent.map_or_else(Context::new, |header| {
            let header = String::from_utf8_lossy(header).into_owned();
            let carrier = HashMap::from([(TRACEPARENT.to_owned(), header)]);
            TraceContextPropagator::new().extract_with_context(&Context::new(), &carrier)
        });
        Span::start(tracer, name, SpanKind::Server, &parent)
    }

    /// Sends the remaining spans. It blocks.
    pub fn stop(&self) {
        if let Some((provider, _)) = &self.0
            && let Err(error) = provider.shutdown_with_timeout(limits::TRACES_FLUSH_MAX)
        {
            tracing::debug!(%error, "the last spans were not sent");
        }
    }
}

impl Span {
    fn start(tracer: &SdkTracer, name: &str, kind: SpanKind, parent: &Context) -> Option<Self> {
        let span = tracer.span_builder(name.to_owned()).with_kind(kind);
        let context = Context::new().with_span(span.start_with_context(tracer, parent));
        // The context carries the tracer, so that a child needs no global one.
        (context.span().is_recording()).then(|| Self(context.with_value(tracer.clone())))
    }

    /// Starts the span of a call to another node, if the running work is traced.
    pub fn of_call_to(node: u64) -> Option<Self> {
        let parent = Context::map_current(|it| it.get::<SdkTracer>().map(|_| it.clone()))?;
        let span = Self::start(parent.get()?, "forward", SpanKind::Client, &parent)?;
        span.set("holdfast.to_node", node.to_string());
        Some(span)
    }

    /// Adds an attribute.
    pub fn set(&self, name: &'static str, value: String) {
        self.0.span().set_attribute(KeyValue::new(name, value));
    }

    /// Marks the span as failed.
    pub fn fail(&self, why: &'static str) {
        self.0.span().set_status(Status::error(why));
    }

    /// What another node needs to continue the trace.
    pub fn traceparent(&self) -> String {
        let mut carrier = HashMap::new();
        TraceContextPropagator::new().inject_context(&self.0, &mut carrier);
        carrier.remove(TRACEPARENT).unwrap_or_default()
    }

    /// Makes this span the parent of those that `work` starts.
    pub fn around<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        work.with_context(self.0.clone())
    }
}
