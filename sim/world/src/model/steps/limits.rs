//! The step that goes to the limits of sizes, and one byte beyond them.

use ordu_core::limits::{SPEC_BYTES_MAX, VALUE_BYTES_MAX};
use ordu_core::{
    Blob, ChildSpec, Command, Replicas, Reply, RequestError, StartChildError, WriteError,
};

use crate::base::shorthands::scope;
use crate::model::steps::registry::register;
use crate::model::steps::{Outcome, StepResult};
use crate::model::subject::{COUNTER, NEVER_STARTS, Subject};
use crate::model::trial::{PROMPT, Trial, require};

fn text_of(bytes: usize) -> Blob {
    Blob::from("0".repeat(bytes).as_str())
}

impl<S: Subject> Trial<'_, S> {
    pub(super) async fn limits(&mut self) -> StepResult {
        let Some((child, process)) = self.any_child() else { return Ok(Outcome::Impossible) };
        let (scope, replicas) = (scope(), Replicas::One);
        let host = self.any_host();
        let key = self.any_key();
        let write = |value| Command::WriteMeta { scope, key: key.clone(), value, replicas };
        let replace = |kind: &str, args| Command::ReplaceArgs {
            scope,
            child: child.id,
            kind: kind.to_owned(),
            args,
        };

        let value = text_of(VALUE_BYTES_MAX + 1);
        let refused = [
            write(Some(value.clone())),
            register(&key, &process, &value, replicas),
            Command::Update {
                scope,
                name: key.clone(),
                process: process.clone(),
                expected: Blob::default(),
                value: value.clone(),
            },
            Command::JoinGroup { scope, group: key.clone(), process, metadata: value, replicas },
            replace(COUNTER, text_of(SPEC_BYTES_MAX)),
        ];
        for command in refused {
            require!(
                self.command(host, command).await?,
                Reply::Write(Err(WriteError::Request(RequestError::TooLarge { .. })))
            );
        }
        require!(
            self.start_through(host, ChildSpec::new(COUNTER, text_of(SPEC_BYTES_MAX))).await?,
            Err(StartChildError::Request(RequestError::TooLarge { .. }))
        );
        let other_kind = replace(NEVER_STARTS, text_of(1));
        require!(self.command(host, other_kind).await?, Reply::Write(Err(WriteError::NotFound)));

        // A large value would slow down all later steps, so a small one replaces it.
        for value in [text_of(VALUE_BYTES_MAX), self.any_value()] {
            self.state.metadata.insert(key.clone(), value.clone());
            require!(self.command(host, write(Some(value))).await?, Reply::Write(Ok(_)));
            self.settle(PROMPT).await?;
        }
        Ok(Outcome::Taken)
    }
}
