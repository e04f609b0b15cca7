//! Wraps a batch's statements in SQL that does on the server what `group` does with their results in this process.
//!
//! The wrapper fails unless the rows are as many as expected and within the limits. It can also leave them in two
//! transaction-local settings, as hexadecimal text: `seawall.answer` collects the result to store with an idempotency
//! key, in the format of `codec`, and `seawall.numbers` has an event's numbers. A stored function would be shorter, but
//! every move, split and restore, also by an older build, would have to carry it along.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::{Mutex, PoisonError};

use seawall_policy::Mono;
use tokio_postgres::Statement;
use tokio_postgres::types::Type;

use crate::sql::postgres::session::{Session, Typed};
use crate::sql::postgres::transaction::Abort;
use crate::sql::postgres::values;
use crate::types::{Op, Sql};

/// Parts of the server's message when a wrapper fails.
pub(super) const CONDITION_NOT_MET: &str = "seawall: condition not met";
const LARGE_RESULT: &str = "seawall: large result";

/// The shapes of the statements that a shard's writer has met, by text.
#[derive(Default)]
pub(super) struct Shapes(HashMap<&'static str, Vec<Shape>>);

/// A statement's parameter and result types.
pub(super) struct Shape {
    sql: &'static Sql,
    params: Vec<Type>,
    /// `None` if a column has no portable type.
    columns: Option<Vec<Column>>,
    wrappers: HashMap<Keeps, &'static Sql>,
}

/// What a wrapper leaves for later statements.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Keeps {
    pub(super) answer: bool,
    pub(super) numbers: bool,
    /// A result beyond its limits sets `seawall.excess` and is dropped. A failure would roll back only an isolated batch.
    pub(super) excess: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Column {
    Int,
    Real,
    Text,
    Blob,
    Bool,
}

impl Shapes {
    pub(super) fn find(&mut self, op: &Op) -> Option<&mut Shape> {
        self.0.get_mut(op.sql.text)?.iter_mut().find(|shape| {
            shape.params.len() == op.args.len()
                && shape.params.iter().zip(&op.args).all(|(param, value)| values::fits(param, value))
        })
    }

    /// Asks the server about those of `ops` that are new. An invalid statement stays unknown.
    pub(super) fn learn<'a>(
        &mut self,
        session: &mut Session,
        ops: impl Iterator<Item = &'a Op>,
        deadline: Mono,
    ) -> Result<(), Abort> {
        let mut seen = HashSet::new();
        let mut new: Vec<Typed> = Vec::new();
        for op in ops {
            if self.find(op).is_none()
                && seen.insert(op.sql.text)
                && values::check_arguments(op.sql.text, op.args.len()).is_ok()
            {
                new.push((op.sql, op.args.iter().map(values::type_of).collect()));
            }
        }
        if new.is_empty() {
            return Ok(());
        }

        let prepared = session.prepare_all(&new, |sql, statement| Shape::new(sql, &statement), deadline)?;
        for shape in prepared.kept {
            self.0.entry(shape.sql.text).or_default().push(shape);
        }
        Ok(())
    }
}

impl Shape {
    fn new(sql: &'static Sql, statement: &Statement) -> Shape {
        Shape {
            sql,
            params: statement.params().to_vec(),
            columns: statement.columns().iter().map(|column| Column::of(column.type_())).collect(),
            wrappers: HashMap::new(),
        }
    }

    /// `None` if the statement cannot be wrapped.
    pub(super) fn returns_rows(&self) -> Option<bool> {
        self.columns.as_ref().map(|columns| !columns.is_empty())
    }

    /// The wrapped statement. Its further arguments are the fewest and the most rows expected; then, if it returns rows, the limits of
    /// rows and bytes; then, if it keeps the answer, the bytes that precede its rows there.
    pub(super) fn wrapper(&mut self, keeps: Keeps) -> &'static Sql {
        let columns = self.columns.as_deref().unwrap_or_default();
        let build = || intern(self.sql.name, wrap(self.sql.text, self.params.len(), columns, keeps));
        self.wrappers.entry(keeps).or_insert_with(build)
    }
}

/// Whether a wrapper is valid SQL whenever its statement is, so that its errors are the statement's own.
pub(super) fn is_wrappable(op: &Op) -> bool {
    let text = op.sql.text.trim_start();
    ["SELECT", "VALUES", "INSERT", "UPDATE", "DELETE"].iter().any(|word| text.starts_with(word))
        && !text.contains(';')
}

/// Keeps a wrapper for the life of the process. Statements are constants, so their wrappers are few.
fn intern(name: &'static str, text: String) -> &'static Sql {
    static WRAPPERS: Mutex<BTreeMap<&'static str, &'static Sql>> = Mutex::new(BTreeMap::new());

    let mut wrappers = WRAPPERS.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(known) = wrappers.get(text.as_str()).copied() {
        return known;
    }
    let sql: &'static Sql = Box::leak(Box::new(Sql { name, text: text.leak() }));
    wrappers.insert(sql.text, sql);
    sql
}

fn wrap(text: &str, params: usize, columns: &[Column], keeps: Keeps) -> String {
    let [expected_min, expected_max, rows_max, bytes_max, prefix] = [1, 2, 3, 4, 5].map(|nth| params + nth);
    let unexpected = format!(
        "WHEN count(*) NOT BETWEEN ${expected_min} AND ${expected_max} THEN {}",
        fail(CONDITION_NOT_MET)
    );
    if columns.is_empty() {
        return format!(
            "WITH sw_rows AS ({text}\nRETURNING 1) SELECT CASE {unexpected} ELSE count(*) END FROM sw_rows"
        );
    }

    let names = Vec::from_iter((0..columns.len()).map(|index| format!("c{index}")));
    let each = |sql: fn(Column, &str) -> String, separator: &str| {
        Vec::from_iter(columns.iter().zip(&names).map(|(column, name)| sql(*column, name))).join(separator)
    };
    let mut condition = format!(
        "count(*) <= ${rows_max} AND coalesce(sum({}), 0) <= ${bytes_max}",
        each(Column::size, " + ")
    );
    if keeps.answer {
        let count = little_endian("count(*)", 4);
        let width = (columns.len() as u32).swap_bytes();
        let row = each(Column::encoded, " || ");
        condition += &format!(
            " AND set_config('seawall.answer', current_setting('seawall.answer') || encode(${prefix}, 'hex') \
             || {count} || coalesce(string_agg('{width:08x}' || {row}, ''), ''), true) IS NOT NULL"
        );
    }
    if keeps.numbers {
        let row = each(Column::number, " || ");
        condition += &format!(
            " AND set_config('seawall.numbers', coalesce((array_agg({row}))[1], ''), true) IS NOT NULL"
        );
    }

    let excess = if keeps.excess {
        "set_config('seawall.excess', '0', true)::int8".to_owned()
    } else {
        fail(LARGE_RESULT)
    };

    // A LIMIT is evaluated once, before the first row, and also if there is none.
    let names = names.join(", ");
    format!(
        "WITH sw_rows ({names}) AS ({text}\n) SELECT {names} FROM sw_rows \
         LIMIT (SELECT CASE {unexpected} WHEN {condition} THEN count(*) ELSE {excess} END FROM sw_rows)"
    )
}

/// Plain SQL cannot raise an error, so a cast fails. Its text explains the entry in the server's log.
fn fail(message: &str) -> String {
    format!("('{message}, rows: ' || count(*))::int8")
}

/// SQL for an integer's `bytes` bytes, little-endian, in hexadecimal: swaps the digits of each byte, then reverses all.
fn little_endian(number: &str, bytes: usize) -> String {
    const LOW_DIGITS: i64 = 0x0f0f_0f0f_0f0f_0f0f;
    let swapped = format!("(({number}::int8 & {LOW_DIGITS}) << 4) | (({number}::int8 >> 4) & {LOW_DIGITS})");
    format!("rpad(reverse(to_hex({swapped})), {}, '0')", 2 * bytes)
}

impl Column {
    fn of(column_type: &Type) -> Option<Column> {
        match *column_type {
            Type::INT8 | Type::INT4 | Type::INT2 => Some(Column::Int),
            Type::FLOAT8 => Some(Column::Real),
            Type::TEXT => Some(Column::Text),
            Type::BYTEA => Some(Column::Blob),
            Type::BOOL => Some(Column::Bool),
            _ => None,
        }
    }

    /// SQL for the value's size.
    fn size(self, name: &str) -> String {
        match self {
            Column::Text | Column::Blob => format!("coalesce(octet_length({name}), 1)"),
            Column::Int | Column::Real | Column::Bool => "8".to_owned(),
        }
    }

    /// SQL for the value's tag and content.
    fn encoded(self, name: &str) -> String {
        let with_length = |bytes: &str| {
            format!("{} || encode({bytes}, 'hex')", little_endian(&format!("octet_length({bytes})"), 4))
        };
        let (tag, content) = match self {
            Column::Int => (1, little_endian(name, 8)),
            Column::Real => {
                (2, little_endian(&format!("('x' || encode(float8send({name}), 'hex'))::bit(64)"), 8))
            }
            Column::Text => (3, with_length(&format!("textsend({name})"))),
            Column::Blob => (4, with_length(name)),
            Column::Bool => (5, format!("encode(boolsend({name}), 'hex')")),
        };
        format!("coalesce('0{tag}' || {content}, '00')")
    }

    /// SQL for what the value adds to an event's body.
    fn number(self, name: &str) -> String {
        if self == Column::Int {
            format!("coalesce({}, '')", little_endian(name, 8))
        } else {
            "''::text".to_owned()
        }
    }
}
