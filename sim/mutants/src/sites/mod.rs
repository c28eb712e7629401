//! Finds the places in a file where a bug can be planted.
//!
//! Only code that decides something counts. Tests, assertions, audits and formatting are left
//! out, because a bug there does not change what a node does. So are macros, whose arguments need
//! not be expressions, and constant or conditional code, where the switch may not compile.

mod operators;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use syn::spanned::Spanned;
use syn::visit::{self, Visit};
use syn::{Attribute, Block, Signature};
use xxhash_rust::xxh3::xxh3_64;

use self::operators::Mutations;
use crate::bug::Bug;

/// How the names of functions begin that only check or measure the state.
const AUDITS: [&str; 3] = ["audit", "tables", "sizes"];

/// One statement, condition or operator, with the bugs that are possible there. There is at least
/// one.
pub(crate) type Site = Vec<Bug>;

/// Returns the sites in `source`, which is the text of `file`.
pub(crate) fn find(file: &str, source: &str) -> syn::Result<Vec<Site>> {
    let mut finder =
        Finder { file, source, function: None, occurrences: BTreeMap::new(), sites: Vec::new() };
    finder.visit_file(&syn::parse_file(source)?);
    Ok(finder.sites)
}

struct Finder<'a> {
    file: &'a str,
    source: &'a str,
    /// The name and the lines of the function that is being visited.
    function: Option<(String, RangeInclusive<usize>)>,
    /// How often each description of a bug has occurred, to give equal code different ids.
    occurrences: BTreeMap<String, usize>,
    sites: Vec<Site>,
}

impl Finder<'_> {
    fn visit_function(&mut self, attributes: &[Attribute], signature: &Signature, body: &Block) {
        let name = signature.ident.to_string();
        let is_audit = AUDITS.iter().any(|prefix| name.starts_with(prefix));
        if is_audit || signature.constness.is_some() || is_conditional(attributes) {
            return;
        }
        let first_line = signature.ident.span().start().line;
        let last_line = body.brace_token.span.close().end().line;
        let outer = self.function.replace((name, first_line..=last_line));
        self.visit_block(body);
        self.function = outer;
    }

    fn add(&mut self, site: Option<Mutations>) {
        let (Some(site), Some((function, function_lines))) = (site, &self.function) else { return };
        let mut bugs = Vec::new();
        for (operator, edit) in site.edits {
            let words = Vec::from_iter(self.source[edit.range.clone()].split_whitespace());
            let code = words.join(" ");
            let description = format!("{} {function} {operator} {code}", self.file);
            let occurrence = self.occurrences.entry(description.clone()).or_default();
            *occurrence += 1;
            bugs.push(Bug {
                id: xxh3_64(format!("{description} {occurrence}").as_bytes()),
                file: self.file.to_owned(),
                line: site.line,
                function: function.clone(),
                function_lines: function_lines.clone(),
                operator,
                code,
                edit,
            });
        }
        self.sites.push(bugs);
    }
}

impl Visit<'_> for Finder<'_> {
    fn visit_item_mod(&mut self, module: &syn::ItemMod) {
        if !is_conditional(&module.attrs) {
            visit::visit_item_mod(self, module);
        }
    }

    fn visit_item_impl(&mut self, block: &syn::ItemImpl) {
        let implemented = block.trait_.as_ref().and_then(|(path, _)| path.segments.last());
        let formats =
            implemented.is_some_and(|name| name.ident == "Display" || name.ident == "Debug");
        if !formats && !is_conditional(&block.attrs) {
            visit::visit_item_impl(self, block);
        }
    }

    fn visit_item_const(&mut self, _: &syn::ItemConst) {}

    fn visit_item_fn(&mut self, function: &syn::ItemFn) {
        self.visit_function(&function.attrs, &function.sig, &function.block);
    }

    fn visit_impl_item_fn(&mut self, method: &syn::ImplItemFn) {
        self.visit_function(&method.attrs, &method.sig, &method.block);
    }

    fn visit_trait_item_fn(&mut self, method: &syn::TraitItemFn) {
        if let Some(body) = &method.default {
            self.visit_function(&method.attrs, &method.sig, body);
        }
    }

    fn visit_stmt(&mut self, statement: &syn::Stmt) {
        if !self.source[statement.span().byte_range()].starts_with("#[cfg(") {
            self.add(operators::statement(statement));
            visit::visit_stmt(self, statement);
        }
    }

    fn visit_expr_if(&mut self, branch: &syn::ExprIf) {
        self.add(operators::condition(&branch.cond));
        visit::visit_expr_if(self, branch);
    }

    fn visit_pat_guard(&mut self, guarded: &syn::PatGuard) {
        self.add(operators::condition(&guarded.guard));
        visit::visit_pat_guard(self, guarded);
    }

    fn visit_expr_binary(&mut self, binary: &syn::ExprBinary) {
        self.add(operators::logic(binary));
        self.add(operators::comparison(binary));
        visit::visit_expr_binary(self, binary);
    }

    fn visit_expr_method_call(&mut self, call: &syn::ExprMethodCall) {
        self.add(operators::step(call));
        self.add(operators::filter(call));
        visit::visit_expr_method_call(self, call);
    }
}

fn is_conditional(attributes: &[Attribute]) -> bool {
    attributes.iter().any(|attribute| attribute.path().is_ident("cfg"))
}

#[cfg(test)]
mod tests;
