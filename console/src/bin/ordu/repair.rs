//! The command `repair`, which calls a method of many entities as one named run.

use std::collections::BTreeSet;
use std::io::{self, BufRead, Write};

use ordu_console::model::{Json, PlannedRun};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::client::Failure;
use crate::entities::{open, parse, unreadable};
use crate::{Run, list, text};

/// How many calls a preview shows.
const PREVIEWED: usize = 10;

const ADVICE: &str = "To resume, repeat this command with the same --run. Where the method has \
                      returned an error, this run keeps that reply; begin a new one for \
                      only those keys.";

/// A line in the file of `--calls`.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct PlannedCall {
    key: String,
    arguments: Json,
}

impl Run<'_> {
    pub(crate) fn repair_each(&self) -> Result<(), Failure> {
        let (calls, sample) = self.planned_calls()?;
        let run = self.check_calls(&calls)?;
        if self.option("run").is_some() {
            let query = [("method", self.option("method")), ("run", Some(&*run))];
            let requests = calls.into_iter().map(|call| (call.key, call.arguments));
            return self.post_to_each("call", &query, requests).inspect_err(|_| {
                _ = writeln!(io::stderr(), "{ADVICE}");
            });
        }
        self.print(&json!({ "run": run, "calls": calls }), || {
            let (method, count) = (self.value("method"), calls.len());
            let shown = if PREVIEWED < count { " These are the first:" } else { "" };
            format!(
                "This would call {method} of {count} entities.{shown}\n\n{sample}\n\
                 Nothing has changed. To begin, add: --run {run}\n"
            )
        })
    }

    /// Returns the calls that the options select, and a table of the first ones.
    fn planned_calls(&self) -> Result<(Vec<PlannedCall>, String), Failure> {
        let arguments = parse(self.value("arguments").as_bytes())?;
        let call = |key| PlannedCall { key, arguments: arguments.clone() };
        let calls = match (self.option("calls"), self.chosen_keys()?) {
            (Some(path), _) => read_calls(path)?,
            (None, Some(keys)) => keys.into_iter().map(call).collect(),
            (None, None) => {
                let (mut calls, mut first) = (Vec::new(), Vec::new());
                self.scan(|entity| {
                    calls.push(call(entity.key.clone()));
                    first.extend((first.len() < PREVIEWED).then_some(entity));
                    Ok(())
                })?;
                return Ok((calls, list::table(&first)));
            }
        };
        let row = |call: &PlannedCall| [call.key.clone(), call.arguments.to_string()];
        let sample = text::table(["KEY", "ARGUMENTS"], calls.iter().take(PREVIEWED).map(row));
        Ok((calls, sample))
    }

    /// Checks all arguments before the first call, and returns the name of the run.
    fn check_calls(&self, calls: &[PlannedCall]) -> Result<String, Failure> {
        let query = [self.kind(), ("method", self.option("method")), ("run", self.option("run"))];
        let mut checked = BTreeSet::new();
        let mut run = None;
        for call in calls.iter().filter(|call| checked.insert(call.arguments.to_string())) {
            let planned = self.client.post::<PlannedRun>("plan-run", &query, &call.arguments);
            let planned = planned.inspect_err(|_| {
                if self.option("calls").is_some() {
                    let place = text::line(&format!("At the key {}:", call.key));
                    _ = write!(io::stderr(), "{place}");
                }
            })?;
            run = Some(planned.run);
        }
        run.ok_or_else(|| Failure::Unmet("no entity is selected, so nothing has changed".into()))
    }
}

fn read_calls(path: &str) -> Result<Vec<PlannedCall>, Failure> {
    let mut calls = Vec::new();
    let mut keys = BTreeSet::new();
    for (number, line) in (1..).zip(open(path)?.lines()) {
        let line = line.map_err(|error| unreadable(path, &error))?;
        if line.trim().is_empty() {
            continue;
        }
        let invalid = |reason: String| Failure::Usage(format!("{path}, line {number}: {reason}"));
        let call: PlannedCall =
            serde_json::from_str(&line).map_err(|error| invalid(error.to_string()))?;
        if !keys.insert(call.key.clone()) {
            return Err(invalid(format!("a run calls the key {} only once", call.key)));
        }
        calls.push(call);
    }
    Ok(calls)
}
