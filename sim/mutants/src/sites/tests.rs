use super::*;
use crate::bug::Edit;
use crate::plant::plant;

/// Returns each bug in the body of a function, as its operator and its code. Checks that the
/// function still parses and has the same lines, with each bug alone and with all that fit.
fn bugs(body: &str) -> Vec<String> {
    let source = format!("fn f() {{ {body} }}");
    let bugs = find("f.rs", &source).unwrap().concat();
    let mut together: Vec<(usize, &Edit)> = Vec::new();
    for bug in &bugs {
        assert_parses(&plant(&source, vec![(1, &bug.edit)]), &source);
        if !together.iter().any(|(_, edit)| bug.edit.crosses(edit)) {
            together.push((together.len(), &bug.edit));
        }
    }
    assert_parses(&plant(&source, together), &source);
    bugs.iter().map(|bug| format!("{}: {}", bug.operator, bug.code)).collect()
}

fn assert_parses(planted: &str, source: &str) {
    assert!(syn::parse_file(planted).is_ok(), "{planted}");
    assert_eq!(planted.lines().count(), source.lines().count());
}

#[test]
fn calls_and_assignments_are_dropped() {
    let body = "let é = 1; send(é)?;\n*count\n += 2; return é;";
    assert_eq!(bugs(body), ["drop: send(é)?;", "drop: *count += 2;"]);
}

#[test]
fn conditions_and_guards_are_fixed_or_negated() {
    let expected = ["never: a", "always: a", "negate: a"];
    assert_eq!(bugs("if a { 1 } else { 2 }"), expected);
    assert_eq!(bugs("match b { 1 if a => 1, _ => 2 }"), expected);
    assert_eq!(bugs("if let Some(a) = b {}"), ["never: let Some(a) = b"]);
}

#[test]
fn each_operator_of_a_chain_affects_its_neighbours() {
    let first = ["drop-left: a", "drop-right: b", "swap: a && b"];
    let second = ["drop-left: b", "drop-right: c", "swap: b && c"];
    assert_eq!(bugs("if a && b && c {}"), [second, first].concat());
    let outer = ["drop-left: a && b", "drop-right: c", "swap: a && b || c"];
    assert_eq!(bugs("a && b || c"), [outer, first].concat());
}

#[test]
fn bindings_stay_in_their_chain() {
    assert_eq!(bugs("if let Some(a) = b && a {}"), ["drop-right: a"]);
    assert!(bugs("if let Some(a) = b && let Some(c) = a {}").is_empty());
}

#[test]
fn comparisons_move_their_boundary() {
    assert_eq!(bugs("[a + 1 <= b, a > b, a == b]"), ["boundary: a + 1 <= b", "boundary: a > b"]);
    assert_eq!(bugs("if a < b {}").len(), 4);
}

#[test]
fn steps_of_one_are_skipped() {
    assert_eq!(bugs("a.checked_sub(1).saturating_add(2).max(1)"), ["by-one: a.checked_sub(1)"]);
}

#[test]
fn filters_keep_everything() {
    assert_eq!(bugs("a.filter(|b| b.is_up()).map(|b| b.id)"), ["keep-all: b.is_up()"]);
    assert_eq!(bugs("a.retain(|b| b.next.saturating_add(1) < c || d);").len(), 7);
}

#[test]
fn code_that_decides_nothing_has_no_sites() {
    for source in [
        "#[cfg(test)] mod tests { fn f() { g(); } }",
        "#[cfg(test)] impl A { fn f() { g(); } }",
        "#[cfg(feature = \"std\")] fn f() { g(); }",
        "fn f() { #[cfg(test)] g(); }",
        "impl fmt::Display for A { fn fmt() { g(); } }",
        "impl Debug for A { fn fmt() { g(); } }",
        "const fn f() { g(); }",
        "fn f() { const A: bool = 1 < 2; }",
        "impl A { fn audit_tables() { g(); } }",
        "fn f() -> bool { assert!(a < b); matches!(a, 1 if b) }",
    ] {
        assert!(find("f.rs", source).unwrap().is_empty(), "{source}");
    }
}

#[test]
fn ids_are_distinct_and_survive_a_move() {
    let ids = |source| Vec::from_iter(find("f.rs", source).unwrap().iter().map(|site| site[0].id));
    let before = ids("fn f() { g(); g(); }");
    assert_ne!(before[0], before[1]);
    assert_eq!(ids("fn e() { g(); }\nfn f() {\n g();\n g();\n}")[1..], before);
}
