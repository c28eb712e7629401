//! The commands that scan a kind for the entities that pass a filter.

use ordu_console::model::{List, ListedEntity};

use crate::client::Failure;
use crate::whole_kinds::Progress;
use crate::{Run, text};

const PAGE_MAX: u64 = 1_000;

impl Run<'_> {
    pub(crate) fn list(&self) -> Result<(), Failure> {
        if self.options.get_flag("json") {
            return self.scan(|entity| self.print(&entity, String::new));
        }
        let mut entities = Vec::new();
        self.scan(|entity| {
            entities.push(entity);
            Ok(())
        })?;
        entities.sort_by_key(|entity| entity.changed_ms);
        self.print(&(), || table(&entities))
    }

    pub(crate) fn keys(&self) -> Result<(), Failure> {
        self.scan(|entity| self.print(&entity.key, || text::line(&entity.key)))
    }

    /// Passes each entity that the options select to `take`.
    pub(crate) fn scan(
        &self,
        mut take: impl FnMut(ListedEntity) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let limit = self.options.try_get_one("limit").ok().flatten().copied().unwrap_or(u64::MAX);
        let mut progress = Progress::new();
        let (mut found, mut scanned) = (0, 0);
        let mut absent_paths = None::<Vec<String>>;
        let mut absent_values = None::<Vec<String>>;
        let mut after = None;
        while found < limit {
            let wanted = (limit - found).min(PAGE_MAX).to_string();
            let mut query = self.filtered_kind();
            query.extend([("after", after.as_deref()), ("limit", Some(&*wanted))]);
            let page: List = self.client.get("list", &query)?;
            found += page.entities.len() as u64;
            scanned += page.scanned;
            let absent = absent_paths.get_or_insert_with(|| page.absent_paths.clone());
            absent.retain(|path| page.absent_paths.contains(path));
            let absent = absent_values.get_or_insert_with(|| page.absent_values.clone());
            absent.retain(|value| page.absent_values.contains(value));
            if !page.entities.is_empty() {
                progress.clear();
            }
            page.entities.into_iter().try_for_each(&mut take)?;
            progress.show(|| format!("found {found} of {scanned} so far"));
            after = page.next;
            if after.is_none() {
                break;
            }
        }
        // An empty list must not pass for the answer to a misspelt question.
        match absent_paths.into_iter().flatten().next().filter(|_| 0 < scanned) {
            Some(path) => Err(Failure::Usage(format!(
                "none of {scanned} entities has a field {path:?}; `ordu list --limit 5` shows \
                 some, and a nested one is written as in purchase.customer"
            ))),
            None => {
                for value in absent_values.into_iter().flatten().filter(|_| after.is_none()) {
                    progress.say(&format!("no entity has {value}; case and spaces matter"));
                }
                Ok(())
            }
        }
    }

    /// Returns the parameters for the kind and for the filter.
    pub(crate) fn filtered_kind(&self) -> Vec<(&str, Option<&str>)> {
        let mut query = vec![
            self.kind(),
            ("changed_since", self.option("changed-since")),
            ("changed_before", self.option("changed-before")),
        ];
        let conditions = self.options.get_many::<String>("where").into_iter().flatten();
        query.extend(conditions.map(|condition| ("where", Some(condition.as_str()))));
        query
    }
}

pub(crate) fn table(entities: &[ListedEntity]) -> String {
    if entities.is_empty() {
        return text::line("No entity matches.");
    }
    let mut columns = Vec::<&str>::new();
    for (name, _) in entities.iter().flat_map(|entity| &entity.fields) {
        if !columns.contains(&&**name) {
            columns.push(name);
        }
    }
    let row = |entity: &ListedEntity| {
        let cell = |column: &&str| {
            let field = entity.fields.iter().find(|(name, _)| name == column);
            field.map(|(_, text)| text.clone()).unwrap_or_default()
        };
        let changed = entity.changed_ms.map(text::timestamp).unwrap_or_default();
        let cells = [entity.key.clone(), changed].into_iter().chain(columns.iter().map(cell));
        cells.chain(entity.problem.clone()).collect()
    };
    // The names keep their case, because a filter needs it.
    let headings = ["KEY", "CHANGED"].iter().chain(&columns).map(ToString::to_string).collect();
    text::grid(headings, entities.iter().map(row))
}
