//! Finds a `?` that could commit half of a method.
//!
//! An `Err` rolls a turn back, but a `None` is an ordinary reply. So in a writing method that
//! returns an `Option`, a `?` commits what the method has changed so far. That is harmless while
//! nothing can have changed yet, as in `let job = self.queue.pop()?;` at the start of a method.
//!
//! A macro sees no types, so it goes by the names of the standard library. A call with any other
//! name may write if it mentions the entity.

use proc_macro2::{Span, TokenStream, TokenTree};
use quote::ToTokens;
use syn::punctuated::Punctuated;
use syn::visit_mut::{self, VisitMut};
use syn::{Error, Expr, FnArg, Ident, ImplItemFn, Item, Macro, Pat, Result, Token};

const ADVICE: &str = "this `?` would commit what the method has changed before it, because only an \
                      `Err` rolls back; return a `Result` and use `.ok_or(..)?`, or write \
                      `let Some(..) = .. else { return None }` to keep the changes";

/// Methods of a field that only read it. So does any name that begins with `checked_` or `is_`.
const READS: [&str; 14] = [
    "as_deref",
    "as_ref",
    "as_str",
    "clone",
    "contains",
    "contains_key",
    "find",
    "first",
    "get",
    "iter",
    "keys",
    "last",
    "len",
    "values",
];

/// Methods that have changed their receiver whenever they return `Some`, by their first word.
const REMOVALS: [&str; 6] = ["next", "pop", "remove", "replace", "swap", "take"];

/// Methods of an `Option` that never turn `Some` into `None`.
const KEEPS_SOME: [&str; 7] = ["as_deref", "as_ref", "cloned", "copied", "inspect", "map", "or"];

/// `method` must return an `Option`.
pub(crate) fn check(method: &mut ImplItemFn) -> Result<()> {
    let context = match method.sig.inputs.last() {
        Some(FnArg::Typed(input)) if matches!(*input.ty, syn::Type::Reference(_)) => {
            if let Pat::Ident(name) = &*input.pat {
                Some(name.ident.clone())
            } else {
                None
            }
        }
        Some(_) | None => None,
    };
    let mut search =
        Search { context, may_have_changed: false, has_exited_after_change: false, found: None };
    search.visit_block_mut(&mut method.block);
    search.found.map_or(Ok(()), |span| Err(Error::new(span, ADVICE)))
}

/// Walks through a body in the order in which it runs.
struct Search {
    /// The name of the parameter with the `Turn`.
    context: Option<Ident>,
    /// Whether code has run that may have changed the entity, or used its context.
    may_have_changed: bool,
    /// Whether that was so after the last `?`.
    has_exited_after_change: bool,
    found: Option<Span>,
}

impl Search {
    fn mentions_entity(&self, tokens: TokenStream) -> bool {
        tokens.into_iter().any(|token| match token {
            TokenTree::Ident(name) => name == "self" || Some(&name) == self.context.as_ref(),
            TokenTree::Group(group) => self.mentions_entity(group.stream()),
            TokenTree::Punct(_) | TokenTree::Literal(_) => false,
        })
    }

    fn note(&mut self, code: &impl ToTokens) {
        self.may_have_changed |= self.mentions_entity(code.to_token_stream());
    }

    /// Returns whether `operand` can yield `None` after it has changed something itself, as
    /// `self.queue.pop().filter(..)` does.
    #[allow(clippy::wildcard_enum_match_arm, reason = "syn has forty sorts of expressions")]
    fn can_lose_change(&self, operand: &Expr, is_filtered: bool) -> bool {
        match operand {
            Expr::MethodCall(call) => {
                let name = call.method.to_string();
                let is_removal = is_own_field(&call.receiver)
                    && name.split('_').next().is_some_and(|word| REMOVALS.contains(&word));
                let filters = is_filtered || !KEEPS_SOME.contains(&name.as_str());
                is_removal && is_filtered || self.can_lose_change(&call.receiver, filters)
            }
            Expr::Await(inner) => self.can_lose_change(&inner.base, is_filtered),
            Expr::Paren(inner) => self.can_lose_change(&inner.expr, is_filtered),
            Expr::Block(inner) => {
                let mut statements = inner.block.stmts.iter().rev().skip(1);
                statements.any(|statement| self.mentions_entity(statement.to_token_stream()))
            }
            _ => false,
        }
    }
}

/// Returns whether `expr` is like `self.cart.lines`.
fn is_own_field(expr: &Expr) -> bool {
    let Expr::Field(field) = expr else { return false };
    matches!(&*field.base, Expr::Path(base) if base.path.is_ident("self"))
        || is_own_field(&field.base)
}

fn only_reads(method: &Ident) -> bool {
    let name = method.to_string();
    READS.contains(&name.as_str()) || name.starts_with("checked_") || name.starts_with("is_")
}

impl VisitMut for Search {
    #[allow(clippy::wildcard_enum_match_arm, reason = "syn has forty sorts of expressions")]
    fn visit_expr_mut(&mut self, expr: &mut Expr) {
        match expr {
            // An operand that returns `None` has done nothing, as with `pop` or `remove`. That
            // doesn't hold for a second `?` in the same chain.
            Expr::Try(exit) => {
                let mut was_changed =
                    self.may_have_changed || self.can_lose_change(&exit.expr, false);
                self.has_exited_after_change = false;
                self.visit_expr_mut(&mut exit.expr);
                was_changed |= self.has_exited_after_change;
                if was_changed {
                    self.found.get_or_insert(exit.question_token.span);
                }
                self.has_exited_after_change = self.may_have_changed;
            }
            Expr::MethodCall(call) if is_own_field(&call.receiver) && only_reads(&call.method) => {
                call.args.iter_mut().for_each(|argument| self.visit_expr_mut(argument));
            }
            // A `?` in there leaves only the closure or the block.
            Expr::Closure(_) | Expr::Async(_) | Expr::Path(_) => self.note(expr),
            // The second round follows all of the first.
            Expr::ForLoop(_) | Expr::Loop(_) | Expr::While(_) => {
                self.note(expr);
                visit_mut::visit_expr_mut(self, expr);
            }
            // Only one arm runs.
            Expr::Match(choice) => {
                self.visit_expr_mut(&mut choice.expr);
                let (before, mut after) = (self.may_have_changed, self.may_have_changed);
                for arm in &mut choice.arms {
                    self.may_have_changed = before;
                    self.visit_arm_mut(arm);
                    after |= self.may_have_changed;
                }
                self.may_have_changed = after;
            }
            // The right side runs first.
            Expr::Assign(assignment) => {
                self.visit_expr_mut(&mut assignment.right);
                self.visit_expr_mut(&mut assignment.left);
            }
            _ => visit_mut::visit_expr_mut(self, expr),
        }
    }

    fn visit_macro_mut(&mut self, call: &mut Macro) {
        // Most macros, such as `format!` and `vec!`, take a list of expressions.
        match call.parse_body_with(Punctuated::<Expr, Token![,]>::parse_terminated) {
            Ok(mut arguments) => arguments.iter_mut().for_each(|expr| self.visit_expr_mut(expr)),
            Err(_) => self.note(call),
        }
    }

    fn visit_item_mut(&mut self, _: &mut Item) {}
}

#[cfg(test)]
mod tests {
    fn compiles(body: &str) -> bool {
        let method = format!("fn f(&mut self, cx: &mut Turn<Self>) -> Option<u8> {{ {body} }}");
        super::check(&mut syn::parse_str(&method).unwrap()).is_ok()
    }

    #[test]
    fn exit_after_a_change_is_refused() {
        for body in [
            "self.n += 1; self.v.first()?",
            "cx.send(call); x?",
            "self.v.pop().filter(|x| *x > 9)?",
            "self.map.remove(&key).await.map(f).and_then(g)?",
            "{ self.n += 1; self.v.first() }?",
            "self.v.get(self.advance())?; x?",
            "*self.v.get_mut(0)? += 1; x?",
        ] {
            assert!(!compiles(body), "{body}");
        }
    }

    #[test]
    fn exit_after_reads_is_accepted() {
        for body in [
            "self.v.pop()?",
            "self.map.remove(&key).await.map(f)?",
            "self.map.get(&key).await.filter(f)?",
            "self.v.iter().next().filter(f)?",
            "let x = self.n.checked_add(1)?; self.n = x.checked_sub(5)?; None",
            "let price = self.prices.get(item)?; self.n = self.n.checked_sub(*price)?; None",
        ] {
            assert!(compiles(body), "{body}");
        }
    }
}
