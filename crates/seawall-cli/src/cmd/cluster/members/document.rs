//! Rewrites a TOML file and keeps the operator's comments.

use toml::{Table, Value};
use toml_edit::{DocumentMut, Item, TableLike};

use crate::exit::Failure;

/// `text` with the values of `new`. Only the keys that differ are touched.
pub(super) fn rewrite(text: &str, new: &Table) -> Result<String, Failure> {
    let old: Table = text.parse().map_err(Failure::internal)?;
    let mut document: DocumentMut = text.parse().map_err(Failure::internal)?;
    patch(document.as_table_mut(), &old, new)?;
    Ok(document.to_string())
}

fn patch(section: &mut dyn TableLike, old: &Table, new: &Table) -> Result<(), Failure> {
    for key in old.keys().filter(|key| !new.contains_key(*key)) {
        section.remove(key);
    }

    for (key, value) in new.iter().filter(|(key, value)| old.get(*key) != Some(*value)) {
        if let Some(Value::Table(old)) = old.get(key)
            && let Value::Table(new) = value
            && let Some(inner) = section.get_mut(key).and_then(Item::as_table_like_mut)
        {
            patch(inner, old, new)?;
            continue;
        }

        let mut value: toml_edit::Value = value.to_string().parse().map_err(Failure::internal)?;
        match section.get_mut(key) {
            Some(Item::Value(current)) => {
                *value.decor_mut() = current.decor().clone();
                *current = value;
            }
            Some(current) => {
                *current =
                    Item::Value(value).into_array_of_tables().map_or_else(|item| item, Item::ArrayOfTables);
            }
            None => drop(section.insert(key, Item::Value(value))),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_change_and_comments_stay() {
        let text = "[a]\n# above\nlist = [1] # beside\ngone = 1\ninline = { x = 1 }\n\n[[a.row]]\nn = 1\n\n# last\n[b]\n";
        let new =
            "b.added.x = 1\n[a]\nlist = [2]\ninline.y = 2\nrow = [{ n = 1 }, { n = 2 }]".parse().unwrap();
        let rewritten = rewrite(text, &new).unwrap();
        assert_eq!(rewritten.parse::<Table>().unwrap(), new);
        assert!(
            rewritten.contains("# above\nlist = [2] # beside\n") && rewritten.contains("# last"),
            "{rewritten}"
        );
    }
}
