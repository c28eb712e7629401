//! Draws a run as a timeline, in one SVG file without scripts, fonts or links.
//!
//! `scene` and `traffic` pick what is worth showing, `scale` maps times to positions, and `canvas`
//! draws.

mod canvas;
mod scale;
mod scene;
mod traffic;

use crate::base::verdict::Violation;
use crate::kit::history::History;
use crate::kit::story::Focus;
use crate::kit::timeline::scene::Scene;
use crate::plan::Plan;

/// Returns the picture of the run of `plan`, which has the title `title`.
pub(super) fn draw(
    title: &str,
    plan: &Plan,
    history: &History,
    violation: Option<&Violation>,
) -> String {
    let focus = violation.map(Focus::of);
    let mut scene = Scene::of(plan.hosts(), history, focus.as_ref());
    traffic::add(&mut scene, history, focus.as_ref());
    let claim = violation.and_then(|violation| violation.reason.lines().next());
    canvas::draw(&scene, title, claim.unwrap_or_default().trim_end_matches(':'))
}
