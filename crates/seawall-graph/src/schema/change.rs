//! Schema compatibility: finds the stored data that a schema change would lose or misread.
//!
//! Stored data identifies types and fields by number. A number must keep its meaning, a field must keep its
//! type, and valid data must stay valid. Otherwise a client could read a URL as a name, or be unable to
//! update an object without first fixing unrelated fields. Always allowed: new types, new optional fields,
//! higher maximums, making a field optional, a change between `int` and `id`, `unique`, and `range_max`.
//!
//! A type or field is removed by *retiring* its number: its stored data is hidden, and the number is never
//! reused. Retired numbers stay in the schema for ever, because nothing else records them.
//!
//! These rules protect stored data, so callers first restrict the old schema to the types that have some.

use super::{Field, Inverse, Schema};

pub(super) fn losses(old: &Schema, new: &Schema) -> Vec<String> {
    let mut losses = Losses(Vec::new());
    let objects = |schema: &Schema| {
        schema.objects.iter().map(|kind| (kind.otype.0, kind.name.to_string())).collect::<Vec<_>>()
    };
    let assocs = |schema: &Schema| {
        schema.assocs.iter().map(|kind| (kind.atype.0, kind.name.to_string())).collect::<Vec<_>>()
    };
    let retired = (&*old.retired_objects, &*new.retired_objects);
    losses.check_names("object", "retired.objects", retired, &objects(old), &objects(new));
    let retired = (&*old.retired_assocs, &*new.retired_assocs);
    losses.check_names("association", "retired.associations", retired, &assocs(old), &assocs(new));

    for old_def in &old.objects {
        let Some(new_def) = new.object(&old_def.name).filter(|new_def| new_def.otype == old_def.otype) else {
            continue;
        };
        let key = format!("object.{}", old_def.name);
        losses.check_not_lowered(&key, "data_max", old_def.data_max, new_def.data_max);
        losses.check_fields(&key, (&old_def.fields, &old_def.retired), (&new_def.fields, &new_def.retired));
    }
    for old_def in &old.assocs {
        let Some(new_def) = new.assoc(&old_def.name).filter(|new_def| new_def.atype == old_def.atype) else {
            continue;
        };
        let key = format!("association.{}", old_def.name);
        losses.check_not_lowered(&key, "data_max", old_def.data_max, new_def.data_max);
        losses.check_fields(&key, (&old_def.fields, &old_def.retired), (&new_def.fields, &new_def.retired));
        if old_def.inverse != new_def.inverse {
            let inverse_name = |schema: &Schema, inverse| match inverse {
                Inverse::None => "none".to_owned(),
                Inverse::Same => "same".to_owned(),
                Inverse::Type(other) => {
                    schema.assoc_kind(other).map_or(String::new(), |kind| kind.name.to_string())
                }
            };
            losses.0.push(format!(
                "{key}.inverse: cannot change from \"{}\" to \"{}\", because stored lists would not \
                     match; add a new type",
                inverse_name(old, old_def.inverse),
                inverse_name(new, new_def.inverse)
            ));
        }
    }
    losses.0
}

struct Losses(Vec<String>);

impl Losses {
    /// Checks that each type or field keeps its number and name, or is permanently retired.
    fn check_names<N>(
        &mut self,
        key: &str,
        retired_key: &str,
        (old_retired, new_retired): (&[N], &[N]),
        old: &[(N, String)],
        new: &[(N, String)],
    ) where
        N: Copy + PartialEq + std::fmt::Display,
    {
        for (number, name) in old {
            let same_name = new.iter().find(|(_, other)| other == name);
            let same_number = new.iter().find(|(other, _)| other == number);
            match (same_name, same_number) {
                (_, Some((_, other))) if other != name => self.0.push(format!(
                    "{key}.{other}: number {number} already belongs to `{name}`; choose a number that \
                         was never used"
                )),
                (Some(_), Some(_)) => {}
                // The number is retired. The name may be reused with a new number, which old data cannot
                // match.
                _ if new_retired.contains(number) => {}
                (Some((other, _)), None) => self.0.push(format!(
                    "{key}.{name}: its number is {number}, not {other}; keep the number, or add \
                         {number} to {retired_key}"
                )),
                _ => self.0.push(format!(
                    "{key}.{name}: removed without being retired; to hide its stored data, add \
                         {number} to {retired_key}"
                )),
            }
        }
        for number in old_retired.iter().filter(|number| !new_retired.contains(number)) {
            self.0.push(format!("{retired_key}: {number} is missing; a retired number must stay retired"));
        }
    }

    fn check_not_lowered(&mut self, key: &str, limit: &str, old: u32, new: u32) {
        if new < old {
            self.0.push(format!(
                "{key}.{limit}: cannot be lowered from {old}, because stored data may be that long"
            ));
        }
    }

    fn check_fields(
        &mut self,
        key: &str,
        (old, old_retired): (&[Field], &[u8]),
        (new, new_retired): (&[Field], &[u8]),
    ) {
        let names = |fields: &[Field]| {
            fields.iter().map(|field| (field.number, field.name.to_string())).collect::<Vec<_>>()
        };
        let prefix = format!("{key}.fields");
        let retired_key = format!("{key}.retired");
        self.check_names(&prefix, &retired_key, (old_retired, new_retired), &names(old), &names(new));
        for field in new {
            let key = format!("{prefix}.{}", field.name);
            let old_def =
                old.iter().find(|old_def| old_def.number == field.number && old_def.name == field.name);
            let Some(old_def) = old_def else {
                if field.required {
                    self.0.push(format!(
                        "{key}.required: a new field cannot be required, because stored data lacks it"
                    ));
                }
                continue;
            };
            let are_integers = old_def.field_type.is_integer() && field.field_type.is_integer();
            if old_def.field_type != field.field_type && !are_integers {
                self.0.push(format!(
                    "{key}.type: cannot change from \"{}\" to \"{}\", because stored data would be \
                         misread; retire number {} and add a new field",
                    old_def.field_type.name(),
                    field.field_type.name(),
                    field.number
                ));
                continue;
            }
            if field.required && !old_def.required {
                self.0.push(format!(
                    "{key}.required: an optional field cannot become required, because stored data may \
                     lack it"
                ));
            }
            self.check_not_lowered(&key, "max", old_def.max, field.max);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: &str = r#"
[object.user]
number = 1
retired = [9]
fields.name = { number = 1, type = "text", required = true, max = 100 }
fields.age = { number = 2, type = "int" }
[object.post]
number = 2
[association.likes]
number = 1
inverse = "liked_by"
[association.liked_by]
number = 2
inverse = "likes"
[association.blocks]
number = 3
[retired]
objects = [7]
"#;

    /// The losses from applying these text replacements to the schema above.
    fn losses_after(changes: &[(&str, &str)]) -> Vec<String> {
        let mut text = OLD.to_owned();
        for (from, to) in changes {
            assert!(text.contains(from), "{from}");
            text = text.replacen(from, to, 1);
        }
        Schema::parse(&text).unwrap().losses(&Schema::parse(OLD).unwrap())
    }

    #[test]
    fn additive_changes_are_compatible() {
        let none: [&str; 0] = [];
        assert_eq!(losses_after(&[]), none);
        assert_eq!(losses_after(&[("max = 100", "max = 200"), ("required = true, ", "")]), none);
        let new_field = "fields.new = { number = 3, type = \"bytes\" }\n[object.post]";
        assert_eq!(losses_after(&[("[object.post]", new_field)]), none);
        let new_type = "[object.page]\nnumber = 3\nfields.a = { number = 1, type = \"int\", required = true }\n[retired]";
        assert_eq!(losses_after(&[("[retired]", new_type)]), none);
        assert_eq!(losses_after(&[("number = 3", "number = 3\nrange_max = 5")]), none);
    }

    #[test]
    fn retiring_a_number_is_compatible() {
        let none: [&str; 0] = [];
        let age = "fields.age = { number = 2, type = \"int\" }\n";
        assert_eq!(losses_after(&[(age, ""), ("[9]", "[9, 2]")]), none);
        // The name is reused with a new number.
        assert_eq!(
            losses_after(&[("number = 2, type = \"int\"", "number = 3, type = \"text\""), ("[9]", "[9, 2]")]),
            none
        );
        assert_eq!(
            losses_after(&[("[object.post]\nnumber = 2\n", ""), ("objects = [7]", "objects = [7, 2]")]),
            none
        );
    }

    #[test]
    fn each_loss_is_reported_with_a_fix() {
        for (changes, expected) in [
            (
                &[("fields.age = { number = 2, type = \"int\" }\n", "")][..],
                "object.user.fields.age: removed without being retired",
            ),
            (
                &[("[object.post]\nnumber = 2\n", "")],
                "object.post: removed without being retired; to hide its stored data, add 2 to \
                     retired.objects",
            ),
            (
                &[("fields.age", "fields.years")],
                "object.user.fields.years: number 2 already belongs to `age`",
            ),
            (
                &[("age = { number = 2", "age = { number = 3")],
                "object.user.fields.age: its number is 2, not 3",
            ),
            (&[("[object.post]", "[object.entry]")], "object.entry: number 2 already belongs to `post`"),
            (
                &[("type = \"int\"", "type = \"real\"")],
                "object.user.fields.age.type: cannot change from \"int\"",
            ),
            (
                &[("type = \"int\"", "type = \"int\", required = true")],
                "object.user.fields.age.required: an optional field cannot become required",
            ),
            (
                &[(
                    "[object.post]",
                    "fields.b = { number = 3, type = \"int\", required = true }\n[object.post]",
                )],
                "object.user.fields.b.required: a new field cannot be required",
            ),
            (&[("max = 100", "max = 99")], "object.user.fields.name.max: cannot be lowered from 100"),
            (
                &[("[object.post]", "[object.post]\ndata_max = 1000")],
                "object.post.data_max: cannot be lowered from 65536",
            ),
            (
                &[("number = 3", "number = 3\ninverse = \"same\"")],
                "association.blocks.inverse: cannot change from \"none\"",
            ),
            (&[("[9]", "[]")], "object.user.retired: 9 is missing"),
            (&[("objects = [7]", "objects = []")], "retired.objects: 7 is missing"),
        ] {
            let losses = losses_after(changes);
            assert!(losses.len() == 1 && losses[0].starts_with(expected), "{changes:?}: {losses:#?}");
        }
    }

    #[test]
    fn several_losses_are_reported_together() {
        let losses = losses_after(&[
            ("inverse = \"liked_by\"", ""),
            ("inverse = \"likes\"", ""),
            ("max = 100", "max = 9"),
        ]);
        assert_eq!(losses.len(), 3, "{losses:#?}");
    }
}
