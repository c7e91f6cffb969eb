//! The arguments of `ironpage mask`.

use clap::Subcommand;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use ironpage_control_api::{Mask, MaskTarget};

#[derive(Subcommand)]
pub enum Command {
    /// Add a rule, or replace the one for the same column; new branches of this branch are then masked
    Set {
        #[command(flatten)]
        target: Target,
        /// null or value for any type; hash for text, uuid and bytea; email or scramble for text; no_rows for a table
        #[arg(long = "with", value_name = "MASK", value_parser = masks())]
        mask: Mask,
        /// Replacement for the mask `value`
        #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
        value: Option<String>,
    },
    /// Remove a rule
    Remove {
        #[command(flatten)]
        target: Target,
    },
    /// List the rules of a branch
    List,
}

#[derive(clap::Args)]
pub struct Target {
    /// Name of the table, without quotes and without its schema
    table: String,
    /// Name of the column; none for the mask no_rows
    column: Option<String>,
    /// Schema of the table [default: public]
    #[arg(long, value_name = "NAME")]
    schema: Option<String>,
    /// Database of the table [default: the project's first]
    #[arg(long, value_name = "NAME")]
    database: Option<String>,
}

impl From<&Target> for MaskTarget {
    fn from(Target { table, column, schema, database }: &Target) -> MaskTarget {
        MaskTarget { database: database.clone(), schema: schema.clone(), table: table.clone(), column: column.clone() }
    }
}

fn masks() -> impl TypedValueParser<Value = Mask> {
    let named = |name: String| Mask::ALL.into_iter().find(|mask| mask.name() == name).ok_or("there is no such mask");
    PossibleValuesParser::new(Mask::ALL.map(Mask::name)).try_map(named)
}
