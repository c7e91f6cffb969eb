//! Loads a new branch with the schema of another, and perhaps with its masked rows (docs/decisions/0066).
//!
//! The *target* begins as the output of initdb, so it shares no page and no WAL with the original. The *source* is a temporary
//! branch of the original, which nobody else can use. The administrator reads it, and runs no code of its users for that.
//! Loading does run such code, in checks and index expressions, so a temporary role that is no superuser does it.

mod computing;
mod globals;
mod masks;
mod operators;
pub mod rules;
mod tables;

use crate::app::App;
use crate::error::{Error, Result, quoted};
use crate::sql::{Login, Postgres};
use crate::store::rows;
use crate::tools::Tools;
use crate::{definitions, fault, passwords, postgres_settings, storage};
use computing::Computing;
use globals::{Globals, Loader};
use ironpage_control_api::{Data, MaskingRule};
use masks::Masker;
use operators::Uses;
use std::collections::BTreeMap;
use tables::Transfer;

/// Begins anew after an earlier attempt. That has loaded only what the target may have.
pub async fn run(app: &App, source: &rows::Branch, target: &rows::Branch, rules: &[MaskingRule]) -> Result<()> {
    if target.endpoint_id.is_none() {
        return Err(Error::conflict(format!("branch {} was deleted or has expired during its load", quoted(&target.name))));
    }
    if !storage::has_branch(app, source).await? {
        let name = quoted(&target.name);
        return Err(Error::conflict(format!(
            "the cluster was restored to a time during the load of branch {name}. Create it again"
        )));
    }
    let (reader, first_role) = (Postgres::of(app, source).await?, &target.first_role);
    let globals = Globals::read(&reader, first_role).await?;
    // A rule that does not fit must fail before hours of work.
    rules::check_databases(rules, &globals.databases)?;
    let mut plans = BTreeMap::new();
    for database in globals.databases.iter().filter(|_| target.data == Data::Masked) {
        let session = tables::open(app, source, Login::administrator(database)).await?;
        computing::refuse_readers_of_lost_settings(&session).await?;
        plans.insert(database, tables::plan(&session, database, rules).await?);
    }

    copy_settings(app, &reader, target).await?;
    drop(reader);
    let (loader, mut masker) = (Loader::new()?, Masker::new(plans.values().flatten().flat_map(Transfer::masks))?);
    globals.begin(app, target, &loader).await?;
    for database in &globals.databases {
        let from = Tools { app, branch: source, login: Login::administrator(database) };
        let to = Tools { app, branch: target, login: loader.login(database) };
        let load = async {
            load_database(&from, &to, plans.get(database).map(Vec::as_slice), &mut masker).await?;
            loader.hand_over(app, target, database, &globals.heir).await
        };
        load.await.map_err(|error| Error::new(error.code, format!("cannot load database {}: {error}", quoted(database))))?;
    }
    globals.finish(app, target, &loader).await?;
    passwords::set_first(app, target, source.parent_id.as_deref()).await?;
    mark_end(app, target).await
}

/// Without a plan, it loads no rows.
async fn load_database(from: &Tools<'_>, to: &Tools<'_>, plan: Option<&[Transfer]>, masker: &mut Masker) -> Result<()> {
    let (source, target) = (|| tables::open(from.app, from.branch, from.login), || tables::open(to.app, to.branch, to.login));
    tables::drop_column_versions(from).await?;
    let uses = Uses::read(&source().await?).await?;
    let mut computing = Computing::read(&source().await?, &target().await?).await?;
    let mut schema = from.dump_schema("custom").await?;
    uses.add_search_path(&mut schema);
    to.restore(&schema, "pre-data").await?;
    computing.give_to_functions(&target().await?).await?;
    if let Some(plan) = plan {
        fault::around("the copy of rows", tables::copy(from, to, plan, masker, &computing)).await?;
    }
    to.restore(&schema, "post-data").await?;
    computing.take_from_functions(&target().await?).await?;
    uses.check(&target().await?).await?;
    tables::refresh_views(from, to, &computing).await
}

/// A time leads to the last commit before it. The mark has a commit of its own, so every later time is past the mark.
async fn mark_end(app: &App, target: &rows::Branch) -> Result<()> {
    let mark = "SELECT pg_logical_emit_message(true, 'ironpage-load', '')::text";
    let lsn = Postgres::of(app, target).await?.texts(mark, &[]).await?.pop();
    let statement = "UPDATE branches SET loaded_lsn = $2::text::pg_lsn WHERE id = $1";
    app.db().await?.change(statement, &[&target.id, &lsn]).await.map(drop)
}

/// Extensions may need their libraries preloaded.
async fn copy_settings(app: &App, source: &Postgres, target: &rows::Branch) -> Result<()> {
    let postgres = Postgres::of(app, target).await?;
    let (mut settings, own) = (postgres_settings::defaults(source).await?, postgres_settings::defaults(&postgres).await?);
    settings.retain(|name, value| own.get(name) != Some(value));
    settings.extend(postgres_settings::chosen(source).await?);
    postgres_settings::write(&postgres, &settings).await?;
    if !postgres_settings::read(&postgres).await?.pending_restart.is_empty() {
        app.agent.suspend(&definitions::agent_id(target.writer()?)?).await?;
    }
    Ok(())
}
