//! Finds a `?` that could commit half of a method.
//!
//! An `Err` rolls a turn back, but a `None` is an ordinary reply. So in a writing method that
//! returns an `Option`, a `?` commits what the method has changed so far. That is harmless while
//! nothing can have changed yet, as in `let job = self.queue.pop()?;` at the start of a method.

use proc_macro2::{Span, TokenStream, TokenTree};
use quote::ToTokens;
use syn::punctuated::Punctuated;
use syn::visit_mut::{self, VisitMut};
use syn::{Error, Expr, FnArg, Ident, ImplItemFn, Item, Macro, Pat, Result, Token};

const ADVICE: &str = "this `?` would commit what the method has changed before it, because only an \
                      `Err` rolls back; return a `Result` and use `.ok_or(..)?`, or write \
                      `let Some(..) = .. else { return None }` to keep the changes";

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
    /// Whether code that mentions the entity or its context has run. Without types, a macro cannot
    /// tell a read from a write.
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
}

impl VisitMut for Search {
    #[allow(clippy::wildcard_enum_match_arm, reason = "syn has forty sorts of expressions")]
    fn visit_expr_mut(&mut self, expr: &mut Expr) {
        match expr {
            // An operand that returns `None` has done nothing, as with `pop` or `remove`. That
            // doesn't hold for a second `?` in the same chain.
            Expr::Try(exit) => {
                let mut was_changed = self.may_have_changed;
                self.has_exited_after_change = false;
                self.visit_expr_mut(&mut exit.expr);
                was_changed |= self.has_exited_after_change;
                if was_changed {
                    self.found.get_or_insert(exit.question_token.span);
                }
                self.has_exited_after_change = self.may_have_changed;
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
