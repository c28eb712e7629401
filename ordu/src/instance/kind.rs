//! What a node knows about a kind of process, without its type.

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use ordu_core::CallFailure;

use crate::encoding::message::{GAP_METHOD, Message};
use crate::util::panics::Contained;

pub(crate) struct Kind {
    name: Arc<str>,
    methods: Vec<&'static str>,
    env: Contained<Box<dyn Any + Send + Sync>>,
    /// Only a kind of entity has one.
    turn_timeout: Option<Duration>,
}

/// The environment of the process behind a subscription.
struct Subscriber;

/// The environment of a child whose calls bypass its mailbox, and go to the node's layer.
struct OfLayer;

impl Kind {
    pub(crate) fn new(
        name: &str,
        methods: Vec<&'static str>,
        env: impl Any + Send + Sync,
    ) -> Arc<Self> {
        let env = Contained::new(Box::new(env) as Box<dyn Any + Send + Sync>);
        Arc::new(Self { name: name.into(), methods, env, turn_timeout: None })
    }

    pub(crate) fn with_turn_timeout(mut self: Arc<Self>, timeout: Duration) -> Arc<Self> {
        Arc::get_mut(&mut self).expect("the kind is new").turn_timeout = Some(timeout);
        self
    }

    pub(crate) fn turn_timeout(&self) -> Option<Duration> {
        self.turn_timeout
    }

    pub(crate) fn subscriber() -> Arc<Self> {
        Self::new("subscriber", vec!["", GAP_METHOD], Subscriber)
    }

    pub(crate) fn of_layer(name: &str) -> Arc<Self> {
        Self::new(name, Vec::new(), OfLayer)
    }

    pub(crate) fn is_of_layer(&self) -> bool {
        self.env.is::<OfLayer>()
    }

    pub(crate) fn is_subscriber(&self) -> bool {
        self.env.is::<Subscriber>()
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn shared_name(&self) -> Arc<str> {
        Arc::clone(&self.name)
    }

    pub(super) fn method_name(&self, index: usize) -> &'static str {
        self.methods[index]
    }

    pub(crate) fn env<E: 'static>(&self) -> &E {
        self.env.downcast_ref().expect("a kind has the environment of its type")
    }

    /// Returns the index of the method of `message`, and the offset of its arguments. Each kind
    /// accepts a message that names no kind.
    #[inline]
    pub(crate) fn accept(&self, message: &Message) -> Result<(usize, usize), CallFailure> {
        let malformed = || CallFailure::Malformed { reason: "it names no method".to_owned() };
        let ((expected, method), offset) = message.header().ok_or_else(malformed)?;
        if expected != &*self.name && !expected.is_empty() {
            let kind = self.name.to_string();
            let expected = expected.to_owned();
            return Err(CallFailure::OtherKind { kind, expected });
        }
        let index = self.methods.iter().position(|known| *known == method);
        Ok((index.ok_or_else(|| CallFailure::UnknownMethod { method: method.into() })?, offset))
    }
}
