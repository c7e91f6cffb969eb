//! Versions of collations. An index that another version has sorted may miss rows, so `import` and `follow` warn about it.

use std::collections::BTreeSet;

/// The library that sorts and classifies characters.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Provider {
    Libc,
    Icu,
    /// Postgres itself. Its order never changes within a major version.
    Builtin,
}

impl Provider {
    /// collprovider and datlocprovider (catalog/pg_collation.h).
    pub fn of(byte: &[u8]) -> Option<Provider> {
        match byte {
            b"c" => Some(Provider::Libc),
            b"i" => Some(Provider::Icu),
            b"b" => Some(Provider::Builtin),
            _ => None,
        }
    }
}

/// A collation that sorted text in a database of another server.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Used {
    /// Schema and name, quoted for SQL. `None` stands for the database's default collation.
    pub name: Option<String>,
    pub provider: Provider,
    pub version: String,
}

/// Versions of this machine's collations.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Versions {
    pub libc: String,
    /// One ICU library has a few versions, because a language with its own rules adds a number.
    pub icu: BTreeSet<String>,
}

impl Versions {
    pub fn has(&self, provider: Provider, version: &str) -> bool {
        match provider {
            Provider::Libc => self.libc == version,
            Provider::Icu => self.icu.contains(version),
            Provider::Builtin => true,
        }
    }

    /// The warning for a database, with the commands that repair it. `None` if this machine has every version in `used`.
    /// `database` is quoted for SQL.
    pub fn warning(&self, database: &str, used: &[Used]) -> Option<String> {
        let mut differences = BTreeSet::new();
        let mut commands = vec![format!("REINDEX DATABASE {database}")];
        for collation in used.iter().filter(|one| !self.has(one.provider, &one.version)) {
            differences.insert(self.difference(collation));
            commands.push(match &collation.name {
                Some(name) => format!("ALTER COLLATION {name} REFRESH VERSION"),
                None => format!("ALTER DATABASE {database} REFRESH COLLATION VERSION"),
            });
        }
        (!differences.is_empty()).then(|| {
            format!(
                "database {database}: text was sorted by {}. Its indexes may miss rows on a branch until you connect to the \
                 database there and run {}",
                Vec::from_iter(differences).join(", "),
                commands.join("; ")
            )
        })
    }

    fn difference(&self, collation: &Used) -> String {
        let (library, here) = match collation.provider {
            Provider::Libc => ("glibc", self.libc.clone()),
            Provider::Builtin => ("built-in collations", collation.version.clone()),
            Provider::Icu if self.icu.is_empty() => ("ICU collations", "of no known version".to_string()),
            Provider::Icu => ("ICU collations", Vec::from_iter(self.icu.iter().cloned()).join(" and ")),
        };
        format!("{library} {}, and this machine has {library} {here}", collation.version)
    }
}
