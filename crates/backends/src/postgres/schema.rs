//! Puts the schema of the URL into statements.

use std::borrow::Cow;

use crate::config::postgres::is_plain_name;

/// The schema as the statements of this workspace have it.
pub(super) const DEFAULT: &str = "patterns";

/// The name of a schema as a statement has it. A plain name is quoted, since it may be a keyword such as
/// `order`.
pub(super) fn quote(schema: &str) -> Cow<'_, str> {
    if schema != DEFAULT && is_plain_name(schema) {
        format!("\"{schema}\"").into()
    } else {
        schema.into()
    }
}

/// Replaces the qualifier `patterns.` by `schema`, and leaves longer names such as `sewing_patterns.` as they
/// are.
pub(super) fn rewrite<'a>(sql: &'a str, schema: &str) -> Cow<'a, str> {
    if schema == DEFAULT {
        return sql.into();
    }

    let schema = quote(schema);
    let mut rewritten = String::with_capacity(sql.len() + 2 * schema.len());

    // The offset in `sql` up to which it has been copied.
    let mut copied = 0;
    for (start, _) in sql.match_indices("patterns.") {
        if sql[..start].ends_with(|c: char| c.is_alphanumeric() || matches!(c, '_' | '.' | '"')) {
            continue;
        }
        rewritten.push_str(&sql[copied..start]);
        rewritten.push_str(&schema);
        // The dot stays, and is copied with the text that follows.
        copied = start + DEFAULT.len();
    }

    rewritten.push_str(&sql[copied..]);
    rewritten.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_whole_qualifier_is_replaced() {
        let sql = "SELECT nextval('patterns.s'), (patterns.f()) FROM patterns.t";
        assert_eq!(
            rewrite(sql, "order"),
            r#"SELECT nextval('"order".s'), ("order".f()) FROM "order".t"#
        );

        let others =
            r#"SELECT shop.patterns.id, "patterns.x" FROM sewing_patterns.t, "patterns".t, épatterns.t"#;
        assert_eq!(rewrite(others, "order"), others);
    }
}
