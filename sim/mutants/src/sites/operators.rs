//! The kinds of mistakes. Each function returns those that fit one piece of syntax, if any.
//!
//! Scores can only be compared while these stay the same.

use std::ops::Range;

use syn::spanned::Spanned;
use syn::{BinOp, Expr, ExprBinary, ExprLit, ExprMethodCall, Lit, Stmt};

use crate::bug::Edit;

/// The methods whose closure selects elements.
const FILTERS: [&str; 4] = ["filter", "retain", "take_if", "take_while"];

/// The mistakes that are possible at one site.
pub(super) struct Mutations {
    pub(super) line: usize,
    /// The name of each operator, with its edit.
    pub(super) edits: Vec<(&'static str, Edit)>,
}

/// Drops a call or an assignment.
pub(super) fn statement(statement: &Stmt) -> Option<Mutations> {
    let Stmt::Expr(expression, Some(_)) = statement else { return None };
    let is_jump = matches!(expression, Expr::Return(_) | Expr::Break(_) | Expr::Continue(_));
    let is_compound = matches!(
        expression,
        Expr::If(_) | Expr::Match(_) | Expr::ForLoop(_) | Expr::While(_) | Expr::Loop(_)
    );
    if is_jump || is_compound {
        return None;
    }
    at(statement, vec![("drop", Edit::around(bytes(statement), "if !BUG { ", " }"))])
}

/// Makes the condition of an `if` or of a guard always false, always true, or its opposite. A chain
/// of `&&` or `||` is left to [`logic`].
pub(super) fn condition(condition: &Expr) -> Option<Mutations> {
    let edits = match condition {
        Expr::Binary(ExprBinary { op: BinOp::And(_) | BinOp::Or(_), .. }) => Vec::new(),
        Expr::Let(_) => vec![("never", Edit::around(bytes(condition), "", " && !BUG"))],
        _ => vec![
            ("never", constant(condition, false)),
            ("always", constant(condition, true)),
            ("negate", Edit::around(bytes(condition), "NEGATE(", ")")),
        ],
    };
    at(condition, edits)
}

/// Ignores one of the two operands next to `&&` or `||`, or swaps one operator for the other.
pub(super) fn logic(binary: &ExprBinary) -> Option<Mutations> {
    let is_and = is_conjunction(&binary.op)?;
    let left = match &*binary.left {
        Expr::Binary(chain) if is_conjunction(&chain.op) == Some(is_and) => &*chain.right,
        single => single,
    };
    let right = &*binary.right;
    // A `let` binds names for the code after it, so it has to stay.
    let operands = [("drop-left", left), ("drop-right", right)].into_iter();
    let droppable = operands.filter(|(_, operand)| !matches!(operand, Expr::Let(_)));
    let mut edits =
        Vec::from_iter(droppable.map(|(name, operand)| (name, constant(operand, is_and))));
    if edits.len() == 2 {
        // Either operator yields its left operand, or else evaluates the right one. They differ
        // only in the value for which they do so.
        let needs_right = if is_and { "mutant_left != BUG" } else { "mutant_left == BUG" };
        let both = bytes(left).start..bytes(right).end;
        let swap = Edit::around(both, "({ let mutant_left = ", " } else { mutant_left } })");
        edits.push(("swap", swap.replacing(bytes(&binary.op), &format!("; if {needs_right} {{"))));
    }
    at(&binary.op, edits)
}

/// Turns `<` into `<=` and the reverse, and likewise `>` and `>=`.
pub(super) fn comparison(binary: &ExprBinary) -> Option<Mutations> {
    let (right, wrong) = match binary.op {
        BinOp::Lt(_) => ("<", "<="),
        BinOp::Le(_) => ("<=", "<"),
        BinOp::Gt(_) => (">", ">="),
        BinOp::Ge(_) => (">=", ">"),
        _ => return None,
    };
    // The `match` evaluates each operand once, and moves neither.
    let after = format!(")) {{ (a, b) => PICK(a {right} b, a {wrong} b) }})");
    let edit = Edit::around(bytes(binary), "(match (&(", &after);
    at(&binary.op, vec![("boundary", edit.replacing(bytes(&binary.op), "), &("))])
}

/// Adds or subtracts zero instead of one, in calls such as `saturating_add(1)`.
pub(super) fn step(call: &ExprMethodCall) -> Option<Mutations> {
    let Expr::Lit(ExprLit { lit: Lit::Int(amount), .. }) = call.args.first()? else { return None };
    let method = call.method.to_string();
    if amount.base10_digits() != "1" || !(method.ends_with("_add") || method.ends_with("_sub")) {
        return None;
    }
    let edit =
        Edit::around(bytes(call), "", "").replacing(bytes(amount), "if BUG { 0 } else { 1 }");
    at(amount, vec![("by-one", edit)])
}

/// Makes the closure of a filter accept every element.
pub(super) fn filter(call: &ExprMethodCall) -> Option<Mutations> {
    let Expr::Closure(closure) = call.args.first()? else { return None };
    if !FILTERS.iter().any(|name| call.method == name) {
        return None;
    }
    at(&closure.body, vec![("keep-all", constant(&closure.body, true))])
}

/// Returns true for `&&`, false for `||`, and `None` for other operators.
fn is_conjunction(operator: &BinOp) -> Option<bool> {
    match operator {
        BinOp::And(_) => Some(true),
        BinOp::Or(_) => Some(false),
        _ => None,
    }
}

/// Replaces the result of `condition` with `value`. Its side effects still happen.
fn constant(condition: &Expr, value: bool) -> Edit {
    Edit::around(bytes(condition), "PICK(", &format!(", {value})"))
}

fn at(syntax: &impl Spanned, edits: Vec<(&'static str, Edit)>) -> Option<Mutations> {
    (!edits.is_empty()).then(|| Mutations { line: syntax.span().start().line, edits })
}

fn bytes(syntax: &impl Spanned) -> Range<usize> {
    syntax.span().byte_range()
}
