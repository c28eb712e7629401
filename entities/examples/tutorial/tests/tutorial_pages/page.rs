//! Reads the instructions of a page from the text that the reader sees.

/// What the reader does or sees next.
#[derive(Debug)]
pub enum Step {
    /// A line of an `sh` block.
    Command(&'static str),
    /// A `rust` block.
    Program(&'static str),
    /// In bold: "Type `tea` in terminal a".
    Type { terminal: &'static str, line: &'static str },
    /// In bold: "Press Ctrl-C in terminal a", or "in terminals a, b and c".
    Kill { terminals: Vec<&'static str> },
    /// A column of a `text` block.
    See { terminal: &'static str, lines: Vec<&'static str> },
}

pub fn steps(page: &'static str) -> Vec<Step> {
    let mut steps = Vec::new();
    for (index, part) in page.split("```").enumerate() {
        let is_prose = index % 2 == 0;
        if is_prose {
            let bold_texts = part.split("**").skip(1).step_by(2);
            steps.extend(bold_texts.filter_map(instruction));
            continue;
        }
        let (language, block) = part.split_once('\n').unwrap();
        match language.trim_end() {
            "sh" => steps.extend(block.lines().map(Step::Command)),
            "rust,no_run" => steps.push(Step::Program(block)),
            // `pages_quote_the_tested_code` compares such an excerpt with the test that it is from.
            "rust,ignore" => {}
            "text" => steps.extend(columns(block)),
            other => panic!("no test checks a block of the language {other:?}"),
        }
    }
    steps
}

fn instruction(text: &'static str) -> Option<Step> {
    let text = text.trim_end_matches(['.', ':']);
    if let Some(rest) = text.strip_prefix("Type `") {
        let (line, terminal) = rest.split_once("` in terminal ").expect("a terminal is named");
        return Some(Step::Type { terminal, line });
    }
    let words = text.strip_prefix("Press Ctrl-C in ")?.split([' ', ',']);
    Some(Step::Kill { terminals: words.filter(|word| word.len() == 1).collect() })
}

fn columns(block: &'static str) -> Vec<Step> {
    let mut rows = block.lines().filter(|row| !row.starts_with('-'));
    let headings = rows.next().unwrap();
    let mut steps = Vec::new();
    for (column, heading) in headings.split('|').enumerate() {
        let terminal = heading.trim().strip_prefix("terminal ").expect("a terminal is named");
        let cells = rows.clone().map(|row| row.split('|').nth(column).unwrap().trim());
        let lines = cells.filter(|cell| !cell.is_empty()).collect();
        steps.push(Step::See { terminal, lines });
    }
    steps
}
