//! What the members say about themselves. They are asked only while a client looks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ordu::inspect::{self, Finding};
use ordu::internal::inspect::MemberReport;
use ordu::{ChildId, Node, NodeId};
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, timeout};

use crate::convert::text::key_text;
use crate::model::{EntityName, Health, Problem, Severity, Subject};

/// When a survey is refreshed, and when it is too old to be shown.
const AGE: Duration = Duration::from_secs(2);
const AGE_MAX: Duration = Duration::from_secs(6);

/// How long a member may take to respond.
pub(super) const TIMEOUT: Duration = Duration::from_secs(2);

const NO_REPORT: &str = "A health report is missing";

pub(super) type Reports = BTreeMap<NodeId, Option<MemberReport>>;

type Latest = Option<(Instant, Arc<Reports>)>;

#[derive(Default)]
pub(super) struct Surveys {
    latest: watch::Sender<Latest>,
    /// The task that asks holds it.
    asking: Arc<Mutex<()>>,
}

impl Surveys {
    /// Returns a recent survey. Without one, it waits for the next, but only for `wait_max`.
    pub(super) async fn recent(&self, node: &Node, wait_max: Duration) -> Option<Arc<Reports>> {
        let younger_than = |age, latest: &Latest| {
            latest.clone().filter(|(at, _)| at.elapsed() < age).map(|(_, reports)| reports)
        };
        let mut latest = self.latest.subscribe();
        let is_due = younger_than(AGE, &latest.borrow()).is_none();
        if is_due && let Ok(asking) = Arc::clone(&self.asking).try_lock_owned() {
            let survey = node.admin().survey().timeout(TIMEOUT);
            let sender = self.latest.clone();
            tokio::spawn(async move {
                let reports = Arc::new(survey.await);
                sender.send_replace(Some((Instant::now(), reports)));
                drop(asking);
            });
        }
        let is_recent = |latest: &Latest| younger_than(AGE_MAX, latest).is_some();
        drop(timeout(wait_max, latest.wait_for(is_recent)).await);
        younger_than(AGE_MAX, &latest.borrow())
    }
}

/// Iterates over the children that keep failing, each with its member.
pub(super) fn failing(reports: Option<&Reports>) -> impl Iterator<Item = (ChildId, NodeId)> {
    reports.into_iter().flatten().flat_map(|(node, report)| {
        report.iter().flat_map(|report| &report.failing).map(|child| (*child, node.clone()))
    })
}

/// Returns the `own` findings of the `observer`, with those of the other members. Equal ones share
/// an entry, and errors come first.
pub(super) fn health(
    observer: &NodeId,
    own: &inspect::Health,
    reports: Option<&Reports>,
) -> Health {
    let mut found = Vec::<(Problem, Vec<&str>)>::new();
    let others = reports.into_iter().flatten().filter(|(node, _)| *node != observer);
    let others = others.map(|(node, report)| (node, problems_of(report.as_ref())));
    let mut of_observer = Vec::from_iter(own.findings().iter().map(problem));
    if reports.is_none() {
        of_observer.push(warning(
            "no-report",
            NO_REPORT,
            "some members have not reported their health yet",
        ));
    }
    for (node, problems) in [(observer, of_observer)].into_iter().chain(others) {
        for problem in problems {
            match found.iter_mut().find(|(known, _)| *known == problem) {
                Some((_, nodes)) => nodes.push(node.as_str()),
                None => found.push((problem, vec![node.as_str()])),
            }
        }
    }
    found.sort_by_key(|(problem, _)| problem.severity != Severity::Error);
    let named = |(mut problem, nodes): (Problem, Vec<&str>)| {
        problem.subject.get_or_insert_with(|| Subject::Member(nodes[0].to_owned()));
        if nodes != [observer.as_str()] {
            problem.text = format!("on {}: {}", nodes.join(", "), problem.text);
        }
        problem
    };
    Health {
        ready: own.is_ready,
        problems: found.into_iter().map(named).collect(),
        gaps: Vec::new(),
    }
}

fn problems_of(report: Option<&MemberReport>) -> Vec<Problem> {
    let Some(report) = report else {
        return vec![warning("no-report", NO_REPORT, "the node has not reported its health")];
    };
    let unready = (!report.is_ready)
        .then(|| warning("not-ready", "A node is not ready", "the node is not ready"));
    report.findings.iter().map(problem).chain(unready).collect()
}

fn problem(finding: &Finding) -> Problem {
    let severity = if finding.is_warning { Severity::Warning } else { Severity::Error };
    let subject = finding.subject.clone().map(|subject| match subject {
        inspect::Subject::Member(node) => Subject::Member(node.to_string()),
        inspect::Subject::Child(child) => Subject::Child(child.to_string()),
        inspect::Subject::Kind(kind) => Subject::Kind(kind),
        inspect::Subject::Entity { kind, key } => {
            Subject::Entity(EntityName { kind, key: key_text(key.as_bytes()) })
        }
    });
    Problem { severity, subject, ..warning(&finding.code, &finding.title, &finding.text) }
}

fn warning(code: &str, title: &str, text: &str) -> Problem {
    Problem {
        code: code.to_owned(),
        severity: Severity::Warning,
        title: title.to_owned(),
        text: text.to_owned(),
        subject: None,
    }
}
