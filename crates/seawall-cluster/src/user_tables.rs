//! A system's declaration of the tables that hold a user's data. `hk` is the user's shard-key hash.

use std::collections::BTreeSet;

pub use seawall_store::Sql;
use seawall_store::{Migration, Op};

/// A column whose name contains one of these refers to a user.
const USER_WORDS: [&str; 8] =
    ["user", "author", "owner", "inviter", "member", "recipient", "profile", "application"];

/// The tables that hold a user's data, by what happens when the account is deleted.
#[derive(Debug, Clone, Copy)]
pub struct UserTables {
    /// Tables that are placed with the user, each with the statement that deletes the user's rows.
    /// [`user_rows!`](crate::user_rows) builds an entry.
    pub deleted: &'static [(&'static str, Sql)],
    /// Tables that need code of their own, or whose rows expire or stay. Say which beside each.
    pub elsewhere: &'static [&'static str],
}

/// An entry of [`UserTables::deleted`], given the table and the column of the user's id.
#[doc(hidden)]
#[macro_export]
macro_rules! user_rows {
    ($table:literal, $column:literal) => {
        (
            $table,
            $crate::user_tables::Sql {
                name: concat!("delete a user's rows in ", $table),
                text: concat!("DELETE FROM ", $table, " WHERE hk = $1 AND ", $column, " = $2"),
            },
        )
    };
}

impl UserTables {
    /// The statements that delete a user's rows, for one batch.
    #[must_use]
    pub fn delete(&self, hk: i64, user: i64) -> Vec<Op> {
        self.deleted.iter().map(|(_, sql)| Op::any(sql, vec![hk.into(), user.into()])).collect()
    }

    /// The tables of `schema` that have a user column and are not declared. It goes by the names of columns, so it
    /// does not find a user inside a JSON body.
    #[must_use]
    pub fn undeclared(&self, schema: &[Migration]) -> BTreeSet<String> {
        let mut tables = BTreeSet::new();
        for migration in schema {
            let lines = migration.sql.lines().filter_map(|line| line.split("--").next());
            let sql = lines.collect::<Vec<_>>().join(" ").to_lowercase().replace(" if not exists", "");
            tables.extend(sql.split(';').filter_map(table_with_user_column));
        }

        for name in self.deleted.iter().map(|(name, _)| name).chain(self.elsewhere) {
            tables.remove(*name);
        }
        tables
    }
}

fn table_with_user_column(statement: &str) -> Option<String> {
    let words: Vec<&str> = statement.split([' ', '(']).filter(|word| !word.is_empty()).collect();
    let ["create" | "alter", "table", name, columns @ ..] = words.as_slice() else { return None };

    let columns = columns.join(" ");
    USER_WORDS.into_iter().any(|word| columns.contains(word)).then(|| (*name).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_created_and_altered_tables_that_are_undeclared() {
        const TABLES: UserTables =
            UserTables { deleted: &[user_rows!("notes", "user_id")], elsewhere: &["posts"] };
        let sql = "
            CREATE TABLE notes (hk BIGINT, user_id BIGINT);
            CREATE TABLE posts (hk BIGINT, author_id BIGINT);
            -- One row; not for a user.
            CREATE TABLE likes(user_id BIGINT);
            CREATE TABLE owner_lease (hk BIGINT);
            CREATE TABLE tags (hk BIGINT);
            ALTER TABLE tags ADD COLUMN owner_id BIGINT";

        let undeclared = TABLES.undeclared(&[Migration { version: 1, sql }]);
        assert_eq!(Vec::from_iter(undeclared), ["likes", "tags"]);
    }
}
