//! Finds the methods that are used for a reply, but lack `#[ordu(reply)]`.
//!
//! The compiler would only say that the call lacks an argument, and suggest adding one.

use syn::visit_mut::{self, VisitMut};
use syn::{Expr, ExprMethodCall, Ident, ItemImpl};

/// Returns each `name` in `cx.ask(_, cx.handle().name(..))` or in the same place of `start_job`.
pub(crate) fn used_in(block: &ItemImpl) -> Vec<Ident> {
    let mut uses = Uses(Vec::new());
    uses.visit_item_impl_mut(&mut block.clone());
    uses.0
}

struct Uses(Vec<Ident>);

impl VisitMut for Uses {
    fn visit_expr_method_call_mut(&mut self, call: &mut ExprMethodCall) {
        let takes_reply = call.method == "ask" && call.args.len() == 2
            || call.method == "start_job" && call.args.len() == 3;
        if takes_reply
            && let Some(Expr::MethodCall(reply)) = call.args.last()
            && let Expr::MethodCall(handle) = &*reply.receiver
            && handle.method == "handle"
            && let (Expr::Path(asker), Expr::Path(owner)) = (&*call.receiver, &*handle.receiver)
            && asker.path.get_ident() == owner.path.get_ident()
        {
            self.0.push(reply.method.clone());
        }
        visit_mut::visit_expr_method_call_mut(self, call);
    }
}
