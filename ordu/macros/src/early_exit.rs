//! Refuses a `?` that could commit half of a method.
//!
//! An `Err` rolls a turn back, but a `None` is an ordinary reply, which commits what the method has
//! changed so far. A macro sees no types, so it cannot tell whether anything has changed. Hence one
//! rule: **a method that can write and returns an `Option` cannot use `?`.**

use quote::ToTokens;
use syn::punctuated::Punctuated;
use syn::visit_mut::{self, VisitMut};
use syn::{Error, Expr, ExprTry, ImplItemFn, Item, Macro, Result, Token};

/// A longer operand would make the advice hard to read.
const OPERAND_CHARS_MAX: usize = 60;

pub(crate) fn check(method: &mut ImplItemFn) -> Result<()> {
    let mut search = Search(None);
    search.visit_block_mut(&mut method.block);
    search.0.map_or(Ok(()), Err)
}

/// Has the error for the first `?`.
struct Search(Option<Error>);

impl VisitMut for Search {
    fn visit_expr_mut(&mut self, expr: &mut Expr) {
        // A `?` in there leaves only the closure or the block.
        if !matches!(expr, Expr::Closure(_) | Expr::Async(_)) {
            visit_mut::visit_expr_mut(self, expr);
        }
    }

    fn visit_expr_try_mut(&mut self, exit: &mut ExprTry) {
        self.visit_expr_mut(&mut exit.expr);
        self.0.get_or_insert_with(|| Error::new(exit.question_token.span, advice(&exit.expr)));
    }

    fn visit_macro_mut(&mut self, call: &mut Macro) {
        // Most macros, such as `format!` and `vec!`, take a list of expressions.
        let arguments = call.parse_body_with(Punctuated::<Expr, Token![,]>::parse_terminated);
        arguments.into_iter().flatten().for_each(|mut expr| self.visit_expr_mut(&mut expr));
    }

    fn visit_item_mut(&mut self, _: &mut Item) {}
}

fn advice(operand: &Expr) -> String {
    let text = operand.to_token_stream().to_string().replace(" .", ".").replace(". ", ".");
    let operand =
        if text.len() <= OPERAND_CHARS_MAX { text.replace(" (", "(") } else { "..".into() };
    format!(
        "a method that can write and returns an `Option` cannot use `?`, because a `None` commits \
         its changes\n\
         to commit them, write: let Some(value) = {operand} else {{ return None }};\n\
         to roll them back, return a `Result`, and write: {operand}.ok_or(\"why\")?"
    )
}

#[cfg(test)]
mod tests {
    fn check(body: &str) -> Result<(), String> {
        let method = format!("fn f(&mut self, cx: &mut Turn<Self>) -> Option<u8> {{ {body} }}");
        super::check(&mut syn::parse_str(&method).unwrap()).map_err(|error| error.to_string())
    }

    #[test]
    fn each_exit_is_refused_with_the_code_to_write() {
        for (body, operand) in [
            ("self.n += 1; self.v.first()?", "self.v.first()"),
            ("self.helper()?", "self.helper()"),
            ("Some(self.v.pop()?.checked_sub(1)?)", "self.v.pop()"),
            ("if self.is_open { println!(\"{}\", x?); } None", "x"),
        ] {
            let advice = check(body).unwrap_err();
            assert!(advice.contains(&format!("let Some(value) = {operand} else")), "{advice}");
        }
    }

    #[test]
    fn exit_that_does_not_leave_the_method_is_accepted() {
        for body in [
            "if self.is_paused { return None; } self.queue.pop()",
            "let Some(x) = self.v.pop() else { return None }; Some(x)",
            "self.v.iter().find_map(|x| x.checked_sub(1)?.checked_sub(1))",
            "async { self.v.first()?.checked_sub(1) }.await",
            "fn half(x: Option<u8>) -> Option<u8> { Some(x? / 2) } half(self.v.pop())",
        ] {
            assert_eq!(check(body), Ok(()), "{body}");
        }
    }
}
