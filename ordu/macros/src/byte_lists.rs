//! Warns of a `Vec<u8>` in the signature of a method.
//!
//! Serde treats it like any other list, so each byte is a number of its own. Writing such a list as
//! bytes would break it inside an enum with `tag` or `untagged`, where serde buffers the content.

use proc_macro2::Span;
use syn::spanned::Spanned;
use syn::visit_mut::{self, VisitMut};
use syn::{FnArg, GenericArgument, ImplItem, ItemImpl, Type, parse_quote_spanned};

use crate::parse::{Actor, argument_of, last_segment};

/// A macro cannot emit a warning, so it mentions a deprecated item. It does so in the body of the
/// method, where `#[allow(deprecated)]` applies.
pub(crate) fn warn(actor: &Actor, block: &mut ItemImpl) {
    for item in &mut block.items {
        let ImplItem::Fn(item) = item else { continue };
        if actor.functions.iter().all(|function| function.name != item.sig.ident) {
            continue;
        }
        let mut found = ByteLists(Vec::new());
        for input in &mut item.sig.inputs {
            // An attribute such as `with = "serde_bytes"` can choose another encoding.
            if let FnArg::Typed(input) = input
                && input.attrs.iter().all(|attribute| !attribute.path().is_ident("serde"))
            {
                found.visit_type_mut(&mut input.ty);
            }
        }
        found.visit_return_type_mut(&mut item.sig.output);
        for span in found.0 {
            let mention = parse_quote_spanned!(span=> let () = ::ordu::internal::VEC_OF_BYTES;);
            item.block.stmts.insert(0, mention);
        }
    }
}

struct ByteLists(Vec<Span>);

impl VisitMut for ByteLists {
    fn visit_type_mut(&mut self, ty: &mut Type) {
        if let Some(GenericArgument::Type(element)) = argument_of("Vec", ty)
            && last_segment(element).is_some_and(|segment| segment.ident == "u8")
        {
            self.0.push(ty.span());
        }
        visit_mut::visit_type_mut(self, ty);
    }
}
