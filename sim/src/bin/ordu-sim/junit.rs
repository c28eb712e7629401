//! Writes the outcome of a soak as JUnit XML, which CI systems read.

use std::path::Path;

use ordu_sim::soak::SoakSummary;
use quick_xml::Writer;
use quick_xml::events::BytesText;

use crate::output::CommandError;

/// Writes one test case for each failed seed, and one for all seeds that passed.
pub(crate) fn write(path: &Path, summary: &SoakSummary) -> Result<(), CommandError> {
    let text = render(summary).map_err(CommandError::file_error(path))?;
    std::fs::write(path, text).map_err(CommandError::file_error(path))
}

fn render(summary: &SoakSummary) -> std::io::Result<Vec<u8>> {
    let failed = summary.failures.len().to_string();
    let tests = (summary.failures.len() + 1).to_string();
    let seconds = format!("{:.3}", summary.wall_ms as f64 / 1_000.0);
    let passed = summary.tally.runs.saturating_sub(summary.failures.len() as u64);
    let mut writer = Writer::new_with_indent(Vec::new(), b' ', 2);
    let suite = [
        ("name", "ordu-sim soak"),
        ("tests", tests.as_str()),
        ("failures", failed.as_str()),
        ("time", seconds.as_str()),
    ];
    writer.create_element("testsuite").with_attributes(suite).write_inner_content(|writer| {
        let name = format!("{passed} seeds that passed");
        let case = [("classname", "ordu-sim"), ("name", name.as_str())];
        writer.create_element("testcase").with_attributes(case).write_empty()?;
        for (seed, violation) in &summary.failures {
            let name = format!("seed {seed}");
            let case = [("classname", "ordu-sim"), ("name", name.as_str())];
            writer.create_element("testcase").with_attributes(case).write_inner_content(
                |writer| {
                    let class = violation.class.to_string();
                    let failure = [("type", class.as_str()), ("message", &violation.promise)];
                    let text = violation.to_string();
                    let element = writer.create_element("failure").with_attributes(failure);
                    element.write_text_content(BytesText::new(&text))?;
                    Ok(())
                },
            )?;
        }
        Ok(())
    })?;
    let mut bytes = writer.into_inner();
    bytes.push(b'\n');
    Ok(bytes)
}
