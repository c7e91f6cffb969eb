//! Makes the output of pg_dump comparable.

/// Dumps show points in time in the session's zone, which may differ between two branches.
pub const TIME_ZONE: (&str, &str) = ("PGTZ", "UTC");
/// The length of the random key after `\restrict` in a dump.
const RESTRICT_KEY_LENGTH: usize = 63;

/// Removes what says nothing about the schema: the versions of the programs, a key that differs in every dump, and the mark
/// `pg_attver`, which some releases of Postgres give to each new column.
pub fn comparable(dump: &str) -> String {
    let is_key = |key: &str| key.len() == RESTRICT_KEY_LENGTH && key.bytes().all(|byte| byte.is_ascii_alphanumeric());
    let (mut lines, mut text) = (dump.split_inclusive('\n').peekable(), String::new());
    while let Some(line) = lines.next() {
        let is_version = line.starts_with("-- Dumped from database version ")
            && lines.next_if(|next| next.starts_with("-- Dumped by pg_dump version ")).is_some();
        if !is_version
            && !["\\restrict ", "\\unrestrict "].iter().any(|start| line.trim_end().strip_prefix(start).is_some_and(is_key))
        {
            text += without_mark(line).as_deref().unwrap_or(line);
        }
    }
    text
}

/// `None` unless the line sets a column's options.
fn without_mark(line: &str) -> Option<String> {
    let (head, options) = line.strip_suffix(");\n").filter(|line| line.starts_with("ALTER "))?.rsplit_once(" SET (")?;
    let others: Vec<_> = options.split(", ").filter(|option| !option.starts_with("pg_attver=")).collect();
    Some(if others.is_empty() { String::new() } else { format!("{head} SET ({});\n", others.join(", ")) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_dumps_of_one_schema_compare_equal() {
        let dump = |key: &str| format!("-- Roles\n\\restrict {key}\nCREATE TABLE t();\n\\unrestrict {key}\n");
        assert_eq!(comparable(&dump(&"abc".repeat(21))), comparable(&dump(&"xyz".repeat(21))));
        assert_eq!(comparable("a\n-- Dumped from database version 17.4\n-- Dumped by pg_dump version 18.1\nb\n"), "a\nb\n");
        let set = |options: &str| format!("ALTER TABLE ONLY public.t ALTER COLUMN a SET ({options});\n");
        assert_eq!(comparable(&set("pg_attver=43160544")), "");
        assert_eq!(comparable(&set("pg_attver=7, n_distinct=5")), set("n_distinct=5"));
    }

    #[test]
    fn the_body_of_a_function_stays_as_it_is() {
        let body = "CREATE FUNCTION f() AS $$ select 'a\r\n\\restrict this\n-- Dumped by pg_dump version 1\n' $$;\n";
        assert_eq!(comparable(body), body);
    }
}
