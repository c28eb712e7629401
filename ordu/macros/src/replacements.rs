//! Refuses a method that replaces a field of a type in `ordu::merge`.
//!
//! Such a value knows which writes it has removed. After `self.items = Set::new()` it no longer
//! does, and a merge brings them back. A macro sees no types, so it finds each field that a method
//! replaces, and lets the compiler ask for its type.

use proc_macro2::{Span, TokenStream};
use quote::{quote, quote_spanned};
use syn::spanned::Spanned;
use syn::visit_mut::{self, VisitMut};
use syn::{Attribute, Expr, ExprAssign, ExprCall, ImplItem, Item, ItemImpl, Member, UnOp};

pub(crate) fn checks(block: &mut ItemImpl) -> TokenStream {
    let mut checks = Vec::new();
    for item in &mut block.items {
        let ImplItem::Fn(function) = item else { continue };
        let mut search = Search::default();
        search.visit_impl_item_fn_mut(function);
        if !search.has_cfg {
            checks.extend(search.fields.iter().map(|(span, path)| {
                let span = Span::call_site().located_at(*span);
                quote_spanned! {span=>
                    Probe::of(&raw const (*state) #(.#path)*).check_replacement(());
                }
            }));
        }
    }
    if checks.is_empty() {
        return TokenStream::new();
    }
    let ty = &block.self_ty;
    quote! {
        #[allow(unused_imports, clippy::all)]
        const _: fn(&#ty) = |state| {
            use ::ordu::internal::merge::{Probe, WithoutMerge as _};
            #(#checks)*
        };
    }
}

#[derive(Default)]
struct Search {
    fields: Vec<(Span, Vec<Member>)>,
    /// A field may then exist only under the same condition.
    has_cfg: bool,
}

impl Search {
    fn add(&mut self, place: &Expr) {
        if let Expr::Tuple(places) = place {
            places.elems.iter().for_each(|place| self.add(place));
        }
        self.fields.extend(path_from_self(place).map(|path| (place.span(), path)));
    }
}

impl VisitMut for Search {
    fn visit_expr_assign_mut(&mut self, assignment: &mut ExprAssign) {
        self.add(&assignment.left);
        visit_mut::visit_expr_assign_mut(self, assignment);
    }

    fn visit_expr_call_mut(&mut self, call: &mut ExprCall) {
        if let Expr::Path(function) = &*call.func
            && let Some(last) = function.path.segments.last()
            && ["take", "replace", "swap"].iter().any(|name| last.ident == name)
            && function.path.segments.iter().rev().nth(1).is_none_or(|module| module.ident == "mem")
        {
            for argument in &call.args {
                if let Expr::Reference(place) = argument
                    && place.mutability.is_some()
                {
                    self.add(&place.expr);
                }
            }
        }
        visit_mut::visit_expr_call_mut(self, call);
    }

    fn visit_attribute_mut(&mut self, attribute: &mut Attribute) {
        self.has_cfg |= attribute.path().is_ident("cfg");
    }

    fn visit_item_mut(&mut self, _: &mut Item) {}
}

/// Returns `[a, b]` for `self.a.b`, and no member for `*self`.
fn path_from_self(place: &Expr) -> Option<Vec<Member>> {
    let is_self = |expr: &Expr| matches!(expr, Expr::Path(path) if path.path.is_ident("self"));
    if let Expr::Unary(unary) = place {
        return (matches!(unary.op, UnOp::Deref(_)) && is_self(&unary.expr)).then(Vec::new);
    }
    let Expr::Field(field) = place else { return None };
    let mut path = if is_self(&field.base) { Vec::new() } else { path_from_self(&field.base)? };
    path.push(field.member.clone());
    Some(path)
}
